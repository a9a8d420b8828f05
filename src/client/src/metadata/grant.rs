//! Turns a call of this machine into a request within the client's grant.
//!
//! This comes before the journal and the cache, which have the ids of the cluster and know nothing of grants.

use std::borrow::Cow;

use ministry_namespace::grants::{Needs, keep_access_time, map_operation};
use ministry_types::grants::Grant;
use ministry_types::operations::{Operation, Query};
use ministry_types::{Caller, FsError};

use super::Metadata;

impl Metadata {
    pub fn grant(&self) -> Grant {
        self.sessions.ministries.grant()
    }

    pub(super) fn granted_change<'a>(
        &self,
        caller: &'a Caller,
        operation: Operation,
    ) -> Result<(Cow<'a, Caller>, Operation), FsError> {
        let grant = self.grant();
        if grant == Grant::default() {
            return Ok((Cow::Borrowed(caller), operation));
        }
        let (caller, operation) = (grant.ids.caller(caller), map_operation(&grant.ids, operation)?);
        Needs::of_operation(&grant, &caller, &operation)?;
        Ok((caller, operation))
    }

    pub(super) fn granted_query<'a>(
        &self,
        caller: &'a Caller,
        mut query: Query,
    ) -> Result<(Cow<'a, Caller>, Query), FsError> {
        let grant = self.grant();
        if let Query::Lookup { parent, name } | Query::Get { parent, name } = &mut query
            && *parent == grant.root()
            && name == b".."
        {
            *name = b".".to_vec();
        }
        if grant == Grant::default() {
            return Ok((Cow::Borrowed(caller), query));
        }
        if grant.read_only {
            keep_access_time(&mut query);
        }
        let caller = grant.ids.caller(caller);
        Needs::of_query(&grant, &caller, &query)?;
        Ok((caller, query))
    }

    /// Returns the caller of a listing that the client needs for a call, and does not show.
    pub(super) fn lister(&self, caller: &Caller) -> Caller {
        if self.grant().ids.is_limited() { caller.clone() } else { Caller::root() }
    }
}
