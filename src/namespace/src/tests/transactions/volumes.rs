//! Labels of volumes, in one ministry and across several.

use ministry_types::FileKind::{Directory, Regular};
use ministry_types::check::{DamageKind, Link, Probe};
use ministry_types::operations::{Operation, RenameMode};
use ministry_types::volumes::{LabelBatch, LabelState, Relabelling, Volume, VolumeId, Volumes};
use ministry_types::{FsError, InodeId, MapVersion};

use super::cluster::{Cluster, MINISTRIES, rename_as};
use crate::tests::world::{ROOT, World};
use crate::{Command, CommandReply, Scope, VolumeStep};

fn table(cluster: &Cluster) -> Volumes {
    cluster.of(ROOT).rules.volumes(&cluster.of(ROOT).kv).unwrap()
}

pub fn volume_of(cluster: &Cluster, inode: InodeId) -> InodeId {
    cluster.of(inode).rules.volume_of(&cluster.of(inode).kv, inode).unwrap().root()
}

fn log(world: &mut World, step: VolumeStep) -> bool {
    let command = Command::Volume { epoch: world.epoch, step };
    assert!(Command::is_bulk(&command.encode()));
    world.apply(&command) == CommandReply::Done
}

pub fn change_table(cluster: &mut Cluster, change: impl FnOnce(&mut Volumes)) -> MapVersion {
    let mut table = table(cluster);
    table.version.0 += 1;
    change(&mut table);
    for world in cluster.worlds.values_mut() {
        assert!(log(world, VolumeStep::Table(table.clone().into())));
        assert_eq!(world.rules.volumes(&world.kv).unwrap(), table);
    }
    table.version
}

pub fn begin(cluster: &mut Cluster, top: InodeId, dissolves: bool) -> MapVersion {
    let (volume, parent) = (VolumeId(top), VolumeId::ROOT);
    change_table(cluster, |table| {
        table.insert(Volume::new(volume, Some(parent), "/top"));
        table.relabelling = Some(Relabelling { volume, parent, dissolves, since: table.version });
    })
}

pub fn finish(cluster: &mut Cluster, nested: &[InodeId]) {
    change_table(cluster, |table| table.finish(&nested.iter().copied().map(VolumeId).collect()));
}

pub fn label(cluster: &mut Cluster, inode: InodeId, inside: &[InodeId]) -> LabelState {
    let batch = LabelBatch { inodes: vec![inode], inside: inside.iter().copied().collect() };
    let (since, world) = (table(cluster).version, cluster.at(cluster.owner(inode)));
    assert!(log(world, VolumeStep::Label(since, batch.clone())));
    world.rules.label_states(&world.kv, since, &batch).unwrap().unwrap().remove(0)
}

pub fn new_volume(cluster: &mut Cluster, parent: InodeId, name: &str) -> InodeId {
    let top = cluster.make(parent, name, Directory);
    begin(cluster, top, false);
    assert_eq!(label(cluster, top, &[]), LabelState::Labelled);
    finish(cluster, &[]);
    top
}

fn rename(from: (InodeId, &str), to: (InodeId, &str)) -> Operation {
    rename_as(from, to, RenameMode::Replace)
}

fn link(inode: InodeId, parent: InodeId) -> Operation {
    Operation::Link { inode, parent, name: "link".into() }
}

#[test]
fn no_name_crosses_the_border_of_a_volume_wherever_its_inodes_are() {
    for moved in 0..32 {
        let cluster = &mut Cluster::new();
        let [top, second] = ["top", "second"].map(|name| new_volume(cluster, ROOT, name));
        let [inner, outer] = [top, ROOT].map(|parent| cluster.make(parent, "dir", Directory));
        let [file, foreign] = [top, outer].map(|parent| cluster.make(parent, "file", Regular));
        for (bit, inode) in [top, inner, outer, file, foreign].into_iter().enumerate() {
            if moved >> bit & 1 == 1 {
                cluster.migrate(inode, MINISTRIES[1 + bit % 2]);
            }
        }
        for refused in [
            link(file, outer),
            link(foreign, top),
            rename((top, "file"), (outer, "file")),
            rename((outer, "file"), (inner, "new")),
            rename((top, "dir"), (second, "dir")),
            rename((ROOT, "top"), (second, "top")),
            rename_as((top, "file"), (outer, "file"), RenameMode::Exchange),
        ] {
            assert_eq!(cluster.run(refused.clone()), Err(FsError::CrossMinistry), "{refused:?}");
        }
        cluster.run(link(file, inner)).unwrap();
        cluster.run(rename((top, "file"), (inner, "file"))).unwrap();
        cluster.run(rename((ROOT, "top"), (outer, "top"))).unwrap();
        assert_eq!(
            [top, inner, file, foreign].map(|of| volume_of(cluster, of)),
            [top, top, top, ROOT]
        );
    }
}

#[test]
fn a_file_joins_a_volume_only_with_all_its_names() {
    let cluster = &mut Cluster::new();
    let top = cluster.make(ROOT, "top", Directory);
    let file = cluster.make(top, "file", Regular);
    cluster.run(link(file, ROOT)).unwrap();
    begin(cluster, top, false);
    label(cluster, top, &[]);
    assert_eq!(label(cluster, file, &[top]), LabelState::Linked([ROOT, top].into()));
    cluster.migrate(file, MINISTRIES[1]);
    let unlink = cluster.begin(Operation::Unlink { parent: top, name: "file".into() });
    assert_eq!(label(cluster, file, &[top]), LabelState::Unavailable);
    cluster.complete(&unlink).unwrap();
    assert_eq!(label(cluster, file, &[top]), LabelState::Gone);
    assert_eq!(volume_of(cluster, file), ROOT);
}

#[test]
fn only_renames_that_could_escape_a_new_volume_wait() {
    let cluster = &mut Cluster::new();
    let top = cluster.make(ROOT, "top", Directory);
    let inner = cluster.make(top, "inner", Directory);
    let [old, ..] = [top, inner, ROOT].map(|parent| cluster.make(parent, "old", Regular));
    begin(cluster, top, false);
    label(cluster, top, &[]);
    cluster.make(top, "new", Regular);
    cluster.make(top, "new-dir", Directory);
    let entering = rename((ROOT, "old"), (top, "x"));
    for waiting in [
        rename((top, "old"), (top, "x")),
        rename((top, "new"), (inner, "x")),
        rename((top, "new-dir"), (top, "x")),
        link(old, top),
        entering.clone(),
    ] {
        assert_eq!(cluster.scope(&waiting), Scope::Locked, "{waiting:?}");
    }
    cluster.run(rename((top, "new"), (top, "newer"))).unwrap();
    cluster.run(rename((inner, "old"), (ROOT, "left"))).unwrap();
    let World { rules, kv, .. } = cluster.of(top);
    assert_eq!([top, inner].map(|of| rules.ownable_kind(kv, of).unwrap()), [None, Some(Directory)]);
    cluster.migrate(top, MINISTRIES[1]);
    let commit = cluster.begin(entering);
    assert!(cluster.commit(&commit).is_none());
}

#[test]
fn a_dissolved_volume_leaves_no_label_and_keeps_nested_ones() {
    let cluster = &mut Cluster::new();
    let top = cluster.make(ROOT, "top", Directory);
    let nested = new_volume(cluster, top, "nested");
    let labelled = begin(cluster, top, false);
    label(cluster, top, &[]);
    assert_eq!(label(cluster, nested, &[top]), LabelState::Nested);
    finish(cluster, &[nested]);
    let World { rules, kv, .. } = cluster.of(top);
    assert!(rules.is_within(kv, nested, VolumeId(top)).unwrap());
    assert!(!rules.is_within(kv, top, VolumeId(nested)).unwrap());
    let orphan = cluster.make(top, "file", Regular);
    cluster.run(Operation::Unlink { parent: top, name: "file".into() }).unwrap();

    let since = begin(cluster, top, true);
    let new = cluster.make(top, "new", Regular);
    let left = |cluster: &Cluster| {
        cluster
            .of(top)
            .rules
            .labels_to_dissolve(&cluster.of(top).kv, since, ROOT)
            .unwrap()
            .map(|of| of.0)
    };
    let batch = cluster.freeze(&[top], MINISTRIES[1]).unwrap();
    assert_eq!(left(cluster), None);
    cluster.decide(batch, false);
    assert_eq!(left(cluster), Some(vec![top, orphan]));
    let world = cluster.at(MINISTRIES[0]);
    assert!(log(world, VolumeStep::Dissolve(since, vec![top, orphan])));
    assert!(!log(
        world,
        VolumeStep::Label(labelled, LabelBatch { inodes: vec![top], inside: [].into() })
    ));
    finish(cluster, &[]);
    assert_eq!(
        [top, orphan, new, nested].map(|of| volume_of(cluster, of)),
        [ROOT, ROOT, ROOT, nested]
    );
    assert_eq!(table(cluster).get(VolumeId(nested)).unwrap().parent, Some(VolumeId::ROOT));
}

#[test]
fn the_root_of_a_volume_keeps_its_label_in_another_pool_until_it_is_deleted() {
    let cluster = &mut Cluster::new();
    let top = new_volume(cluster, ROOT, "top");
    let lost = |cluster: &Cluster| {
        cluster
            .worlds
            .values()
            .filter(|of| of.rules.has_lost_root(&of.kv, VolumeId(top)).unwrap())
            .count()
    };
    cluster.hand_over(top, MINISTRIES[1]).unwrap();
    cluster.run(Operation::RemoveDirectory { parent: ROOT, name: "top".into() }).unwrap();
    assert_eq!((volume_of(cluster, top), lost(cluster)), (top, 0));
    cluster.close(top);
    assert_eq!((volume_of(cluster, top), lost(cluster)), (ROOT, 1));
}

#[test]
fn the_check_finds_a_wrong_volume_once_labels_are_at_rest() {
    let cluster = &mut Cluster::new();
    let [top, bare] = ["top", "bare"].map(|name| cluster.make(ROOT, name, Directory));
    cluster.make(top, "missed", Regular);
    let check = |cluster: &Cluster| {
        let World { rules, kv, .. } = cluster.of(ROOT);
        [(ROOT, "top"), (top, "missed"), (ROOT, "bare")].map(|(directory, name)| {
            let (cookie, inode) = rules.find(kv, directory, name.as_bytes()).unwrap().unwrap();
            let link = Link { directory, cookie, inode };
            let sides = rules.probe(kv, &[Probe::Entry(link), Probe::Backlink(link)]).unwrap();
            link.compare(&sides[0], &sides[1]).map(|damage| damage.kind)
        })
    };
    begin(cluster, bare, false);
    finish(cluster, &[]);
    begin(cluster, top, false);
    label(cluster, top, &[]);
    assert_eq!(check(cluster), [None; 3]);
    finish(cluster, &[]);
    assert_eq!(
        check(cluster),
        [None, Some(DamageKind::WrongVolume), Some(DamageKind::WrongVolume)]
    );
}
