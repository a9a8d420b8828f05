//! The id under which all processes log one request of a program.

use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

/// Identifies a request in the logs. Only requests of a mount with the option `trace` have one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceId(pub NonZeroU64);

impl TraceId {
    /// Returns the id that a call carries.
    pub fn of(context: &tarpc::context::Context) -> Option<TraceId> {
        let number = u64::try_from(u128::from(*context.trace_id())).ok()?;
        NonZeroU64::new(number).map(TraceId)
    }

    /// Makes a call carry this id.
    pub fn attach(self, context: &mut tarpc::context::Context) {
        context.trace_context.trace_id = u128::from(self.0.get()).into();
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
