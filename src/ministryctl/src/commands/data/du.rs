//! `du`: the recursive totals of a directory.

use std::cmp::Reverse;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use ministry_admin::Failure;
use ministry_admin::argument::{Argument, Last, explain};
use ministry_admin::connection::{Connection, connect};
use ministry_client::Totals;
use ministry_report::schema::TotalsOut;
use ministry_report::text::{bytes, time};
use ministry_telemetry::progress::Progress;
use ministry_types::text::PathText;
use ministry_types::{FileKind, FsError, InodeId};
use tokio::time::timeout;

use crate::cli::Global;
use crate::cli::usage::DuArgs;
use crate::commands::print;
use crate::table::{self, Table};

/// `du`.
pub async fn run(global: &Global, args: &DuArgs) -> Result<(), Failure> {
    let (given, is_inside) =
        args.path.as_deref().map_or((Path::new("/"), true), |path| (path, args.fs_path));
    let argument = Argument::new(given, is_inside, Last::Target, global.timeout()).await?;
    let connection = connect(&global.options(), args.identity.folder()).await?;
    let (client, caller) = (&connection.client, &connection.caller);
    let counted = timeout(global.timeout.unwrap_or(Duration::MAX), async {
        let progress = Progress::begin("counting");
        let path = argument.resolve(client, caller).await?;
        let name = path.as_os_str().as_bytes();
        let inode = client.resolve(caller, name).await.map_err(|error| explain(name, error))?.inode;
        count(&connection, &path, inode, args.depth, &progress)
            .await
            .map_err(|error| explain(name, error))
    });
    let counted = counted
        .await
        .unwrap_or_else(|_| Err(explain(given.as_os_str().as_bytes(), FsError::TimedOut)));
    let _has_only_read = client.shutdown().await;
    print(global, &counted?, |out| {
        let mut rows = table::table(&["SIZE", "FILES", "DIRECTORIES", "CHANGED", "PATH"]);
        add_rows(&mut rows, out);
        table::text(&rows)
    })
}

async fn count(
    connection: &Connection,
    path: &Path,
    inode: InodeId,
    depth: u8,
    progress: &Progress,
) -> Result<TotalsOut, FsError> {
    let Connection { client, caller, .. } = connection;
    let show = |so_far: Totals| {
        progress.set(0, 0, format!("counted {} files, {}", so_far.files, bytes(so_far.bytes)));
    };
    let Totals { bytes, files, directories, ctime, .. } =
        client.totals_with_progress(caller, inode, &show).await?;
    let (mut children, mut next) = (Vec::new(), (depth > 0 && directories > 0).then_some(0));
    while let Some(after) = next {
        let listing = client.list(caller, inode, after, usize::MAX, false).await?;
        next = listing.entries.last().filter(|_| !listing.end).map(|last| last.cookie);
        for entry in listing.entries.iter().filter(|entry| entry.kind == FileKind::Directory) {
            let path = path.join(OsStr::from_bytes(&entry.name));
            match Box::pin(count(connection, &path, entry.inode, depth - 1, progress)).await {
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
