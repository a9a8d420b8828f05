//! Requests and releases turns to append to a chunked file.

use ministry_types::{FsError, InodeId};
use ministry_wire::minister::AppendTurn;

use super::Metadata;
use crate::cluster::retry::{Attempt, Backoff};

impl Metadata {
    /// Waits for the turn to append to a file. Retries until it is answered.
    ///
    /// # Cancel safety
    ///
    /// Safe: a turn that the client does not receive expires.
    pub async fn append_turn(&self, inode: InodeId) -> Result<AppendTurn, FsError> {
        let mut backoff = Backoff::new();
        loop {
            let session = self.sessions.session_of(inode, &mut backoff).await?;
            let _given = session.give_back(&self.sessions.ministries, &[inode]).await.is_ok();
            let (ministry, id) = (session.ministry, session.id);
            let attempt =
                self.sessions.ministries.attempt(ministry, |client, context| async move {
                    client.append_turn(context, ministry, id, inode).await
                });
            if let Some(turn) =
                self.answer_or_wait(&session, attempt.await.or_denial(), &mut backoff).await
            {
                return turn;
            }
        }
    }

    /// Releases a turn that was not used. Best effort, because turns expire.
    pub async fn end_turn(&self, inode: InodeId, turn: u64) {
        let Ok(session) = self.sessions.session_of(inode, &mut Backoff::new()).await else {
            return;
        };
        let (ministry, id) = (session.ministry, session.id);
        let attempt = self.sessions.ministries.attempt(ministry, |client, context| async move {
            client.end_turn(context, ministry, id, inode, turn).await
        });
        if !matches!(attempt.await, Attempt::Done(())) {
            tracing::debug!(%inode, turn, "append turn not released; it will expire");
        }
    }
}
