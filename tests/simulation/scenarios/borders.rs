//! A move between two of many ministries, and a client that has used them all.

use std::time::Duration;

use ministry_client::{Caching, NewObject, RenameMode};
use ministry_namespace::Namespace;
use ministry_types::{InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::governed;
use super::programs::{
    RECOVERS, Signal, begin_migration, call, check_owner, create_ministries, minister, operate,
    recover, start_with, until_migrated, until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::trace;

const FURTHER: usize = 5;

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    create_ministries(run, FURTHER);
    run.until("the ministries serve", RECOVERS, |run| {
        run.shared.working() == 0 && governed(run) > FURTHER
    }) && until_migrated(run)
        && collects(run).is_some()
        && idles(run)
        && recover(run)
}

/// A file of ministry 1 has its name in ministry 2, and moves to a third one, which a client does not reach at first.
fn collects(run: &mut Run) -> Option<()> {
    let (source, top) = (MinistryId::ROOT, run.map().ministries[&MinistryId(2)].root);
    let file = call(run, move |client| async move {
        let file = client.create(&me(), InodeId::ROOT, b"file", NewObject::file(0o644)).await?;
        client.rename(&me(), (InodeId::ROOT, b"file"), (top, b"file"), RenameMode::Replace).await?;
        Ok(file.inode)
    })?;
    let target =
        *run.map().ministries.keys().rfind(|id| minister(run, **id) != minister(run, source))?;
    let is_named = Signal::default();
    let (named, ends) = (is_named.clone(), is_named.clone());
    let host = start_with(run, "bystander", Caching::None, |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        ends.wait().await;
        Ok(client)
    });
    run.steps(500);
    // The president would appoint a member that the client reaches.
    let members = Vec::from_iter(
        run.map().ministries[&target].members.iter().filter_map(|id| run.world.number(*id)),
    );
    let cut = members.iter().filter(|node| **node != minister(run, source));
    cut.for_each(|node| run.world.network.cut(host, *node));
    begin_migration(run, MigrationGoal::Move { roots: vec![top], source: Some(source), target })?;
    operate(run, move |operator| async move {
        while !operator
            .health()
            .await
            .balance
            .waits
            .get(&source)
            .is_some_and(|it| it.starts_with("client "))
        {
            sleep(Duration::from_millis(200)).await;
        }
        named.set();
    });
    run.until("the client is named", RECOVERS, |_| is_named.is_set()).then_some(())?;
    members.iter().for_each(|node| run.world.network.heal(host, *node));
    (until_working(run, 0) && until_migrated(run) && check_owner(run, &[file], target))
        .then_some(())
}

/// An idle client keeps its sessions at only three of the six ministries.
fn idles(run: &mut Run) -> bool {
    let (roots, has_ended) =
        (Vec::from_iter(run.map().ministries.values().map(|it| it.root)), Signal::default());
    let ends = has_ended.clone();
    start_with(run, "idler", Caching::Full, |client| async move {
        for root in roots {
            client.getattr(&me(), root).await?;
        }
        ends.wait().await;
        Ok(client)
    });
    let counts = [8_000, 36_000].map(|pause| {
        run.steps(pause);
        let sessions = |id: &MinistryId| {
            let state = run.world.state(minister(run, *id)).expect("it runs");
            Namespace::new(id.0, *id).sessions(&**state).expect("it can be read").len()
        };
        run.map().ministries.keys().map(sessions).sum::<usize>()
    });
    if counts != [FURTHER + 1, 3] {
        trace::breach(format_args!("the idle client has had {counts:?} sessions"));
    }
    has_ended.set();
    until_working(run, 0)
}
