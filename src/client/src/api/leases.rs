//! Shows who has leases on an object, for operators.

use ministry_types::{Caller, FsError};
use ministry_wire::minister::ObjectLeases;

use super::client::Client;
use crate::cluster::deadline::timed;

impl Client {
    /// Returns the leases on the object at a path. Takes none on the object itself back. The directories above
    /// it are looked up as by any client.
    pub async fn leases(&self, caller: &Caller, path: &[u8]) -> Result<ObjectLeases, FsError> {
        timed("leases", |_| self.core.names.leases(caller, path)).await
    }
}
