//! Version numbers of the formats on disk and on the wire.
//!
//! A record on disk begins with the number of its format. A node that finds a larger number than it
//! supports stops with an error.

/// Version of the wire protocol. The handshake rejects all others.
pub const WIRE_VERSION: u32 = 26;
/// Format of a node's data folder, stored in its marker file.
pub const DATA_FOLDER_FORMAT: u32 = 3;
/// Format of one record of the log.
pub const LOG_RECORD_FORMAT: u8 = 2;
/// Format of a ministry's state.
pub const NAMESPACE_FORMAT: u8 = 8;
/// Format of the cluster log's commands and state.
pub const GOVERNMENT_FORMAT: u8 = 7;
/// Format of a snapshot.
pub const SNAPSHOT_FORMAT: u8 = 1;
/// Format of a chunk file's checksums.
pub const CHECKSUM_FORMAT: u32 = 1;
/// Feature level. A command of a higher level is proposed only when all members support it.
pub const FEATURE_LEVEL: u32 = 1;
