//! `du`: the recursive totals of a directory.

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use ministry_client::{Client, Totals};
use ministry_report::schema::TotalsOut;
use ministry_report::text::{bytes, time};
use ministry_telemetry::progress::Progress;
use ministry_types::text::PathText;
use ministry_types::{Caller, FileKind, FsError, InodeId};
use tokio::time::timeout;

use super::connection::connect;
use super::{place, print, target};
use crate::cli::Global;
use crate::cli::usage::DuArgs;
use crate::failure::Failure;
use crate::table::{self, Table};

/// `du`.
pub async fn run(global: &Global, args: &DuArgs) -> Result<(), Failure> {
    let path =
        args.path.as_ref().map_or(Ok("/".into()), |path| target::path(path, args.fs_path))?;
    let (connection, name) = (connect(global, &args.identity).await?, path.as_os_str().as_bytes());
    let client = &connection.client;
    let counted = timeout(global.timeout.unwrap_or(Duration::MAX), async {
        let progress = Progress::begin("counting");
        let inode = client.resolve(&Caller::root(), name).await?.inode;
        count(client, &path, inode, args.depth, &progress).await
    });
    let counted = counted.await.unwrap_or(Err(FsError::TimedOut));
    client.shutdown().await;
    print(global, &counted.map_err(|error| place::explain(name, error))?, |out| {
        let mut rows = table::table(&["SIZE", "FILES", "DIRECTORIES", "CHANGED", "PATH"]);
        add_rows(&mut rows, out);
        table::text(&rows)
    })
}

async fn count(
    client: &Client,
    path: &Path,
    inode: InodeId,
    depth: u8,
    progress: &Progress,
) -> Result<TotalsOut, FsError> {
    let root = Caller::root();
    let show = |so_far: Totals| {
        progress.set(0, 0, format!("counted {} files, {}", so_far.files, bytes(so_far.bytes)));
    };
    let Totals { bytes, files, directories, ctime, .. } =
        client.totals_with_progress(&root, inode, &show).await?;
    let (mut children, mut next) = (Vec::new(), (depth > 0 && directories > 0).then_some(0));
    while let Some(after) = next {
        let listing = client.list(&root, inode, after, usize::MAX, false).await?;
        next = listing.entries.last().filter(|_| !listing.end).map(|last| last.cookie);
        for entry in listing.entries.iter().filter(|entry| entry.kind == FileKind::Directory) {
            let path = path.join(OsStr::from_bytes(&entry.name));
            match Box::pin(count(client, &path, entry.inode, depth - 1, progress)).await {
                // Removed meanwhile, or closed to this certificate.
                Err(FsError::NotFound | FsError::Stale | FsError::PermissionDenied) => {}
                child => children.push(child?),
            }
        }
    }
    children.sort_by_cached_key(|child| (Reverse(child.bytes), child.path.clone()));
    Ok(TotalsOut { path: path.text(), bytes, files, directories, changed: time(ctime), children })
}

fn add_rows(rows: &mut Table, of: &TotalsOut) {
    let (files, directories) = (of.files.to_string(), of.directories.to_string());
    rows.add_row([&bytes(of.bytes), &files, &directories, &of.changed, &of.path]);
    of.children.iter().for_each(|child| add_rows(rows, child));
}
