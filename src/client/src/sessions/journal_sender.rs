//! The task of a session that sends the changes in own directories, and the content of staged files.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{StreamExt, stream};
use ministry_transport::hold_points;
use ministry_transport::trace;
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::{FsError, InodeId};
use ministry_wire::minister::{JournalRequest, RequestId};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::Sessions;
use super::session::Session;
use crate::cluster::progress::Progress;
use crate::cluster::retry::{Attempt, Backoff, Refused};
use crate::cluster::routing::Ministries;
use crate::losses::LossRecord;
use crate::pending::journal::{Batch, Journal, Sequence, Upload};
use crate::sessions::slots::JOURNAL_SLOT;
use crate::storage::data_path::DataFailure;
use crate::storage::file_data::{FileData, Place};

/// How long the journal waits for storage. Longer than a failover there, and short enough for a recall: two such
/// waits must end before the minister gives up.
const UPLOAD_TIMEOUT: Duration = Duration::from_millis(1500);
/// How much longer a write goes on without anybody waiting for it.
const LATE_MAX: Duration = Duration::from_secs(5);
/// Number of files that are written to storage at the same time.
const UPLOADS_AT_ONCE: usize = 32;

/// Task that sends the journal of one session. It ends with the session.
pub(super) struct JournalSender {
    pub sessions: Weak<Sessions>,
    pub session: Weak<Session>,
    pub journal: Arc<Journal>,
    pub ministries: Arc<Ministries>,
    pub data: Arc<dyn FileData>,
    pub losses: Arc<LossRecord>,
}

impl Drop for JournalSender {
    fn drop(&mut self) {
        self.journal.end();
    }
}

impl JournalSender {
    pub async fn run(self) {
        let mut sequence = Sequence::default();
        while self.journal.is_on() {
            self.journal.due().await;
            hold_points::pass("journal").await;
            if self.send(&mut sequence).await.is_none() || self.upload().await.is_none() {
                return;
            }
            if let Some((sessions, here)) = self.suspended() {
                sessions.lost(&here);
            }
        }
    }

    /// Returns the session if it has ended at the minister.
    fn suspended(&self) -> Option<(Arc<Sessions>, Arc<Session>)> {
        let here =
            self.session.upgrade().filter(|here| here.is_suspended.load(Ordering::SeqCst))?;
        Some((self.sessions.upgrade()?, here))
    }

    /// Sends the next steps. `None`: the session has ended.
    async fn send(&self, sequence: &mut Sequence) -> Option<()> {
        let JournalSender { journal, ministries, .. } = self;
        let here = self.session.upgrade()?;
        let Batch { steps, announcements, first, level } = journal.next_batch();
        if steps.is_empty() {
            journal.nothing_to_send(&here.cache);
            return Some(());
        }
        let origin = journal.origin(steps.len() - announcements);
        *sequence = sequence.next(first, announcements);
        let ministry = here.ministry;
        let id = RequestId { session: here.id, slot: JOURNAL_SLOT, sequence: sequence.0 };
        // The session must be able to end during the request.
        drop(here);
        let (mut backoff, mut was_ordinary) = (Backoff::new(), false);
        let reply = loop {
            let request = JournalRequest { ministry, id, steps: steps.clone(), level };
            let open = self.suspended().map(|(sessions, _)| {
                let here = HashSet::<InodeId>::from_iter(journal.inodes());
                sessions.files.open.reported(|inode| here.contains(inode))
            });
            let is_late = open.is_some();
            was_ordinary |= !is_late;
            let late = open.map(|open| {
                (open, journal.preconditions(announcements, steps.len() - announcements))
            });
            let attempt = ministries.attempt(ministry, |client, context| async move {
                match late {
                    None => client.journal(context, request).await,
                    Some((open, preconditions)) => {
                        client.conditional_journal(context, request, open, preconditions).await
                    }
                }
            });
            match trace::scope(origin, attempt).await {
                Attempt::Done(reply) => break reply,
                Attempt::NotDone(refused) => {
                    let (sessions, here) = (self.sessions.upgrade()?, self.session.upgrade()?);
                    if refused == Refused::UnknownSession && !is_late {
                        sessions.lost(&here);
                        if journal.is_sending() {
                            continue;
                        }
                    }
                    if refused == Refused::Stale || ministries.is_end(ministry, refused) {
                        sessions.give_up(&here);
                        return None;
                    }
                    if let Refused::Denied(error) = refused {
                        sessions
                            .lose_journal(&here, &format!("the grant forbids a change: {error}"));
                        sessions.pending.sync_spool().await;
                        return Some(());
                    }
                    if let Refused::ReclaimFirst(reign) = refused {
                        sessions.reclaim_if_due(&here, reign).await;
                    }
                    drop((sessions, here));
                    ministries.after_refusal(refused, &mut backoff).await;
                }
                Attempt::Unknown(doubt) => ministries.after_doubt(doubt, &mut backoff).await,
            }
        };
        let (sessions, here) = (self.sessions.upgrade()?, self.session.upgrade()?);
        ministries.saw(ministry, reply.index);
        journal.sent((reply.done as usize).saturating_sub(announcements), reply.time, &here.cache);
        if reply.error == Some(FsError::Stale) && was_ordinary {
            // The minister has begun without this session. It has not looked for a conflict yet.
            journal.announce_again();
            sessions.lost(&here);
        } else if let Some(error) = reply.error {
            sessions.lose_journal(&here, &format!("the minister rejects a change: {error}"));
            // After the next request, a replay would take these steps for logged ones unless they are marked.
            sessions.pending.sync_spool().await;
        }
        Some(())
    }

    /// Writes the content of the announced files to storage. `None`: the session has ended.
    async fn upload(&self) -> Option<()> {
        let uploads = self.journal.uploads();
        let (count, until) = (uploads.len(), Instant::now() + UPLOAD_TIMEOUT);
        if count == 0 {
            return Some(());
        }
        let (sender, mut results) = mpsc::channel(count);
        // A write that is dropped would close a connection that other calls use. Ends by itself.
        let uploader = Uploader { data: Arc::clone(&self.data), losses: Arc::clone(&self.losses) };
        tokio::spawn(uploader.write_all(uploads, until, sender));
        let mut stored = Vec::new();
        while let Ok(Some(upload)) = timeout_at(until, results.recv()).await {
            stored.push(upload);
        }
        let missing = count - stored.len();
        if missing > 0 {
            tracing::warn!(
                missing,
                "storage is slow or rejects new files; the ministry stores them"
            );
        }
        self.journal.stored(&stored, missing > 0, &self.session.upgrade()?.cache);
        Some(())
    }
}

/// Writes the content of staged files to storage.
struct Uploader {
    data: Arc<dyn FileData>,
    losses: Arc<LossRecord>,
}

impl Uploader {
    /// Writes files, and sends back those that storage has. Begins no write after `until`.
    async fn write_all(self, uploads: Vec<Upload>, until: Instant, stored: mpsc::Sender<Upload>) {
        let write = async |upload: Upload| {
            if Instant::now() >= until {
                return;
            }
            let inode = upload.inode;
            match self.write(&upload, until + LATE_MAX).await {
                // The receiver is gone if it is too late.
                Ok(()) => drop(stored.try_send(upload)),
                Err(failure) => tracing::info!(%inode, %failure, "a staged file is not at storage"),
            }
        };
        stream::iter(uploads).for_each_concurrent(UPLOADS_AT_ONCE, write).await;
    }

    async fn write(&self, upload: &Upload, deadline: Instant) -> Result<(), DataFailure> {
        let (inode, content) = (upload.inode, upload.data.clone());
        let place =
            Place { inode, chunk_bytes: CHUNK_BYTES, truncates: vec![upload.mark], deadline };
        if !upload.needs_sync {
            self.data.write(&place, 0, content).await?;
            // The file is usually closed by now.
            self.data.as_path().inspect(|path| path.sync_soon(inode));
        } else if !self.data.write_and_sync(&place, 0, content).await? {
            self.data.sync(&place, 0..1, &Progress::default()).await?;
            if self.losses.is_untold(inode) {
                return Err(DataFailure::Damaged("its sync has come too late".to_owned()));
            }
        }
        Ok(())
    }
}
