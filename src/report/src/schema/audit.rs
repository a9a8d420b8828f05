//! The output of `audit` and `key`.

use serde::Serialize;

/// `audit verify`, and one line of `audit record`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct AuditOut {
    /// The lines up to the last valid checkpoint.
    pub lines: u64,
    /// The changes of files among them.
    pub events: u64,
    /// The orders among them.
    pub orders: u64,
    /// The places at which events or orders are missing.
    pub gaps: u64,
    /// The hash of that checkpoint.
    pub last_hash: String,
    /// Its time, by the clock of the recorder.
    pub last_time: String,
    /// With `verify`, the lines for which the given key or hash vouches.
    pub proven_lines: Option<u64>,
    /// The first line that is wrong.
    pub bad_line: Option<u64>,
}

/// `key create`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct KeyOut {
    /// The file with the private key.
    pub private_file: String,
    /// The file with the public key.
    pub public_file: String,
    /// The public key.
    pub public_key: String,
}
