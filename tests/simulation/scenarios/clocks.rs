//! One node has a clock that is eight days ahead or behind, while the trash keeps names for seven.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{RenameMode, TrashEvent, TrashFilter};
use ministry_types::retention::RetentionChange;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::VolumeSetting;
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::checkup::ClockState;
use ministry_wire::snapshots::SnapshotRequest;

use super::programs::{self, RECOVERS, call, minister, mkdir, operate, president};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

const DAY: i64 = 24 * 3_600_000;
/// Time in which a minister scans its trash after a change, in milliseconds.
const SCANS: u64 = 1_500;

pub fn play(run: &mut Run) -> bool {
    set_clocks(run, |_| 0);
    run.come_up() && try_play(run).is_some()
}

fn set_clocks(run: &Run, error: impl Fn(usize) -> i64) {
    (0..node_count()).for_each(|node| run.world.set_clock(node, error(node)));
}

fn try_play(run: &mut Run) -> Option<()> {
    let top = call(run, |client| async move { mkdir(&client, InodeId::ROOT, "team").await })?;
    let volume = programs::create_volume(run, top)?;
    let policy = TrashPolicy { keep: Duration::from_millis(7 * DAY as u64) };
    programs::set_volume(run, volume, VolumeSetting::Trash(Some(policy))).then_some(())?;
    for error in [8 * DAY, -8 * DAY] {
        remove(run, top, "before")?;
        let node = minister(run, MinistryId::ROOT);
        set_clocks(run, |other| if other == node { error } else { 0 });
        remove(run, top, "after-the-jump")?;
        until_it_leads_nothing(run, node, error)?;

        // It starts with the wrong clock, and may be appointed before the president knows.
        let node = minister(run, MinistryId::ROOT);
        (0..node_count()).for_each(|node| run.world.crash_node(node, true));
        set_clocks(run, |other| if other == node { error } else { 0 });
        (0..node_count()).for_each(|node| run.world.start_node(node));
        remove(run, top, "after-the-start")?;
        until_it_leads_nothing(run, node, error)?;

        let node = president(run)?;
        set_clocks(run, |other| if other == node { error } else { 0 });
        until_it_leads_nothing(run, node, error)?;
        set_clocks(run, |_| 0);
        expect_trash(run, top, &["after-the-jump", "after-the-start", "before"])?;
    }

    // No two clocks agree, and the minister's is far off.
    remove(run, top, "disputed")?;
    let first = minister(run, MinistryId::ROOT);
    set_clocks(run, |node| if node == first { 8 * DAY } else { node as i64 * 3_600_000 });
    run.steps(5_000).then(|| remove(run, top, "without-a-majority"))??;
    expect_trash(run, top, &["disputed", "without-a-majority"])?;

    remove(run, top, "expired")?;
    set_clocks(run, |_| 9 * DAY);
    run.steps(SCANS).then(|| remove(run, top, "recent"))??;
    expect_trash(run, top, &["recent"])?;
    expire_temporary_snapshot(run, top, 9 * DAY)?;
    programs::recover(run).then_some(())
}

/// Of four snapshots, an hour ends only the temporary one that is neither read nor pinned.
fn expire_temporary_snapshot(run: &mut Run, top: InodeId, began: i64) -> Option<()> {
    let mut take = |is_temporary: bool| {
        programs::ask_operator(run, move |operator| async move {
            let id = operator.take_snapshot(top).await.id;
            operator.retention(is_temporary.then_some(RetentionChange::MakeTemporary(id))).await;
            id
        })
    };
    let [plain, read, pinned, left] = [take(false)?, take(true)?, take(true)?, take(true)?];
    for (minutes, expected) in
        [(50, vec![plain, read, pinned, left]), (70, vec![plain, read, pinned])]
    {
        set_clocks(run, |_| began + minutes * 60_000);
        run.steps(5_000).then_some(())?;
        let found = programs::ask_operator(run, move |operator| async move {
            operator.retention(Some(RetentionChange::Hold(read, 7))).await;
            let table =
                operator.change_snapshots(SnapshotRequest::Pin(pinned, true), |_| true).await;
            Vec::from_iter(table.rows.keys().copied())
        })?;
        if found != expected {
            trace::breach(format_args!(
                "after {minutes} minutes, the snapshots are {found:?} instead of {expected:?}"
            ));
        }
    }
    programs::ask_operator(run, move |operator| async move {
        operator.change_snapshots(SnapshotRequest::Pin(pinned, false), |_| true).await;
        for id in [plain, read, pinned] {
            operator.delete_snapshot(id).await;
        }
    })
}

/// Creates a file and removes it, and lets the minister scan its trash.
fn remove(run: &mut Run, top: InodeId, name: &'static str) -> Option<()> {
    call(run, move |client| async move {
        client.put(&me(), top, name.as_bytes(), 0o644, Bytes::from(name)).await?;
        client.unlink(&me(), top, name.as_bytes()).await
    })?;
    run.steps(SCANS).then_some(())
}

fn until_it_leads_nothing(run: &mut Run, node: usize, error: i64) -> Option<()> {
    let is_led_by_others = |run: &Run| {
        let root = minister(run, MinistryId::ROOT);
        let serves = |of: &ministry_roles_node::node::NodeStatus| {
            of.ministries.get(&MinistryId::ROOT).is_some_and(Option::is_some)
        };
        president(run).is_some_and(|president| president != node)
            && root != node
            && run.world.status(root).as_ref().is_some_and(serves)
    };
    run.until("others lead", RECOVERS, is_led_by_others).then_some(())?;
    let (id, named) = (run.world.id(node), programs::Signal::default());
    let is_named = named.clone();
    operate(run, move |operator| async move {
        loop {
            let nodes = operator.health().await.nodes;
            let wrong = nodes.iter().filter_map(|(node, health)| match health.clock {
                ClockState::Wrong { ahead_seconds } => Some((*node, ahead_seconds)),
                _ => None,
            });
            if let [(node, seconds)] = Vec::from_iter(wrong)[..]
                && node == id
                && seconds.abs_diff(error / 1000) <= 2
            {
                return named.set();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    run.until("only that node is named", RECOVERS, |_| is_named.is_set()).then_some(())
}

/// Checks that exactly these names are in the trash, and restores them under other names.
fn expect_trash(run: &mut Run, top: InodeId, names: &'static [&'static str]) -> Option<()> {
    run.steps(SCANS).then_some(())?;
    let kept = format!("kept-{}", trace::tick());
    call(run, move |client| async move {
        let report = &mut |_: TrashEvent| {};
        client.restore_trash(&me(), &TrashFilter::new("/team"), None, report).await?;
        let entries = client.list(&me(), top, 0, 100, false).await?.entries;
        let names_of =
            entries.into_iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned());
        let mut found = Vec::from_iter(names_of.filter(|name| !name.starts_with("kept-")));
        found.sort();
        if found != names {
            trace::breach(format_args!("the trash had {found:?} instead of {names:?}"));
        }
        for name in found {
            let to = format!("{kept}-{name}");
            client
                .rename(&me(), (top, name.as_bytes()), (top, to.as_bytes()), RenameMode::Replace)
                .await?;
        }
        Ok::<_, FsError>(())
    })
}
