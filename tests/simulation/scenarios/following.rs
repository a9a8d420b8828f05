//! Files that are made in one ministry, and renamed into another.

use std::time::Duration;

use ministry_client::{Caching, RenameMode};
use ministry_types::balance::{BalanceOrder, Mode};
use ministry_types::{InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, check_owner, minister, mkdir, operate, recover,
    start_with, until_migrated, until_working,
};
use super::spreading::interrupt;
use crate::clients::me;
use crate::run::Run;
use crate::world::node_count;

const TARGET: MinistryId = MinistryId(2);
const FILES: usize = 70;

#[derive(Clone, Copy, PartialEq)]
enum Delivery {
    Adjacent,
    /// A file that stays comes after each.
    Scattered,
    /// Each keeps its first name too.
    Linked,
    /// No round of the minister sees enough of them.
    Slow,
}

pub fn play(run: &mut Run) -> bool {
    run.come_up()
        && split(run).is_some()
        && gives_up(run).is_some()
        && follows(run).is_some()
        && recover(run)
}

/// The minister of the source is no member of the target, so that a client can lose just the target.
fn split(run: &mut Run) -> Option<()> {
    let top = call(run, |client| async move { mkdir(&client, InodeId::ROOT, "top").await })?;
    let others = (0..node_count()).filter(|node| *node != minister(run, MinistryId::ROOT));
    let nodes = others.take(3).map(|node| run.world.id(node)).collect();
    begin_migration(run, MigrationGoal::Split { roots: vec![top], nodes })?;
    until_migrated(run).then_some(())
}

fn follows(run: &mut Run) -> Option<()> {
    set_mode(run, Mode::Off);
    let adjacent = deliver(run, "adjacent", Delivery::Adjacent)?;
    (run.steps(12_000) && check_owner(run, &adjacent, MinistryId::ROOT)).then_some(())?;
    set_mode(run, Mode::On);
    interrupt(run)?;
    (until_migrated(run) && recover(run)).then_some(())?;
    let scattered = deliver(run, "scattered", Delivery::Scattered)?;
    let linked = deliver(run, "linked", Delivery::Linked)?;
    let later = deliver(run, "later", Delivery::Slow)?;
    let have_moved =
        |run: &Run| later[..64].iter().all(|file| run.map().ownership.owner(*file) == Some(TARGET));
    (run.until("the files have followed", 2 * RECOVERS, have_moved) && until_migrated(run))
        .then_some(())?;
    // The first borders on files that have moved.
    check_owner(run, &[&scattered[1..], &linked].concat(), MinistryId::ROOT).then_some(())?;
    let top = run.map().ministries[&TARGET].root;
    call(run, move |client| async move {
        for name in names("adjacent").chain(names("later")) {
            assert_eq!(client.get(&me(), top, name.as_bytes()).await?.1, name);
            client.unlink(&me(), top, name.as_bytes()).await?;
        }
        Ok(())
    })
}

/// A client does not reach the target. An operator cancels the first chore, and the second ends by itself.
fn gives_up(run: &mut Run) -> Option<()> {
    let (source, is_over) = (minister(run, MinistryId::ROOT), Signal::default());
    let ends = is_over.clone();
    let host = start_with(run, "bystander", Caching::None, |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        ends.wait().await;
        Ok(client)
    });
    run.steps(500);
    let cut = (0..node_count()).filter(|node| *node != source);
    cut.clone().for_each(|node| run.world.network.cut(host, node));
    let has_ended = |run: &Run| run.routing().migrations.is_empty();
    for prefix in ["cancelled", "overdue"] {
        deliver(run, prefix, Delivery::Adjacent)?;
        run.until("a chore begins", 2 * RECOVERS, |run| !has_ended(run)).then_some(())?;
        if prefix == "cancelled" {
            operate(
                run,
                |operator| async move { assert!(operator.cancel_migration(TARGET).await) },
            );
        }
        run.until("the chore ends", 2 * RECOVERS, has_ended).then_some(())?;
    }
    cut.for_each(|node| run.world.network.heal(host, node));
    is_over.set();
    until_working(run, 0).then_some(())
}

fn names(prefix: &str) -> impl Iterator<Item = String> {
    (0..FILES).map(move |number| format!("{prefix}-{number}"))
}

fn set_mode(run: &mut Run, mode: Mode) {
    operate(run, move |operator| async move {
        assert!(operator.set_balance(&BalanceOrder::SetMode(mode)).await);
    });
}

/// Makes files in the root, and gives them names in the target.
fn deliver(run: &mut Run, prefix: &'static str, how: Delivery) -> Option<Vec<InodeId>> {
    let (top, (sender, renamed)) = (run.map().ministries[&TARGET].root, std::sync::mpsc::channel());
    let others = run.shared.working();
    start_with(run, prefix, Caching::Full, move |client| async move {
        for name in names(prefix) {
            let from = (InodeId::ROOT, name.as_bytes());
            let file = client.put(&me(), from.0, from.1, 0o644, name.clone().into()).await?;
            match how {
                Delivery::Linked => drop(client.link(&me(), file.inode, top, from.1).await?),
                _ => client.rename(&me(), from, (top, from.1), RenameMode::Replace).await?,
            }
            if how == Delivery::Scattered {
                client.put(&me(), from.0, from.1, 0o644, name.clone().into()).await?;
            }
            if how == Delivery::Slow {
                sleep(Duration::from_millis(200)).await;
            }
            sender.send(file.inode).expect("the scenario runs");
        }
        Ok(client)
    });
    run.until("the delivery ends", 2 * RECOVERS, |run| run.shared.working() == others)
        .then(|| renamed.try_iter().collect())
}
