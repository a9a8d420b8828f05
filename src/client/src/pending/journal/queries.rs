//! Answers queries from the copy of a journal.

use ministry_namespace::{QueryRefusal, access_is_due};
use ministry_types::operations::{AccessTimes, Answer, Operation, Query};
use ministry_types::{Caller, FsError, InodeId};

use super::{Here, Inner, Journal};

impl Journal {
    /// Answers a query about an inode that is here.
    pub fn query(&self, caller: &Caller, query: &Query) -> Here<Result<Answer, FsError>> {
        if !self.is_on {
            return Here::Elsewhere;
        }
        let look = |inner: &Inner| {
            let here = self.answer(inner, caller, query);
            let read = match &here {
                Here::Done(Ok(answer)) => self.accessed(inner, query, answer),
                _ => None,
            };
            match read {
                // Setting the access time is a change, and no change is made while directories are given back.
                Some(_) if inner.closing > 0 => (Here::Wait, None),
                _ => (here, read),
            }
        };
        // Most queries change no access time, so the threads of a mount can share the lock.
        if let (here, None) = look(&self.inner.read()) {
            return here;
        }
        let inner = &mut *self.inner.write();
        let (here, read) = look(inner);
        if let Some(inode) = read {
            // Only the access time changes. If this fails, it stays.
            let _ = self.rehearse(inner, &Caller::root(), &Operation::Access { inode });
        }
        here
    }

    fn answer(
        &self,
        inner: &Inner,
        caller: &Caller,
        query: &Query,
    ) -> Here<Result<Answer, FsError>> {
        let inode = query.routing_inode();
        if !inner.here.contains(&inode) {
            return Here::Elsewhere;
        }
        if inner.is_doubtful {
            return Here::Wait;
        }
        if inner.is_truncating(inode) {
            self.urgent.notify_one();
            return Here::Wait;
        }
        if let Some(first) = inner.before_query(&self.rules, query) {
            return first;
        }
        let read = match query {
            Query::GetAttributes { .. } | Query::Access { .. } | Query::Volume { .. } => None,
            Query::Get { parent, name } => {
                self.rules.find(&inner.copy, *parent, name).ok().flatten().map(|(_, file)| file)
            }
            _ => Some(inode),
        };
        if let Some(file) = read.filter(|read| inner.names.contains_key(read)) {
            return Here::GiveBack(vec![file]);
        }
        let is_known = match query {
            Query::TestLock { .. } | Query::AnnounceClose { .. } | Query::Trash(_) => false,
            Query::Parent { .. } => {
                let parents = self.rules.parents(&inner.copy, inode).unwrap_or_default();
                parents.first().is_some_and(|parent| inner.here.contains(parent))
            }
            _ => true,
        };
        if !is_known {
            return Here::Flush;
        }
        let answer = match self.rules.query(&inner.copy, caller, query) {
            Ok(Ok(answer)) => answer,
            Ok(Err(QueryRefusal::Fs(error))) => return Here::Done(Err(error)),
            Ok(Err(QueryRefusal::Elsewhere { .. })) => return Here::Flush,
            Err(error) => {
                tracing::error!(%error, "a query cannot be answered here");
                return Here::GiveBack(vec![inode]);
            }
        };
        // The answer to a lookup would tell storage of the truncation too.
        let shown = match &answer {
            Answer::Attributes(of)
            | Answer::Content { attributes: of, .. }
            | Answer::Entry { attributes: Some(of), .. } => Some(of.inode),
            _ => None,
        };
        if shown.is_some_and(|inode| inner.is_truncating(inode)) {
            self.urgent.notify_one();
            return Here::Wait;
        }
        Here::Done(Ok(answer))
    }

    /// Returns the size of a file that is here, if certainly nobody else has changed it.
    pub fn size(&self, inode: InodeId) -> Option<u64> {
        let inner = Some(self.inner.read()).filter(|inner| inner.owns(inode))?;
        Some(self.rules.attributes(&inner.copy, inode).ok()??.size)
    }

    /// Returns the inode whose access time a query changes.
    fn accessed(&self, inner: &Inner, query: &Query, answer: &Answer) -> Option<InodeId> {
        let (of, access) = match (query, answer) {
            (Query::Get { .. }, Answer::Content { attributes, .. }) => {
                (attributes.clone(), AccessTimes::Relative)
            }
            (Query::Read { access, .. }, Answer::Content { attributes, .. }) => {
                (attributes.clone(), *access)
            }
            (
                Query::List { inode, after: 0, access, .. } | Query::ReadLink { inode, access },
                _,
            ) => (self.rules.attributes(&inner.copy, *inode).ok().flatten()?, *access),
            _ => return None,
        };
        let now = inner.newest.advance(inner.clock_time());
        (access != AccessTimes::Never && access_is_due(&of, access, now)).then_some(of.inode)
    }

    /// Replaces the attributes in an answer of the minister or of the cache by those that are here.
    pub fn refresh(&self, answer: &mut Answer) {
        if !self.is_on {
            return;
        }
        let inner = self.inner.read();
        if inner.here.is_empty() {
            return;
        }
        for of in answer.attributes_mut() {
            if inner.here.contains(&of.inode)
                && let Ok(Some(newest)) = self.rules.attributes(&inner.copy, of.inode)
            {
                *of = newest;
            }
        }
    }
}
