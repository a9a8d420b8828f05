//! Verifies the records of one ministry, and answers probes. Each call needs a consistent view.
//!
//! A record that does not decode is a result here, not an error.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use ministry_types::check::{
    BATCH, Damage, DamageKind, ExpectedObject, InodeFacts, Link, Probe, Probed, ScanEnd, ScanPage,
    ScanRequest,
};
use ministry_types::government::ClusterMap;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::{FileKind, InodeId, Layout};

use crate::state::keys::{self, ORDINALS};
use crate::state::records::{DentryRecord, InodeRecord, Records, read_number, read_value};
use crate::{Namespace, TransactionTable};

/// Backlinks in the answer to a probe.
const BACKLINKS_MAX: usize = 16;

impl Namespace {
    /// Answers the first [`BATCH`] probes.
    pub fn probe(&self, state: &dyn KvRead, probes: &[Probe]) -> Result<Vec<Probed>, KvError> {
        let inspector = self.inspector(state)?;
        Ok(probes.iter().take(BATCH).map(|probe| inspector.probe(*probe)).collect())
    }

    /// Verifies a page of inodes. `map` only names the objects of files.
    pub fn verify(
        &self,
        state: &dyn KvRead,
        map: &ClusterMap,
        request: &ScanRequest,
    ) -> Result<ScanPage, KvError> {
        let inspector = &self.inspector(state)?;
        let mut scan = Scan { inspector, map, request, page: ScanPage::default(), backlinks: 0 };
        for numbers in request.numbers.intervals() {
            if scan.page.end == ScanEnd::Complete {
                scan.interval(numbers.clone())?;
            }
        }
        Ok(scan.page)
    }

    fn inspector<'a>(&self, state: &'a dyn KvRead) -> Result<Inspector<'a>, KvError> {
        let frozen = self.frozen(state)?;
        let frozen = frozen.map(|batch| batch.numbers).unwrap_or_default();
        Ok(Inspector { records: self.records(state), frozen, locks: self.transactions(state)? })
    }
}

struct Inspector<'a> {
    records: Records<'a>,
    frozen: InodeSet,
    locks: TransactionTable,
}

impl Inspector<'_> {
    fn probe(&self, probe: Probe) -> Probed {
        self.try_probe(probe).unwrap_or(Probed::Unreadable)
    }

    fn try_probe(&self, probe: Probe) -> Result<Probed, KvError> {
        let (records, inode) = (self.records, probe.subject());
        if self.frozen.contains(inode) {
            return Ok(Probed::Unknown);
        }
        let Some(record) = records.inode_here(inode)? else {
            return Ok(if records.is_elsewhere(inode)? { Probed::Unknown } else { Probed::Absent });
        };
        let backlinks = match probe {
            Probe::Backlink(link) if !record.is_directory() => {
                let key = records.keys.backlink(inode, link.directory, link.cookie);
                Vec::from_iter(records.state.get(&key)?.map(|_| link))
            }
            _ => self.backlinks(&record, BACKLINKS_MAX)?,
        };
        let entry = match probe {
            Probe::Entry(link) => {
                records.dentry(inode, link.cookie)?.filter(|of| of.inode == link.inode)
            }
            _ => None,
        };
        let of = &record.attributes;
        Ok(Probed::Found(InodeFacts {
            kind: of.kind,
            links: of.links,
            ctime: of.ctime,
            chunks: chunks_below(&of.layout, of.size),
            truncate_sequence: of.layout.truncate_sequence(),
            is_locked: self.locks.is_locked(inode),
            is_detached: record.is_detached(),
            label: records.label_facts(inode)?,
            backlinks,
            entry: entry.map(|entry| (entry.name, entry.kind)),
        }))
    }

    fn backlinks(&self, record: &InodeRecord, max: usize) -> Result<Vec<Link>, KvError> {
        let inode = record.attributes.inode;
        if let Some(of) = &record.directory {
            let link = Link { directory: of.parent, cookie: of.cookie, inode };
            return Ok(Vec::from_iter((of.parent != inode && !record.is_orphan()).then_some(link)));
        }
        let mut links = Vec::new();
        self.records.each(&self.records.keys.backlinks(inode), |key, _| {
            let directory = InodeId(keys::number_before_last(key).unwrap_or(0));
            links.push(Link { directory, cookie: read_number(key)?, inode });
            Ok(go_on_if(links.len() < max))
        })?;
        Ok(links)
    }

    /// Returns whether the ministry serves a number, and up to where that holds.
    fn serves(&self, inode: InodeId) -> Result<(bool, InodeId), KvError> {
        let frozen = self.frozen.intervals().iter().find(|of| of.end > inode);
        Ok(match (self.records.owned_from(inode)?, frozen) {
            (_, Some(frozen)) if frozen.contains(&inode) => (false, frozen.end),
            (Some(owned), _) if owned.contains(&inode) => {
                (true, frozen.map_or(owned.end, |frozen| frozen.start.min(owned.end)))
            }
            (next, _) => (false, next.map_or(InodeId(u64::MAX), |owned| owned.start)),
        })
    }
}

fn chunks_below(layout: &Layout, end: u64) -> Option<u64> {
    let Layout::Chunked { chunk_bytes, .. } = layout else { return None };
    Some(end.div_ceil((*chunk_bytes).max(1)))
}

fn go_on_if(goes_on: bool) -> ControlFlow<()> {
    if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

/// A page that is being filled.
struct Scan<'a> {
    inspector: &'a Inspector<'a>,
    map: &'a ClusterMap,
    request: &'a ScanRequest,
    page: ScanPage,
    backlinks: usize,
}

impl Scan<'_> {
    fn is_full(&self) -> bool {
        let page = &self.page;
        (page.inodes + page.names) as usize + page.objects.len() + self.backlinks >= 2 * BATCH
    }

    fn report(&mut self, kind: DamageKind, inode: InodeId, detail: String) {
        self.page.damage.push(Damage::new(kind, inode, detail));
    }

    fn interval(&mut self, mut numbers: Range<InodeId>) -> Result<(), KvError> {
        let records = self.inspector.records;
        while !numbers.is_empty() && self.page.end == ScanEnd::Complete {
            let (is_served, until) = self.inspector.serves(numbers.start)?;
            let part = numbers.start..until.min(numbers.end);
            numbers.start = part.end;
            if !is_served {
                self.page.end = ScanEnd::Unserved(part);
                break;
            }
            records.each(&records.keys.inodes(&part), |key, value| {
                let inode = InodeId(read_number(key)?);
                if self.is_full() {
                    self.page.end = ScanEnd::Before(inode);
                } else if let Err(KvError(why)) =
                    read_value(key, value).and_then(|of| self.inode(&of))
                {
                    self.report(DamageKind::BadRecord, inode, why);
                }
                Ok(go_on_if(self.page.end == ScanEnd::Complete))
            })?;
        }
        Ok(())
    }

    fn inode(&mut self, record: &InodeRecord) -> Result<(), KvError> {
        let inode = record.attributes.inode;
        if self.request.after > 0 {
            return self.entries(inode);
        }
        self.page.inodes += 1;
        self.inspector.records.verify_versions(inode)?;
        let backlinks = self.inspector.backlinks(record, usize::MAX)?;
        self.backlinks += backlinks.len();
        backlinks.iter().for_each(|link| self.link(*link));
        if !record.is_directory() {
            self.count(inode, "links", record.attributes.links.into(), backlinks.len() as u64);
            return self.content(record);
        }
        self.page.parents.extend(backlinks.iter().map(|link| link.directory));
        // In one view, however many pages the entries take.
        let (mut entries, mut links) = (0, if record.is_orphan() { 0 } else { 2 });
        self.inspector.records.each(&self.entries_of(inode), |key, value| {
            entries += 1;
            links += u64::from(read_value::<DentryRecord>(key, value)?.kind == FileKind::Directory);
            Ok(ControlFlow::Continue(()))
        })?;
        self.count(inode, "entries", record.entries(), entries);
        self.count(inode, "links", record.attributes.links.into(), links);
        self.entries(inode)
    }

    fn count(&mut self, inode: InodeId, what: &str, stored: u64, found: u64) {
        if stored != found {
            let detail = format!("its count of {what} is {stored} instead of {found}");
            self.report(DamageKind::WrongCount, inode, detail);
        }
    }

    fn entries_of(&self, directory: InodeId) -> (Vec<u8>, Vec<u8>) {
        let (keys, first) = (self.inspector.records.keys, self.request.after.saturating_add(1));
        (keys.dentry(directory, first), keys.dentry(directory, u64::MAX))
    }

    fn entries(&mut self, directory: InodeId) -> Result<(), KvError> {
        let records = self.inspector.records;
        records.each(&self.entries_of(directory), |key, value| {
            let (entry, cookie): (DentryRecord, _) = (read_value(key, value)?, read_number(key)?);
            if cookie.wrapping_sub(keys::first_cookie(&entry.name)) >= ORDINALS {
                let detail = format!("no lookup finds its name in directory {directory}");
                self.report(DamageKind::BadRecord, entry.inode, detail);
            }
            let link = Link { directory, cookie, inode: entry.inode };
            self.link(link);
            self.page.names += 1;
            self.page.children.extend(self.request.wants_children.then_some(link));
            if self.is_full() {
                self.page.end = ScanEnd::Within(directory, cookie);
            }
            Ok(go_on_if(!self.is_full()))
        })
    }

    /// Passes a link on, unless both sides are here and agree.
    fn link(&mut self, link: Link) {
        let directory = self.inspector.probe(Probe::Entry(link));
        let inode = self.inspector.probe(Probe::Backlink(link));
        self.page.links.extend(link.compare(&directory, &inode).map(|_| link));
    }

    fn content(&mut self, record: &InodeRecord) -> Result<(), KvError> {
        let (records, of) = (self.inspector.records, &record.attributes);
        if of.layout == Layout::Inline || of.kind == FileKind::Symlink {
            let length = records.content(of.inode)?.len() as u64;
            if length != of.size {
                let detail = format!("it has {length} of {} bytes", of.size);
                self.report(DamageKind::BadRecord, of.inode, detail);
            }
        }
        let Some(chunks) = chunks_below(&of.layout, record.data_end) else { return Ok(()) };
        let (keys, mut written) = (records.keys, BTreeSet::new());
        let allocations = (keys.allocation(of.inode, 0), keys.allocation(of.inode, u64::MAX));
        records.each(&allocations, |key, value| {
            let chunk = read_number(key)?;
            if read_value::<u64>(key, value)? > records.cold_bytes(record, chunk)? {
                written.extend(self.map.object_of(of.inode, chunk));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let truncate_sequence = of.layout.truncate_sequence();
        for object in self.map.objects_of(of.inode, 0..chunks.max(1)) {
            let has_data = written.contains(&object);
            self.page.objects.push(ExpectedObject { object, truncate_sequence, has_data });
        }
        Ok(())
    }
}
