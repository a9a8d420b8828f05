//! One node of three is harmed, in each order of stops and returns. The seed selects one of the [`cases`].
//!
//! Each case has files with and without snapshots, with each kind of last change, and with each node as their master. One
//! snapshot is deleted before a scrub, and another after it. No right copy may be the last one when it is
//! destroyed, and no read after the scrub may give a wrong byte. A read may fail only if one good node has missed the
//! last change, because the other one has no majority then.

pub mod cases;
mod files;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use ministry_client::{Client, NewObject};
use ministry_storage::chunk_store::object_of_file;
use ministry_storage::{ChunkStore, ChunkStoreOptions, MemoryDisk};
use ministry_transport::Subject;
use ministry_types::{FsError, Incarnation, InodeId, NodeId, ObjectId};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::bad_node::harm::Harm;
use super::bad_node::{SETTLED, STEP, WITNESSED, is_whole, scrub, stop};
use super::programs::{call, create_volume, mkdir, operate, start};
use crate::clients::me;
use crate::operator::Operator;
use crate::right_copies::shadows_of;
use crate::run::Run;
use crate::trace;
use crate::world::LogCopy;
use cases::{Case, Fault};
use files::{Change, File, SIZE};

const ROLES: [char; 3] = ['b', 'x', 'y'];
/// Time between two stops or returns, in milliseconds.
const GAP: u64 = 1_500;
/// The president waits 30 s for a missing member, and a master without slaves then waits as long again.
const LATE: u64 = 72_000;
/// Time within which shadows are pruned, and masterships go back to a node that has returned.
const SOON: u64 = 5_000;

pub fn play(run: &mut Run, seed: u64) -> Option<()> {
    let case = cases::all().into_iter().nth(seed as usize - 1).expect("the seed of a case");
    run.come_up().then_some(())?;
    let (files, shadows) = Default::default();
    let mut stage = Stage { run, case, seed, volume: InodeId::ROOT, files, shadows };
    let nodes = ROLES.map(|role| (role, stage.node(role), stage.id(role).short().to_string()));
    trace::note(format_args!("case {}: {nodes:?}", stage.case));
    stage.prepare()?;
    stage.harm()?;
    stage.bring_back()?;
    stage.judge()
}

struct Stage<'a> {
    run: &'a mut Run,
    case: Case,
    seed: u64,
    volume: InodeId,
    files: Vec<File>,
    /// The shadows that have begun with each snapshot.
    shadows: Vec<BTreeSet<ObjectId>>,
}

impl Stage<'_> {
    fn node(&self, role: char) -> usize {
        let place = ROLES.iter().position(|other| *other == role).expect("a role");
        // So the bad node is not always the first president and minister.
        (place + self.seed as usize) % ROLES.len()
    }

    fn id(&self, role: char) -> NodeId {
        self.run.world.id(self.node(role))
    }

    fn pass(&mut self, milliseconds: u64) -> Option<()> {
        self.run.steps(milliseconds).then_some(())
    }

    /// Runs until something is true, or else for [`SOON`]. Returns whether it is true.
    fn allow(&mut self, is_done: impl Fn(&Self) -> bool) -> Option<bool> {
        let end = self.run.world.tick() + SOON;
        while !is_done(self) && self.run.world.tick() < end {
            self.pass(200)?;
        }
        Some(is_done(self))
    }

    fn until_whole(&mut self) -> Option<()> {
        self.run.until("all members are in sync", STEP, is_whole).then_some(())
    }

    fn master(&self, object: ObjectId) -> Option<NodeId> {
        let map = self.run.map();
        Some(map.pgs.get(map.pools.group_of(object))?.master)
    }

    fn prepare(&mut self) -> Option<()> {
        self.until_whole()?;
        let directories = call(self.run, |client| async move {
            let plain = mkdir(&client, InodeId::ROOT, "plain").await?;
            Ok([plain, mkdir(&client, InodeId::ROOT, "volume").await?])
        })?;
        self.volume = create_volume(self.run, directories[1])?.0;
        directories.into_iter().try_for_each(|directory| self.create_files(directory))?;
        self.change(|file| match file.last_change {
            Change::Filled | Change::FilledLater => Change::Untouched,
            _ => Change::Filled,
        })?;
        // Only the third shadow gets the other blocks, so the earlier snapshots need it too.
        (0..3).try_for_each(|_| self.begin_shadows())
    }

    fn create_files(&mut self, directory: InodeId) -> Option<()> {
        use Change::{Appended, Filled, FilledLater, Overwritten, Rewritten, Shortened, Untouched};
        let kinds = match self.case.fault {
            Fault::Damaged => Vec::from_iter(Harm::all().map(|harm| (Overwritten, Some(harm)))),
            _ => [Untouched, Overwritten, Rewritten, Shortened, Appended, Filled, FilledLater]
                .map(|change| (change, None))
                .into(),
        };
        let mut wanted = Vec::from_iter(kinds.iter().flat_map(|kind| ROLES.map(|of| (*kind, of))));
        let has_snapshots = directory == self.volume;
        while !wanted.is_empty() {
            let (count, tick) = (wanted.len() + 4, self.run.world.tick());
            let created = call(self.run, move |client| async move {
                let create = async |number| {
                    let name = format!("{tick}-{number}");
                    client.create(&me(), directory, name.as_bytes(), NewObject::file(0o644)).await
                };
                try_join_all((0..count).map(create)).await
            })?;
            for attributes in created {
                let object = self.run.map().object_of(attributes.inode, 0)?;
                let master = self.master(object)?;
                let Some(at) = wanted.iter().position(|(_, role)| self.id(*role) == master) else {
                    continue;
                };
                let ((last_change, harm), role) = wanted.remove(at);
                let kind = harm.map_or(format!("{last_change:?}"), |harm| format!("{harm:?}"));
                let name = format!("{}/{kind}@{role}", ["plain", "volume"][has_snapshots as usize]);
                let (bytes, snapshots) = Default::default();
                let file =
                    File { name, object, last_change, harm, has_snapshots, bytes, snapshots };
                self.files.push(file);
            }
        }
        Some(())
    }

    /// Runs a program, which may have to wait for a group.
    fn call<T: Send + 'static, F: Future<Output = Result<T, FsError>> + Send>(
        &mut self,
        program: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Option<T> {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        start(self.run, "client", |client| async move {
            drop(sender.send(program(client.clone()).await?));
            Ok(client)
        });
        self.run.until("the client ends", 2 * STEP, |run| run.shared.working() == 0);
        receiver.try_recv().ok().filter(|_| !trace::is_broken())
    }

    fn operate<T: Send + 'static, F: Future<Output = T> + Send>(
        &mut self,
        what: &str,
        program: impl FnOnce(Operator) -> F + Send + 'static,
    ) -> Option<T> {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let program = |shared: crate::history::Shared, link, security, _| async move {
            drop(sender.send(program(Operator::new(link, security)).await));
            shared.works(false);
        };
        self.run.guest(what, Subject::Operator, program, STEP).then(|| receiver.try_recv().ok())?
    }

    fn change(&mut self, change: impl Fn(&File) -> Change + Send + Sync + 'static) -> Option<()> {
        let (mut files, copies) = (self.files.clone(), self.run.world.right_copies.clone());
        let seed = self.run.draw(0..u64::MAX);
        self.files = self.call(move |client| async move {
            let each = files.iter_mut().map(|file| {
                let change = change(file);
                file.change(&client, change, &copies, seed)
            });
            try_join_all(each).await?;
            Ok(files)
        })?;
        Some(())
    }

    /// Returns the shadows on the disks of the running nodes.
    fn present_shadows(&self) -> BTreeSet<ObjectId> {
        let running = (0..ROLES.len()).filter(|node| self.run.world.is_up(*node));
        let objects = running.flat_map(|node| self.run.world.objects(node));
        objects.filter(|object| object.inode.is_shadow()).collect()
    }

    /// Takes a snapshot, and changes its files.
    fn begin_shadows(&mut self) -> Option<()> {
        let (volume, before) = (self.volume, self.present_shadows());
        let snapshot = self.operate("snapshot", move |operator| async move {
            operator.take_snapshot(volume).await
        })?;
        for file in self.files.iter_mut().filter(|file| file.has_snapshots) {
            self.run.world.right_copies.promise(file.object, &file.name_in(&snapshot), &file.bytes);
            file.snapshots.push((snapshot.clone(), file.bytes.clone()));
        }
        self.change(|file| match file.has_snapshots && !file.bytes.is_empty() {
            true => Change::Touched,
            false => Change::Untouched,
        })?;
        self.shadows.push(&self.present_shadows() - &before);
        Some(())
    }

    /// Deletes the last snapshot but one, because the newest shadow would not be pruned. Returns whether its shadows are
    /// gone soon.
    fn delete_snapshot(&mut self) -> Option<bool> {
        let (at, mut deleted) = (self.shadows.len() - 2, None);
        for file in self.files.iter_mut().filter(|file| file.has_snapshots) {
            let (snapshot, _) = file.snapshots.remove(at);
            self.run.world.right_copies.withdraw(file.object.inode, &file.name_in(&snapshot));
            deleted = Some(snapshot.id);
        }
        let (id, shadows) = (deleted?, self.shadows.remove(at));
        trace::note(format_args!("snapshot {id} is deleted"));
        operate(self.run, move |operator| async move { operator.delete_snapshot(id).await });
        self.allow(|stage| stage.present_shadows().is_disjoint(&shadows))
    }

    fn stop(&mut self, roles: &str) -> Option<()> {
        let nodes = Vec::from_iter(roles.chars().map(|role| self.node(role)));
        stop(self.run, &nodes, self.case.is_orderly)?;
        self.pass(GAP)
    }

    /// Makes the last change, stops the nodes, and harms the bad one.
    fn harm(&mut self) -> Option<()> {
        let Case { stops, is_orderly, is_missed, is_at_once, .. } = self.case;
        // The limits admit that damage is not noticed in what a node has written just before a crash, or still has open.
        let quiet = if is_orderly && stops.contains('b') { WITNESSED } else { SETTLED };
        let bad = self.node('b');
        let (first, rest) = stops.split_at(is_missed.into());
        if is_missed {
            self.pass(quiet)?;
            self.stop(first)?;
        }
        let earlier = (self.run.world.disk(bad).copy(), self.run.world.copy_log(bad));
        self.change(|file| file.last_change)?;
        self.begin_shadows()?;
        self.pass(quiet)?;
        if is_at_once {
            self.stop(rest)?;
        } else {
            rest.chars().try_for_each(|role| self.stop(&role.to_string()))?;
        }
        trace::note(format_args!("node {bad} is harmed"));
        self.inflict(&earlier);
        self.run.world.right_copies.check_all("the harm itself");
        Some(())
    }

    fn inflict(&mut self, (earlier, log): &(MemoryDisk, LogCopy)) {
        let bad = self.node('b');
        let disk = self.run.world.disk(bad).clone();
        let is_shadow = |path: &str| {
            path.rsplit('/').next().and_then(object_of_file).map(|object| object.inode.is_shadow())
        };
        match self.case.fault {
            Fault::Lost => disk.put_back(&MemoryDisk::default(), |at| at.starts_with("objects/")),
            Fault::OldFiles => disk.put_back(earlier, |path| is_shadow(path) == Some(false)),
            Fault::OldShadows => disk.put_back(earlier, |path| is_shadow(path) == Some(true)),
            Fault::OldObjects => disk.put_back(earlier, |path| is_shadow(path).is_some()),
            Fault::OldStore | Fault::OldFolder => disk.put_back(earlier, |_| true),
            Fault::Foreign | Fault::Tombstones => disk.put_back(&self.foreign_store(), |_| true),
            Fault::Damaged => {
                let mut rng = SmallRng::seed_from_u64(self.seed);
                for harm in Harm::all() {
                    let files = self.files.iter().filter(|file| file.harm == Some(harm));
                    let mut objects = Vec::from_iter(files.map(|file| file.object));
                    objects.extend(objects.clone().iter().flat_map(|of| shadows_of(&disk, *of)));
                    harm.inflict(&disk, earlier, &objects, &mut rng);
                }
            }
        }
        if self.case.fault == Fault::OldFolder {
            self.run.world.put_back_log(bad, log);
        }
    }

    /// Returns a store that has purged some of the files. A foreign one has other bytes in the rest.
    fn foreign_store(&self) -> MemoryDisk {
        let disk = MemoryDisk::default();
        let options = ChunkStoreOptions::new(Incarnation(1));
        let store = ChunkStore::open(Arc::new(disk.clone()), options).expect("an empty disk");
        for file in &self.files {
            match (self.case.fault, file.last_change) {
                (_, Change::FilledLater)
                | (Fault::Foreign, Change::Untouched | Change::Rewritten | Change::Filled) => {
                    store.purge(file.object)
                }
                (Fault::Foreign, _) => {
                    store.write(file.object, 0, &[7; 2 * SIZE], None, &[]).map(drop)
                }
                _ => Ok(()),
            }
            .expect("it has room");
        }
        store.close().expect("its syncs succeed");
        disk
    }

    /// Starts the nodes, and deletes a snapshot. A late node misses that.
    fn bring_back(&mut self) -> Option<()> {
        let Case { returns, is_late, .. } = self.case.clone();
        let (early, late) = returns.split_at(returns.len() - usize::from(is_late));
        for role in early.chars() {
            self.run.world.start_node(self.node(role));
            self.pass(GAP)?;
        }
        if let Some(role) = late.chars().next() {
            let end = self.run.world.tick() + LATE;
            self.pass(LATE - 2 * SOON)?;
            self.delete_snapshot()?;
            self.pass(end - self.run.world.tick())?;
            self.run.world.start_node(self.node(role));
        }
        self.until_whole()?;
        // That is the worst case, but a node that was found out does not get them back.
        self.allow(|stage| {
            stage.files.iter().any(|file| stage.master(file.object) == Some(stage.id('b')))
                && is_whole(stage.run)
        })?;
        if !is_late {
            self.delete_snapshot()?;
        }
        Some(())
    }

    fn judge(&mut self) -> Option<()> {
        scrub(self.run)?;
        let is_pruned = self.delete_snapshot()?;
        self.change(|file| match file.last_change {
            Change::FilledLater => Change::Filled,
            _ => Change::Untouched,
        })?;
        let files = self.files.clone();
        let results = self.call(move |client| async move {
            Ok(join_all(files.iter().map(|file| file.read(&client))).await)
        })?;
        for (name, result) in results.into_iter().flatten() {
            match result {
                Ok(true) => {}
                Ok(false) => trace::breach(format_args!("{name} has wrong bytes")),
                Err(error) if self.case.is_missed => trace::note(format_args!("{name}: {error}")),
                Err(error) => trace::breach(format_args!("{name} cannot be read: {error}")),
            }
        }
        if !self.case.is_missed {
            self.compare_replicas();
            if !is_pruned {
                trace::breach("shadows of a deleted snapshot stay");
            }
        }
        self.pass(1)
    }

    fn compare_replicas(&self) {
        for (file, role) in self.files.iter().flat_map(|file| ROLES.map(|role| (file, role))) {
            let bytes = 0..file.bytes.len() as u64;
            let stored = self.run.world.stored_as_is(self.node(role), file.object, bytes);
            if !stored.as_ref().is_ok_and(|stored| *stored == file.bytes) {
                let (name, error) = (&file.name, stored.err());
                trace::breach(format_args!(
                    "{name} is wrong at {role} after the scrub ({error:?})"
                ));
            }
        }
    }
}
