//! Moves the outbox into the feed, in order and exactly once. Only the events of a file with thousands of names can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use ministry_namespace::FeedStep;
use ministry_types::feed::{Author, Change, EventKind, FeedEntry, Gap, Publication, path_bytes};
use ministry_types::limits::{COMMAND_BYTES_MAX, EVENT_BYTES_MAX};
use ministry_types::{FileKind, InodeId, MinistryId};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Feed;
use super::paths::Paths;
use crate::runner::{Backoff, Failure, Job, Step, until};

/// Bytes of the outbox that one round reads.
const ROUND_BYTES: u64 = 384 << 10;
/// Size from which on a publication takes no further change. That of a file with many names still fits.
const PUBLICATION_BYTES: usize = COMMAND_BYTES_MAX - 3 * EVENT_BYTES_MAX;
/// Inodes whose paths one round asks for, and how many of them at a time.
const ROUND_PATHS: usize = 256;
const PATHS_AT_ONCE: usize = 16;
/// Names of a file up to which its changes are published like any other.
const FEW_NAMES_MAX: usize = 128;
/// Changes that are remembered as standing for later ones.
const COVERED_MAX: usize = 1024;
/// Shortest interval between two rounds, so that a series of changes shares their commits.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);
/// Longest pause after a round that has failed.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// After this time, a path that cannot be found becomes a gap. Otherwise the outage of one ministry would hold up the
/// transactions of the others.
const PATH_TIMEOUT: Duration = Duration::from_secs(30);
/// Published entries are deleted at this size, or after this time without new ones.
const RELEASE_BYTES: u64 = 4 << 20;
const RELEASE_AFTER: Duration = Duration::from_secs(5);

impl Feed {
    /// In the root ministry: returns how far the source's outbox is published, after this part. Cancel safe.
    pub async fn publish(&self, part: Publication) -> Result<u64, Refusal> {
        let (namespace, source) = (self.member.machine.namespace(), part.source);
        if part.offsets.is_empty() && part.entries.is_empty() {
            self.reign.linearize().await?;
        } else {
            self.log_feed(FeedStep::Publish(self.member.context.clock.now(), part)).await?;
        }
        self.reign.read(|state| namespace.published(state, source))
    }
}

/// It sleeps while the outbox is empty.
pub struct Publisher<'a> {
    feed: &'a Feed,
    /// The first offset that the feed lacks. `None`: the root ministry must be asked.
    next: Option<u64>,
    /// Since when paths have not been found.
    stalled_since: Option<Instant>,
    /// Changes of files with very many names, each with the end of the outbox when its events were sent. These events also
    /// stand for the equal changes up to there. Otherwise `chmod -R` would cause an event for each pair of names.
    covered: Vec<(InodeId, EventKind, Option<Author>, u64)>,
}

impl Job for Publisher<'_> {
    const RETRY: Option<Backoff> =
        Some(Backoff { first: ROUND_INTERVAL, longest: RETRY_PAUSE_MAX });

    async fn step(&mut self) -> Result<Step, Failure> {
        if !self.feed.member.machine.outbox.borrow().is_empty() {
            self.round().await.inspect_err(|_| self.covered.clear())?;
        }
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        until(self.feed.member.machine.outbox.subscribe(), |offsets| !offsets.is_empty()).await;
    }
}

impl<'a> Publisher<'a> {
    pub fn new(feed: &'a Feed) -> Self {
        Publisher { feed, next: None, stalled_since: None, covered: Vec::new() }
    }

    async fn round(&mut self) -> Result<(), Refusal> {
        let (feed, began) = (self.feed, Instant::now());
        feed.reign.check_serves()?;
        let mut outbox = feed.member.machine.outbox.subscribe();
        let offsets = outbox.borrow().clone();
        let Some(next) = self.next.map(|next| next.max(offsets.start)) else {
            // An outage of the root ministry is no reason for a gap.
            let source = feed.member.ministry;
            let asked = self.send(Publication { source, offsets: 0..0, entries: Vec::new() }).await;
            return asked.inspect_err(|_| self.stalled_since = None);
        };
        if next >= offsets.end && timeout(RELEASE_AFTER, outbox.changed()).await.is_ok() {
            return Ok(());
        }
        if next >= offsets.end || next - offsets.start >= RELEASE_BYTES {
            return feed.log_feed(FeedStep::Release(next)).await;
        }
        self.next = None;
        let part = self.gather(next).await?;
        let is_last = part.offsets.end >= offsets.end;
        self.send(part).await?;
        if is_last {
            sleep_until(began + ROUND_INTERVAL).await;
        }
        Ok(())
    }

    async fn send(&mut self, part: Publication) -> Result<(), Refusal> {
        let (feed, count) = (self.feed, part.entries.len());
        let next = if feed.member.ministry == MinistryId::ROOT {
            feed.publish(part).await?
        } else {
            let call = feed.reign.call_minister(MinistryId::ROOT, |node, context| async move {
                node.publish(context, part).await
            });
            call.await?
        };
        metrics::counter!("ministry_feed_events_total").increment(count as u64);
        self.next = Some(next);
        feed.state.published.send_replace(next);
        Ok(())
    }

    /// Returns the next entries with their whole paths. Fails if the first one lacks its path.
    async fn gather(&mut self, from: u64) -> Result<Publication, Refusal> {
        let (feed, source) = (self.feed, self.feed.member.ministry);
        let namespace = feed.member.machine.namespace();
        let mut stored =
            feed.reign.read(|state| namespace.outbox_entries(state, from..from + ROUND_BYTES))?;
        let stored_end = stored.last().map_or(from, |(_, end)| *end);
        self.covered.retain(|(.., until)| *until > from);
        stored.retain(|(entry, end)| !self.is_covered(entry, *end));
        let found = self.find_paths(&stored, from).await;
        let (mut entries, mut end, mut bytes) = (Vec::new(), from, 0);
        if stored.is_empty() {
            end = stored_end;
        }
        for (entry, entry_end) in stored {
            let author = entry.author();
            let whole = match entry {
                FeedEntry::Change(change) | FeedEntry::Authored(change, _) => {
                    match found.get(&change.top()) {
                        Some(Some(paths)) if Self::needs_parts(paths) => {
                            if end == from {
                                (entries, end) =
                                    (self.publish_names(&change, author, from).await?, entry_end);
                            }
                            break;
                        }
                        Some(above) => self.complete(&change, author, above.as_ref()),
                        None => break,
                    }
                }
                FeedEntry::Gone(directory, _) => vec![FeedEntry::Gone(directory, Vec::new())],
                gap @ FeedEntry::Gap(..) => vec![gap],
            };
            bytes += whole.iter().map(FeedEntry::bytes).sum::<usize>();
            entries.extend(whole);
            end = entry_end;
            if bytes > PUBLICATION_BYTES {
                break;
            }
        }
        if end == from {
            return Err(Refusal::Unknown);
        }
        Ok(Publication { source, offsets: from..end, entries })
    }

    fn is_covered(&self, entry: &FeedEntry, end: u64) -> bool {
        let Some(Change { inode, kind, .. }) = entry.change() else { return false };
        self.covered
            .iter()
            .any(|of| (of.0, of.1, of.2) == (*inode, *kind, entry.author()) && end <= of.3)
    }

    /// Returns whether these paths are of a file whose change gets publications of its own.
    fn needs_parts(paths: &Paths) -> bool {
        let bytes: usize = paths.iter().map(|path| path_bytes(path)).sum();
        paths.len() > FEW_NAMES_MAX || (paths.len() > 1 && bytes > EVENT_BYTES_MAX)
    }

    /// Publishes the change at an offset for each name of its file, in parts. Returns the last part.
    async fn publish_names(
        &mut self,
        change: &Change,
        author: Option<Author>,
        offset: u64,
    ) -> Result<Vec<FeedEntry>, Refusal> {
        let (feed, source) = (self.feed, self.feed.member.ministry);
        if self.covered.len() < COVERED_MAX {
            let logged = feed.member.machine.outbox.borrow().end;
            self.covered.push((change.inode, change.kind, author, logged));
        }
        let (mut left, mut last_found) = (feed.naming_entries(change.inode)?, Instant::now());
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while let Some(&name) = left.last() {
            let Ok(path) = feed.path_of_entry(name).await else {
                feed.reign.check_serves()?;
                if last_found.elapsed() >= PATH_TIMEOUT {
                    entries.extend(self.complete(change, author, None));
                    break;
                }
                sleep(ROUND_INTERVAL).await;
                // A name that is gone has an event of its own.
                let names = feed.naming_entries(change.inode)?;
                let names = BTreeSet::from_iter(names.iter().map(|of| (of.directory, of.cookie)));
                left.retain(|of| names.contains(&(of.directory, of.cookie)));
                continue;
            };
            left.pop();
            last_found = Instant::now();
            let event = self.complete(change, author, Some(&vec![path]));
            bytes += event.iter().map(FeedEntry::bytes).sum::<usize>();
            entries.extend(event);
            if bytes > PUBLICATION_BYTES {
                let entries = std::mem::take(&mut entries);
                self.send(Publication { source, offsets: offset..offset, entries }).await?;
                bytes = 0;
            }
            tokio::task::consume_budget().await;
        }
        Ok(entries)
    }

    /// Returns the paths of the tops of the first entries. `None`: that path is given up.
    async fn find_paths(
        &mut self,
        stored: &[(FeedEntry, u64)],
        from: u64,
    ) -> BTreeMap<InodeId, Option<Paths>> {
        let (feed, mut tops) = (self.feed, Vec::new());
        for (entry, _) in stored {
            if let Some(change) = entry.change() {
                let is_file = change.path.is_empty() && change.file_kind != FileKind::Directory;
                let top = (change.top(), is_file);
                if tops.len() < ROUND_PATHS && !tops.contains(&top) {
                    tops.push(top);
                }
            }
        }
        let find = |(top, is_file)| async move {
            match is_file {
                true => (top, feed.file_paths(top).await),
                false => (top, feed.directory_path(top, from).await.map(|path| vec![path])),
            }
        };
        let mut results = stream::iter(tops).map(find).buffered(PATHS_AT_ONCE);
        let gives_up = self.stalled_since.is_some_and(|since| since.elapsed() >= PATH_TIMEOUT);
        let mut found = BTreeMap::new();
        while let Some((top, paths)) = results.next().await {
            if paths.is_err() && !gives_up {
                self.stalled_since.take_if(|_| !found.is_empty());
                self.stalled_since.get_or_insert_with(Instant::now);
                return found;
            }
            found.insert(top, paths.ok());
        }
        self.stalled_since.take_if(|_| found.values().all(Option::is_some));
        found
    }

    /// Returns a change once for each of its paths, or else a gap.
    fn complete(
        &self,
        change: &Change,
        author: Option<Author>,
        above: Option<&Paths>,
    ) -> Vec<FeedEntry> {
        let bytes = |above: &Paths| {
            path_bytes(&change.path) + above.iter().map(|path| path_bytes(path)).sum::<usize>()
        };
        let gap = match above {
            None => Gap::Outage,
            Some(above) if bytes(above) > EVENT_BYTES_MAX => Gap::TooLarge,
            Some(above) => {
                let paths = above.iter().map(|above| [&change.path[..], above].concat());
                return paths
                    .map(|path| FeedEntry::of(Change { path, ..*change }, author))
                    .collect();
            }
        };
        tracing::warn!(inode = %change.inode, %gap, "the change feed lacks an event");
        let volumes = self.feed.member.machine.volumes.borrow();
        let chain = volumes.chain(change.volume).map(|volume| volume.id);
        vec![FeedEntry::Gap(gap, volumes.get(change.volume).map(|_| chain.collect()))]
    }
}
