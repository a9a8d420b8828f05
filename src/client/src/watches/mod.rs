//! Watches: long polls of the change feed. They need no session. See `docs/design/feed.md`.

mod cursor;
mod error;

use std::collections::VecDeque;
use std::sync::Arc;

pub use cursor::Cursor;
pub use error::WatchError;
use ministry_types::feed::{Reach, WatchEvent};
use ministry_types::volumes::VolumeId;
use ministry_types::{Caller, FsError, InodeId, MinistryId};
use ministry_wire::feed::{WatchEnd, WatchReply, WatchRequest};

use crate::cluster::retry::Attempt;
use crate::cluster::routing::Ministries;

/// Reads the feed for one watch.
pub(crate) struct FeedReader {
    ministries: Arc<Ministries>,
    /// The next request, with the caller as this machine knows it.
    request: WatchRequest,
    subject: u64,
    /// The rest of the last reply.
    events: VecDeque<WatchEvent>,
    end: Option<WatchError>,
}

impl FeedReader {
    pub fn new(
        ministries: Arc<Ministries>,
        caller: Caller,
        directory: InodeId,
        reach: Reach,
    ) -> FeedReader {
        let subject = cursor::subject(ministries.maps.newest().cluster, directory, &reach);
        let volume = VolumeId::ROOT;
        let request = WatchRequest { caller, directory, volume, reach, from: None, waits: false };
        FeedReader { ministries, request, subject, events: VecDeque::new(), end: None }
    }

    /// Goes to the end of the feed.
    pub async fn begin(&mut self) -> Result<(), WatchError> {
        self.request.volume = self.switch_on().await?;
        self.fetch(false).await?;
        // The entry that tells of a removal, or of the end of the feed, may be just before this position.
        self.request.volume = self.switch_on().await?;
        Ok(())
    }

    /// Goes to a cursor. Fails if the watch cannot go on from there.
    pub async fn resume(&mut self, cursor: &Cursor) -> Result<(), WatchError> {
        if cursor.subject != self.subject {
            return Err(WatchError::ForeignCursor);
        }
        (self.request.volume, self.request.from) = (cursor.volume, Some(cursor.position));
        self.fetch(false).await?;
        self.end.clone().filter(|_| self.events.is_empty()).map_or(Ok(()), Err)
    }

    /// Cancel safe.
    pub async fn next(&mut self) -> Result<WatchEvent, WatchError> {
        loop {
            if let Some(event) = self.try_next() {
                return Ok(event);
            }
            match &self.end {
                Some(end) => return Err(end.clone()),
                None => self.fetch(true).await?,
            }
        }
    }

    pub fn try_next(&mut self) -> Option<WatchEvent> {
        self.events.pop_front()
    }

    pub fn cursor(&self) -> Cursor {
        let position = self.events.front().map(|next| next.id).or(self.request.from);
        let position = position.expect("a watch has begun or resumed");
        Cursor { subject: self.subject, volume: self.request.volume, position }
    }

    async fn switch_on(&self) -> Result<VolumeId, FsError> {
        let (ministries, directory) = (&self.ministries, self.request.directory);
        let attempt = || async move {
            let Some(owner) = ministries.owner(directory) else {
                return Attempt::Done(Err(FsError::Stale));
            };
            ministries
                .attempt(owner, |client, context| async move {
                    client.begin_watch(context, owner, directory).await
                })
                .await
        };
        ministries.until_answered(attempt).await?
    }

    async fn fetch(&mut self, waits: bool) -> Result<(), FsError> {
        let attempt = || {
            let caller = self.ministries.grant().ids.caller(&self.request.caller).into_owned();
            self.poll(WatchRequest { caller, waits, ..self.request.clone() })
        };
        let reply = self.ministries.until_answered(attempt).await?;
        (self.request.from, self.events) = (Some(reply.next), reply.events.into());
        for author in self.events.iter_mut().filter_map(|event| event.author.as_mut()) {
            author.uid = self.ministries.grant().ids.local_uid(author.uid);
        }
        self.end = reply.end.map(|end| match end {
            WatchEnd::Removed => WatchError::Removed,
            WatchEnd::Gap(gap) => WatchError::Gap(gap),
        });
        Ok(())
    }

    async fn poll(&self, request: WatchRequest) -> Attempt<WatchReply> {
        let attempt = self.ministries.attempt(MinistryId::ROOT, |client, context| async move {
            Ok(client.watch_authors(context, request).await?.map(WatchReply::from))
        });
        attempt.await
    }
}
