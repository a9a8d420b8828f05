//! The workers' side of a restart and of an upgrade.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsFd;

use ministry_fuse::{Carried, Mount, Standby};
use rustix::fs::MemfdFlags;
use tokio::task::block_in_place;

use crate::channel::{self, Channel, Message};
use crate::spools::Spools;

/// Serves when the holder says that the previous worker has ended.
pub async fn take_over(
    holder: &Channel,
    standby: Standby,
    spools: &mut Spools,
) -> io::Result<Mount> {
    holder.send_connection(standby.connection());
    let (first, mut carried) = (holder.receive().await?, None);
    if first.0 != Message::Serve {
        let ([mut file], mut state) =
            (channel::expect(&Message::State, first)?.map(File::from), Vec::new());
        file.read_to_end(&mut state)?;
        carried = Some(Carried::decode(&state)?);
        holder.send(&Message::Accepted, &[]);
        let [] = channel::expect(&Message::Serve, holder.receive().await?)?;
    }
    let cause = if carried.is_some() { "upgrade" } else { "crash" };
    metrics::counter!("ministry_fuse_restarts_total", "cause" => cause).increment(1);
    let spool = block_in_place(|| spools.own(standby.instance()));
    standby.take_over(carried, spool).await
}

/// Waits until the holder asks for the state. Cancel safe.
pub async fn asked_to_park(holder: &Channel) -> io::Result<()> {
    while holder.receive().await?.0 != Message::Park {}
    Ok(())
}

/// Offers the state to the next worker. Returns only if that does not take it: otherwise the holder kills this process.
pub async fn hand_over(holder: &Channel, mount: &Mount) {
    let offer = async {
        let parked = mount.park().await?;
        let mut file =
            File::from(rustix::fs::memfd_create("ministry-upgrade", MemfdFlags::CLOEXEC)?);
        file.write_all(&parked.state().await?).and_then(|()| file.rewind())?;
        holder.send(&Message::State, &[file.as_fd()]);
        holder.receive().await
    };
    if let Err(error) = offer.await {
        holder.send(&Message::Refused(error.to_string()), &[]);
    }
}
