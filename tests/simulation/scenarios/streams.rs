//! A client writes a stream whose flushes overlap: over a fast link, and then through a failover beside a reader.

use bytes::Bytes;
use ministry_client::{Caching, OpenFlags};
use ministry_types::{InodeId, MinistryId};

use super::prefetch::check;
use super::programs::{RECOVERS, Signal, kill, recover, start_with, until_working};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

const PIECE: u64 = 1 << 20;
/// Pieces before the measurement, up to its end, and in all.
const PIECES: [u64; 3] = [4, 44, 68];
/// As many bytes are under way as with 1 ms, and 25 Gbit/s for the two copies that a master sends.
const ROUND_TRIP: u64 = 10;
const BYTES_PER_MILLISECOND: u64 = 156_250;
/// One flush at a time reaches about 30, and overlapping ones 55 to 70, depending on the delays.
const PERCENT_MIN: u64 = 45;

fn piece(number: u64) -> Bytes {
    vec![number as u8 + 1; PIECE as usize].into()
}

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    // The network adds four milliseconds on average, and rarely tens.
    run.world.network.set_round_trip(ROUND_TRIP - 4);
    run.world.network.set_client_round_trip(ROUND_TRIP - 4);
    for node in 0..node_count() {
        run.world.network.limit_rate(node, BYTES_PER_MILLISECOND);
    }
    let is_measured = Signal::default();
    let (tells, hears) = (is_measured.clone(), is_measured.clone());
    start_with(run, "writer", Caching::Full, |client| async move {
        let (_, file) = client
            .create_and_open(&me(), InodeId::ROOT, b"stream", 0o644, OpenFlags::READ_WRITE, true)
            .await?;
        let mut began = 0;
        for number in 0..PIECES[2] {
            if PIECES.contains(&number) {
                client.flush(&file).await?;
                let time = trace::tick() - std::mem::replace(&mut began, trace::tick());
                if number == PIECES[1] {
                    let possible = time * BYTES_PER_MILLISECOND;
                    check(
                        "percent of the link's rate",
                        100 * (number - PIECES[0]) * PIECE / possible,
                        PERCENT_MIN..=100,
                    );
                    tells.set();
                }
            }
            client.write(&file, number * PIECE, piece(number)).await?;
        }
        client.fsync(&file, false).await?;
        let (of, all) = (client.getattr(&me(), file.inode()).await?, PIECES[2] * PIECE);
        assert_eq!((of.size, of.allocated_bytes), (all, all));
        Ok(client)
    });
    start_with(run, "reader", Caching::Read, |client| async move {
        hears.wait().await;
        tokio::time::sleep(std::time::Duration::from_millis(8 * ROUND_TRIP)).await;
        let inode = client.lookup(&me(), InodeId::ROOT, b"stream").await?.inode;
        let (file, mut number) = (client.open(&me(), inode, OpenFlags::READ).await?, PIECES[1] - 4);
        while number < PIECES[2] {
            match client.read(&file, number * PIECE, PIECE as usize).await? {
                read if read.is_empty() => {
                    tokio::time::sleep(std::time::Duration::from_millis(50)).await
                }
                read if read == piece(number) => number += 1,
                _ => panic!("piece {number} is wrong"),
            }
        }
        client.unlink(&me(), InodeId::ROOT, b"stream").await?;
        Ok(client)
    });
    let delay = run.draw(ROUND_TRIP..12 * ROUND_TRIP);
    run.until("the stream is measured", RECOVERS, |_| is_measured.is_set())
        && run.steps(delay)
        && kill(run, Some(MinistryId::ROOT))
        && until_working(run, 0)
        && recover(run)
}
