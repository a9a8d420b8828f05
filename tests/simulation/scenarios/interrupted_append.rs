//! A client has the turn to append, and the network keeps its data back. The minister fails, and another client writes to the
//! end of the file. The append must not overwrite that.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Client, FileHandle, OpenFlags};
use ministry_types::FsError;
use tokio::time::sleep;

use super::programs::{ApartFile, create_apart, start, until_working};
use crate::clients::me;
use crate::run::Run;
use crate::trace;

/// Size of the file at first, and of each write.
const BYTES: usize = 8_192;
/// The content before, of the append, and of the other write.
const FIRST: u8 = 1;
const APPENDED: u8 = 2;
const WRITTEN: u8 = 3;
/// Time in which a client connects and opens a file, in milliseconds.
const OPENS: u64 = 500;

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    let Some(ApartFile { inode, master, minister }) = create_apart(run, filled(FIRST)) else {
        return false;
    };
    let appender = start(run, "appender", move |client| async move {
        let file =
            client.open(&me(), inode, OpenFlags { append: true, ..OpenFlags::READ_WRITE }).await?;
        sleep(Duration::from_millis(OPENS)).await;
        client.write(&file, 0, filled(APPENDED)).await?;
        check(&client, &file).await?;
        Ok(client)
    });
    let is_open = run.steps(OPENS);
    run.world.network.cut(appender, master);
    let has_turn = is_open && run.steps(OPENS / 2);
    run.world.crash_node(minister, true);
    start(run, "writer", move |client| async move {
        let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        client.write(&file, BYTES as u64, filled(WRITTEN)).await?;
        Ok(client)
    });
    let is_written = has_turn && until_working(run, 1);
    run.world.network.heal(appender, master);
    is_written && until_working(run, 0)
}

fn filled(content: u8) -> Bytes {
    Bytes::from(vec![content; BYTES])
}

async fn check(client: &Client, file: &FileHandle) -> Result<(), FsError> {
    let found = client.read(file, 0, 4 * BYTES).await?;
    if found != [FIRST, WRITTEN, APPENDED].map(filled).concat() {
        let parts: Vec<u8> = found.iter().step_by(BYTES).copied().collect();
        trace::breach(format_args!("the parts of the file are {parts:?}"));
    }
    Ok(())
}
