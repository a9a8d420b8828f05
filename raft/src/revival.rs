//! Lets a group go on from one member, after its majority is lost for good. This gives up Raft's guarantees:
//! committed entries that the member lacks are gone.
//!
//! The member takes the entries from an imaginary leader of a higher term. So openraft stores and applies them in its
//! ordinary way, and the group need not stop.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_types::{LogIndex, LogPosition, NodeId, Term};
use ministry_wire::raft::{Body, Entry, Membership, Vote};

use crate::errors::RaftError;
use crate::group::Group;
use crate::incoming::append_request;

/// The imaginary leader. No key has this id.
const NOBODY: NodeId = NodeId([0; 32]);

impl Group {
    /// Applies this member's whole log, as if it were committed. Can be repeated.
    pub fn force_commit(&self) -> BoxFuture<'_, Result<(), RaftError>> {
        self.force(Term(0), Vec::new()).boxed()
    }

    /// As [`Group::force_commit`]. Then logs `command` in `term` or a later one, and makes this node, `me`, the only
    /// member. It leads after the next election.
    pub fn force_only_member(
        &self,
        me: NodeId,
        term: Term,
        command: Option<Bytes>,
    ) -> BoxFuture<'_, Result<(), RaftError>> {
        let alone = Membership { configs: vec![[me].into()], learners: BTreeSet::new() };
        let command = command.map(|command| Body::Commands(vec![command]));
        self.force(term, command.into_iter().chain([Body::Membership(alone)]).collect()).boxed()
    }

    async fn force(&self, term: Term, bodies: Vec<Body>) -> Result<(), RaftError> {
        let term = self
            .shared
            .raft
            .with_raft_state(|state| state.vote_ref().leader_id.term)
            .await
            .map(|own| term.max(Term(own).next()))
            .map_err(|error| RaftError::Fatal(error.to_string()))?;
        let vote = Vote { term, node: NOBODY, committed: true };
        // Deposes any leader first, so that the end of the log stands still.
        self.append_as(vote, None, Vec::new()).await?;
        let last = (self.shared.last)();
        let indexes = (last.map_or(0, |last| last.index.0 + 1)..).map(LogIndex);
        let entries = indexes.zip(bodies).map(|(index, body)| Entry {
            position: LogPosition { term, leader: NOBODY, index },
            body,
        });
        self.append_as(vote, last, entries.collect()).await
    }

    /// Appends and commits entries, and waits until they are applied.
    async fn append_as(
        &self,
        vote: Vote,
        previous: Option<LogPosition>,
        entries: Vec<Entry>,
    ) -> Result<(), RaftError> {
        let end = entries.last().map(|entry| entry.position).or(previous);
        let request = append_request(NOBODY, vote, previous, end, entries)
            .map_err(|refusal| RaftError::NotAllowed(refusal.to_string()))?;
        let reply = self.shared.raft.append_entries(request).await;
        let reply = reply.map_err(|error| RaftError::Fatal(error.to_string()))?;
        reply.map_err(|_| RaftError::NotAllowed("another leader has appeared".to_owned()))?;
        let end = end.unwrap_or_default().index;
        self.wait_for(self.shared.settings.timings.install, |status| status.applied >= end).await
    }
}
