//! Compares the cache with the true state during random changes by this client and by others.

use std::sync::Arc;

use ministry_namespace::{Command, CommandReply, Overlay, Recorder};
use ministry_types::kv::{Kv, MemoryKv};
use ministry_types::operations::{Outcome, RenameMode, SetAttributes, WriteAt, XattrMode};
use ministry_types::{ClientId, Epoch, FileKind, NodeId, SessionId, Timestamp};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const SESSION: SessionId = SessionId([1; 16]);
const REIGN: ReignId = ReignId { epoch: Epoch(1), incarnation: 7 };
const NAMES: [&[u8]; 6] = [b"a", b"b", b"c", b"d", b"e", b"f"];
const STEPS: usize = 4_000;

/// A minister without other clients' caches, and the cache of one client.
struct Model {
    rules: Namespace,
    state: MemoryKv,
    sequence: u64,
    grants: u64,
    cache: Arc<RecordCache>,
    rng: SmallRng,
    /// All objects that were ever created.
    inodes: Vec<InodeId>,
    hits: usize,
}

impl Model {
    fn new(seed: u64) -> Model {
        let mut model = Model {
            rules: Namespace::new(1, MinistryId(1)),
            state: MemoryKv::default(),
            sequence: 0,
            grants: 0,
            cache: Arc::new(RecordCache::new(MinistryId(1), true, Arc::default())),
            rng: SmallRng::seed_from_u64(seed),
            inodes: vec![InodeId::ROOT],
            hits: 0,
        };
        let (epoch, time) = (Epoch(1), Timestamp(0));
        model.apply(&Command::Reign { epoch, node: NodeId([9; 32]), time });
        model.apply(&Command::Found { epoch, time });
        model.apply(&Command::AddRanges { epoch, ranges: vec![(InodeId(1), InodeId(1 << 40))] });
        let client = ClientId::default();
        model.apply(&Command::OpenSession { epoch, session: SESSION, client });
        model.cache.begin_reign(REIGN);
        model
    }

    fn apply(&mut self, command: &Command) -> CommandReply {
        let mut overlay = Overlay::new(&self.state);
        let reply = self.rules.apply(&mut overlay, command).unwrap();
        let batch = overlay.into_batch();
        self.state.write(batch).unwrap();
        reply
    }

    fn inode(&mut self) -> InodeId {
        // The newest objects have the most changes.
        let newest = self.inodes.len().saturating_sub(12);
        let from = if self.rng.random_bool(0.2) { 0 } else { newest };
        *self.inodes[from..].choose(&mut self.rng).unwrap()
    }

    fn name(&mut self) -> Vec<u8> {
        NAMES.choose(&mut self.rng).unwrap().to_vec()
    }

    fn caller(&mut self) -> Caller {
        match self.rng.random_range(0..4) {
            0 => Caller { uid: 1000, gid: 1000, groups: vec![7] },
            1 => Caller { uid: 2000, gid: 7, groups: vec![] },
            _ => Caller::root(),
        }
    }

    fn operation(&mut self) -> Operation {
        let (parent, name, inode) = (self.inode(), self.name(), self.inode());
        let (new_parent, new_name) = (self.inode(), self.name());
        let permissions = *[0o755, 0o700, 0o644, 0o1777, 0o070].choose(&mut self.rng).unwrap();
        let (umask, device) = (0o022, 0);
        match self.rng.random_range(0..16) {
            0..4 => {
                let kinds = [FileKind::Directory, FileKind::Regular, FileKind::Symlink];
                let kind = *kinds.choose(&mut self.rng).unwrap();
                let target = if kind == FileKind::Symlink { b"to".to_vec() } else { Vec::new() };
                Operation::Create { parent, name, kind, permissions, umask, device, target }
            }
            4 => Operation::Put { parent, name, permissions, umask, data: Bytes::from("content") },
            5 => Operation::Link { inode, parent, name },
            6 => Operation::Unlink { parent, name },
            7 => Operation::RemoveDirectory { parent, name },
            8..10 => {
                let modes = [RenameMode::Replace, RenameMode::Exchange, RenameMode::Whiteout];
                let mode = *modes.choose(&mut self.rng).unwrap();
                Operation::Rename { parent, name, new_parent, new_name, mode }
            }
            10 => {
                let set = SetAttributes { permissions: Some(permissions), ..Default::default() };
                Operation::SetAttributes { inode, set }
            }
            11 => {
                let (uid, size) = (Some(1000), None);
                let set = SetAttributes { uid, size, ..Default::default() };
                Operation::SetAttributes { inode, set }
            }
            12 => {
                let (name, mode) = (b"user.x".to_vec(), XattrMode::Either);
                Operation::SetXattr { inode, name, value: Bytes::from("value"), mode }
            }
            13 => {
                // Owner rwx, user 2000 r-x, group ---, mask r-x, others ---.
                let entry = |tag: u16, bits: u16, id: u32| {
                    [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
                };
                let none = u32::MAX;
                let entries =
                    [(1, 7, none), (2, 5, 2000), (4, 0, none), (16, 5, none), (32, 0, none)];
                let entries = entries.map(|(tag, bits, id)| entry(tag, bits, id)).concat();
                let value = Bytes::from([&2_u32.to_le_bytes()[..], &entries].concat());
                let name = b"system.posix_acl_access".to_vec();
                Operation::SetXattr { inode, name, value, mode: XattrMode::Either }
            }
            14 => Operation::RemoveXattr { inode, name: b"user.x".to_vec() },
            _ => Operation::WriteInline { inode, at: WriteAt::End, data: Bytes::from("more") },
        }
    }

    fn query(&mut self) -> Query {
        let (parent, inode, access) = (self.inode(), self.inode(), AccessTimes::Never);
        let name = match self.rng.random_range(0..8) {
            0 => b".".to_vec(),
            1 => b"..".to_vec(),
            _ => self.name(),
        };
        match self.rng.random_range(0..12) {
            0..3 => Query::Lookup { parent, name },
            3 => Query::GetAttributes { inode },
            4 => Query::Read { inode, access },
            5 => Query::Open { inode, read: true, write: self.rng.random(), execute: false },
            6 => Query::Access { inode, mask: self.rng.random_range(0..8) },
            7 => Query::ReadLink { inode, access },
            8 => {
                let (after, attributes) = (0, self.rng.random());
                let entries_max = self.rng.random_range(1..8);
                Query::List { inode, after, entries_max, attributes, access }
            }
            9 => Query::GetXattr { inode, name: b"user.x".to_vec() },
            10 => Query::ListXattrs { inode },
            _ => Query::Parent { inode },
        }
    }

    /// Returns the records with leases, as the minister does.
    fn leases(&mut self, mut read: LeasedRecords) -> Option<Leases> {
        let rules = self.rules;
        let of = |key: &Bytes| rules.lease_of(key).map(Covered::inode);
        let inodes: Vec<InodeId> = read
            .records
            .iter()
            .filter(|(key, value)| {
                value.is_some() && matches!(rules.lease_of(key), Some(Covered::Inode(_)))
            })
            .filter_map(|(key, _)| of(key))
            .collect();
        let is_leased = |key: &Bytes| of(key).is_some_and(|inode| inodes.contains(&inode));
        read.records.retain(|(key, _)| is_leased(key));
        read.ranges.retain(|range| is_leased(&range.from));
        self.grants += 1;
        let number = self.cache.inner.write().number;
        Some(Leases { number, granted: self.grants, records: read, written: Vec::new() })
    }

    fn with_prefetch(
        &self,
        mut read: LeasedRecords,
        query: &Query,
        answer: Option<&Answer>,
    ) -> LeasedRecords {
        let wanted = self.cache.prefetch(query, |_| false).unwrap_or_default();
        let (inodes, names) = (wanted.inodes(answer), wanted.names_from.as_deref());
        read.extend(
            self.rules.prefetch(&self.state, &inodes, query.routing_inode(), names).unwrap(),
        );
        read
    }

    fn change(&mut self, is_own: bool) {
        let (caller, operation) = (self.caller(), self.operation());
        let affected = self.rules.affected(&self.state, &operation).unwrap();
        let cache = Arc::clone(&self.cache);
        let own = if is_own { cache.begin(&operation) } else { None };
        let suspended = own.as_ref().map(|own| own.state().suspended.clone()).unwrap_or_default();
        let recalled = affected.inodes().into_iter().filter(|inode| !suspended.contains(inode));
        cache.recall(&recalled.collect::<Vec<_>>());
        self.sequence += 1;
        let (epoch, sequence) = (Epoch(1), self.sequence);
        let time = Timestamp(sequence as i64 * 10);
        let (session, slot) = (SESSION, 0);
        let reply = self.apply(&Command::Change {
            epoch,
            session,
            slot,
            sequence,
            caller,
            time,
            operation,
        });
        let CommandReply::Change(result) = reply else { panic!("{reply:?}") };
        if let Ok(Outcome::Attributes(attributes)) = &result
            && !self.inodes.contains(&attributes.inode)
        {
            self.inodes.push(attributes.inode);
        }
        if let Some(own) = own {
            let state = self.state.clone();
            let recorder = Recorder::new(&state);
            self.rules.read_affected(&recorder, &affected).unwrap();
            let leases = self.leases(recorder.into_records());
            own.end(REIGN, result.is_ok(), leases.filter(|_| result.is_ok()));
        }
    }

    fn ask(&mut self) {
        let (caller, query) = (self.caller(), self.query());
        let state = self.state.clone();
        let recorder = Recorder::new(&state);
        let truth = self.rules.query(&recorder, &caller, &query).unwrap();
        let read = recorder.into_records();
        let truth = match truth {
            Ok(answer) => Ok(answer),
            Err(QueryRefusal::Fs(error)) => Err(error),
            Err(other) => panic!("{other:?}"),
        };
        if let Some(answer) = self.cache.answer(&caller, &query, |_| false) {
            assert_eq!(answer, truth, "{caller:?} asked {query:?}");
            self.hits += 1;
            return;
        }
        let (_, since) = self.cache.ask();
        let read = self.with_prefetch(read, &query, truth.as_ref().ok());
        let leases = self.leases(read);
        self.cache.add(REIGN, leases, since);
        let again = self.cache.answer(&caller, &query, |_| false);
        assert!(again.is_none_or(|again| again == truth), "{query:?}");
    }
}

#[test]
fn every_cached_answer_is_that_of_the_minister() {
    for seed in 0..12 {
        let mut model = Model::new(seed);
        for _ in 0..STEPS {
            match model.rng.random_range(0..10) {
                0 => model.change(false),
                1..4 => model.change(true),
                _ => model.ask(),
            }
        }
        assert!(model.hits > STEPS / 10, "{} answers came from the cache", model.hits);
        let inner = model.cache.inner.write();
        assert!(inner.inodes.values().all(|cached| cached.changes == 0));
        let bytes: usize = inner.inodes.values().map(|cached| cached.bytes).sum();
        assert_eq!(inner.bytes, bytes);
    }
}

#[test]
fn an_answer_that_a_recall_has_overtaken_is_not_cached() {
    let mut model = Model::new(1);
    let query = Query::GetAttributes { inode: InodeId::ROOT };
    let read = |model: &mut Model| {
        let state = model.state.clone();
        let recorder = Recorder::new(&state);
        drop(model.rules.query(&recorder, &Caller::root(), &query).unwrap());
        model.leases(recorder.into_records())
    };
    let is_cached =
        |model: &Model| model.cache.answer(&Caller::root(), &query, |_| false).is_some();
    let (_, since) = model.cache.ask();
    let leases = read(&mut model);
    model.cache.recall(&[InodeId::ROOT]);
    model.cache.add(REIGN, leases, since);
    assert!(!is_cached(&model));
    let (_, since) = model.cache.ask();
    let leases = read(&mut model);
    let other = ReignId { incarnation: 8, ..REIGN };
    model.cache.add(other, leases.clone(), since);
    assert!(!is_cached(&model), "it is from another reign");
    model.cache.add(REIGN, leases, since);
    assert!(is_cached(&model));
    let set = SetAttributes { permissions: Some(0o700), ..Default::default() };
    let change = model.cache.begin(&Operation::SetAttributes { inode: InodeId::ROOT, set });
    assert!(!is_cached(&model), "others may see the change already");
    let (_, since) = model.cache.ask();
    drop(change);
    let leases = read(&mut model);
    model.cache.add(REIGN, leases, since);
    assert!(!is_cached(&model), "the answer may be older than the change");
    model.cache.end_reign();
    let leases = read(&mut model);
    model.cache.add(REIGN, leases, model.cache.ask().1);
    assert!(!is_cached(&model), "the next minister has not heard of this client");
}

#[test]
fn the_objects_of_a_listed_directory_are_fetched_together() {
    let mut model = Model::new(1);
    for number in 0..200_u32 {
        model.sequence += 1;
        let (epoch, sequence) = (Epoch(1), model.sequence);
        let operation = Operation::Put {
            parent: InodeId::ROOT,
            name: format!("file-{number}").into_bytes(),
            permissions: 0o644,
            umask: 0,
            data: Bytes::new(),
        };
        let (caller, time) = (Caller::root(), Timestamp(sequence as i64));
        let (session, slot) = (SESSION, 0);
        model.apply(&Command::Change { epoch, session, slot, sequence, caller, time, operation });
    }
    let root = Caller::root();
    let mut questions = 0;
    let mut ask = |model: &mut Model, query: &Query| {
        questions += 1;
        let state = model.state.clone();
        let recorder = Recorder::new(&state);
        let answer = model.rules.query(&recorder, &root, query).unwrap().unwrap();
        let (_, since) = model.cache.ask();
        let read = model.with_prefetch(recorder.into_records(), query, Some(&answer));
        let leases = model.leases(read);
        model.cache.add(REIGN, leases, since);
        answer
    };
    let access = AccessTimes::Never;
    let (inode, after, attributes) = (InodeId::ROOT, 0, false);
    let list = Query::List { inode, after, entries_max: 1024, attributes, access };
    let Answer::Listing { entries, .. } = ask(&mut model, &list) else { panic!("no listing") };
    for entry in entries {
        let query = Query::Lookup { parent: InodeId::ROOT, name: entry.name };
        if model.cache.answer(&root, &query, |_| false).is_none() {
            ask(&mut model, &query);
        }
        assert!(matches!(
            model.cache.answer(&root, &query, |_| false),
            Some(Ok(Answer::Entry { .. }))
        ));
    }
    assert!(questions <= 6, "{questions} questions for 200 files");
}

#[test]
fn a_full_cache_keeps_what_is_used_and_releases_the_rest() {
    let mut model = Model::new(1);
    let (root, data) = (Caller::root(), model.cache.data());
    data.set_size(8_000);
    let mut files = Vec::new();
    let is_cached = |model: &Model, inode| {
        model.cache.answer(&root, &Query::GetAttributes { inode }, |_| false).is_some()
    };
    for sequence in 1..100 {
        let (parent, name) = (InodeId::ROOT, format!("{sequence}").into_bytes());
        let operation =
            Operation::Put { parent, name, permissions: 0o644, umask: 0, data: Bytes::new() };
        let (epoch, caller, time) = (Epoch(1), Caller::root(), Timestamp(1));
        let put =
            Command::Change { epoch, session: SESSION, slot: 0, sequence, caller, time, operation };
        let CommandReply::Change(Ok(Outcome::Attributes(Attributes { inode, .. }))) =
            model.apply(&put)
        else {
            panic!("no file")
        };
        let recorder = Recorder::new(&model.state);
        model.rules.query(&recorder, &root, &Query::GetAttributes { inode }).unwrap().unwrap();
        let leases = model.leases(recorder.into_records());
        model.cache.add(REIGN, leases, model.cache.ask().1);
        files.push(inode);
        assert!(model.cache.allow_data(inode) && is_cached(&model, files[0]));
    }
    let released =
        Vec::from_iter(model.cache.take_released().leases.into_iter().map(|(inode, _)| inode));
    assert!(released.len() > 50 && released == files[1..=released.len()]);
    assert!(released.iter().all(|inode| !is_cached(&model, *inode) && !data.allows(*inode)));
}

#[test]
fn a_lookup_of_a_remote_inode_is_answered_from_the_cache() {
    let (mut model, root, epoch) = (Model::new(1), Caller::root(), Epoch(1));
    let (parent, name, kind) = (InodeId::ROOT, b"far".to_vec(), FileKind::Directory);
    let lookup = Query::Lookup { parent, name: name.clone() };
    let (permissions, umask, device, target) = (0o755, 0, 0, Vec::new());
    let operation = Operation::Create { parent, name, kind, permissions, umask, device, target };
    let (session, caller, time) = (SESSION, root.clone(), Timestamp(1));
    model.apply(&Command::Change { epoch, session, slot: 0, sequence: 1, caller, time, operation });
    let (_, inode) = model.rules.find(&model.state, parent, b"far").unwrap().unwrap();
    model.apply(&Command::GiveAway { epoch, inode, to: MinistryId(2), generation: 2 });
    let recorder = Recorder::new(&model.state);
    let truth = model.rules.query(&recorder, &root, &lookup).unwrap().unwrap();
    assert_eq!(truth, Answer::Entry { inode, kind, attributes: None });
    let leases = model.leases(recorder.into_records());
    let cache = &model.cache;
    cache.add(REIGN, leases, cache.ask().1);

    assert_eq!(cache.answer(&root, &lookup, |of| of == inode), Some(Ok(truth)));
    assert_eq!(cache.answer(&root, &lookup, |_| false), None, "a local inode must be fetched");
    cache.recall(&[parent]);
    assert_eq!(cache.answer(&root, &lookup, |_| true), None, "the parent is unknown, not removed");
}

#[test]
fn the_caches_of_all_sessions_share_one_size() {
    let mut model = Model::new(1);
    let recorder = Recorder::new(&model.state);
    for inode in 10..110 {
        model.rules.attributes(&recorder, InodeId(inode)).unwrap();
    }
    let mut read = recorder.into_records();
    read.records.iter_mut().for_each(|(_, value)| *value = Some(vec![0; 8 << 10].into()));
    let (leases, cache) = (model.leases(read), &model.cache);
    cache.add(REIGN, leases, cache.ask().1);
    cache.trim(cache.data().size_for_records());
    assert_eq!(cache.inode_count(), 100);
    cache.trim(3 * cache.data().size_for_records() / 2);
    assert!((45..=66).contains(&cache.inode_count()), "{} stay", cache.inode_count());
}
