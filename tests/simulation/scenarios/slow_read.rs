//! The network keeps a read back on its way to storage. Meanwhile one client truncates the file, and then another one
//! writes to it. If the read sees that write, the next read must see it too.

use bytes::Bytes;
use ministry_client::OpenFlags;
use ministry_types::InodeId;
use ministry_types::operations::SetAttributes;
use tokio::sync::watch;

use super::programs::{ApartFile, create_apart, start, until_working};
use crate::clients::me;
use crate::network::HostId;
use crate::run::Run;
use crate::trace;

/// Size of the file at first, and of each write.
const BYTES: usize = 8_192;
/// The content before the truncation, and of the write after it.
const FIRST: u8 = 1;
const WRITTEN: u8 = 2;
/// Time in which a client connects and opens a file, in milliseconds.
const OPENS: u64 = 400;
/// Time in which a call gets as far as the network permits, in milliseconds.
const ARRIVES: u64 = 15;
/// Number of attempts. The minister's background work can cut the file at storage in time, by chance.
const ROUNDS: usize = 4;

/// The newest call that may begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Open,
    Read,
    Truncate,
    Write,
}

type Phases = watch::Sender<Phase>;

pub fn play(run: &mut Run) -> bool {
    run.come_up() && (0..ROUNDS).all(|_| round(run, true) && round(run, false))
}

/// `has_right`: the writer has its right to write from before the truncation.
fn round(run: &mut Run, has_right: bool) -> bool {
    let Some(ApartFile { inode, master, minister }) = create_apart(run, filled(FIRST)) else {
        return false;
    };
    let phases = Phases::new(Phase::Open);
    let reader = start_reader(run, inode, phases.clone());
    let writer = start_writer(run, inode, phases.clone(), has_right);
    start_truncation(run, inode, phases.clone());
    let mut is_well = run.steps(OPENS);

    run.world.network.cut(reader, master);
    run.world.network.cut(writer, master);
    phases.send_replace(Phase::Read);
    is_well &= run.steps(ARRIVES);
    phases.send_replace(Phase::Truncate);
    is_well &= run.until("the truncation", OPENS, |_| *phases.borrow() == Phase::Write);
    is_well &= run.steps(ARRIVES);

    // Storage gets the write, and the minister does not get its report.
    run.world.network.cut(writer, minister);
    run.world.network.heal(writer, master);
    is_well &= run.steps(2 * ARRIVES);
    run.world.network.heal(reader, master);
    is_well &= until_working(run, 1);
    run.world.network.heal(writer, minister);
    is_well && until_working(run, 0)
}

fn start_reader(run: &mut Run, inode: InodeId, phases: Phases) -> HostId {
    start(run, "reader", move |client| async move {
        let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        // Connects to storage.
        client.read(&file, 0, BYTES).await?;
        until(&phases, Phase::Read).await;
        let slow = client.read(&file, 0, BYTES).await?;
        if slow == filled(WRITTEN) && client.read(&file, 0, BYTES).await? != slow {
            trace::breach(format_args!("a write was visible and has vanished"));
        }
        Ok(client)
    })
}

fn start_writer(run: &mut Run, inode: InodeId, phases: Phases, has_right: bool) -> HostId {
    start(run, "writer", move |client| async move {
        let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        client.read(&file, 0, BYTES).await?;
        if has_right {
            client.write(&file, 0, filled(FIRST)).await?;
        }
        until(&phases, Phase::Write).await;
        client.write(&file, 0, filled(WRITTEN)).await?;
        if client.read(&file, 0, BYTES).await? != filled(WRITTEN) {
            trace::breach(format_args!("the write after the truncation is lost"));
        }
        Ok(client)
    })
}

fn start_truncation(run: &mut Run, inode: InodeId, phases: Phases) {
    start(run, "truncation", move |client| async move {
        let _file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        until(&phases, Phase::Truncate).await;
        let set = SetAttributes { size: Some(0), ..SetAttributes::default() };
        client.setattr(&me(), inode, set).await?;
        phases.send_replace(Phase::Write);
        Ok(client)
    });
}

async fn until(phases: &Phases, phase: Phase) {
    phases.subscribe().wait_for(|now| *now >= phase).await.expect("this is the sender");
}

fn filled(content: u8) -> Bytes {
    Bytes::from(vec![content; BYTES])
}
