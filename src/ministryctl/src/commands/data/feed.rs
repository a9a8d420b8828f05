//! `watch`: follows the change feed. The cursor is stored only behind delivered events.

mod anchor;
mod cursor_file;
mod delivery;

use std::io::{IsTerminal, stderr};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use ministry_admin::argument::{self, Argument, Last};
use ministry_admin::connection::{self, Connection};
use ministry_admin::watches::lies_in;
use ministry_admin::{Failure, Kind, target, volumes};
use ministry_client::{Cursor, Watch, WatchError, WatchEvent, WatchOptions};
use ministry_report::schema::FeedOffOut;
use ministry_types::text::{PathText, printable};
use ministry_types::volumes::{Volume, VolumeSetting};
use ministry_types::{FileKind, FsError, InodeId};
use tokio::time::{Instant, timeout};

use self::anchor::Anchor;
use self::delivery::Delivery;
use crate::cli::Global;
use crate::cli::feed::FeedArgs;
use crate::commands::print;

/// Interval at which the cursor is stored without events, so that the changes of others do not make it too old.
const IDLE_STORE: Duration = Duration::from_secs(10);

/// `watch`.
pub async fn run(global: &Global, args: &FeedArgs) -> Result<(), Failure> {
    if args.off {
        return switch_off(global, args).await;
    }
    let argument = Argument::new(&args.path, args.fs_path, Last::Link, global.timeout()).await?;
    check_program(args)?;
    let stored = args.cursor.as_deref().map(cursor_file::load).transpose()?.flatten();
    let connection = connection::connect(&global.options(), args.identity.folder()).await?;
    let begun = timeout(global.timeout(), async {
        let inside = argument.resolve(&connection.client, &connection.caller).await?;
        if let Some(file) = &args.cursor
            && lies_in(&global.options(), &connection, file, &inside).await
        {
            let text =
                "--cursor: give a file outside the watched path, or each event causes another";
            return Err(Failure::text(Kind::Usage, text));
        }
        begin(&connection, args, &inside, stored.as_ref())
            .await
            .map_err(|error| explain(args, &error))
    });
    let begun = begun.await.unwrap_or_else(|_| Err(explain(args, &FsError::TimedOut.into())));
    // A watch needs no session, so nobody waits for this program when it is killed.
    let _has_only_read = connection.client.shutdown().await;
    let (watch, parent) = begun?;
    let mut directory = std::path::absolute(argument::from_root(&args.path).unwrap_or(&args.path))?;
    if parent.is_some() {
        directory.pop();
    }
    let delivery = Delivery {
        directory,
        program: args.exec.as_deref(),
        json: global.json,
        shows_authors: args.who,
    };
    let anchor = parent.map(|directory| Anchor { global, args, directory });
    Follower { args, watch, anchor, stored }.follow(&delivery).await
}

fn check_program(args: &FeedArgs) -> Result<(), Failure> {
    if let Some(program) = args.exec.as_deref().filter(|program| !delivery::is_program(program)) {
        let text = format!(
            "--exec: '{}' is no program: give one executable file, without arguments",
            program.text()
        );
        return Err(Failure::text(Kind::Usage, text));
    }
    Ok(())
}

/// Also returns the parent if it watches the last name of the path, and not a directory.
async fn begin(
    connection: &Connection,
    args: &FeedArgs,
    path: &Path,
    cursor: Option<&Cursor>,
) -> Result<(Watch, Option<InodeId>), WatchError> {
    let Connection { client, caller, .. } = connection;
    let resumed = |options: WatchOptions| match cursor {
        Some(cursor) => options.after(cursor.clone()),
        None => options,
    };
    let found = client.resolve(caller, path.as_os_str().as_bytes()).await;
    match &found {
        Ok(found) if found.kind == FileKind::Directory => {
            let options = if args.shallow { WatchOptions::entries() } else { WatchOptions::tree() };
            match client.watch(caller, found.inode, resumed(options)).await {
                // It may have been no directory when the cursor was taken.
                Err(WatchError::ForeignCursor) => {}
                begun => return Ok((begun?, None)),
            }
        }
        Ok(_) | Err(FsError::NotFound) => {}
        Err(error) => return Err((*error).into()),
    }
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(WatchError::ForeignCursor)?;
    let parent = client.resolve(caller, parent.as_os_str().as_bytes()).await?.inode;
    let watch = client.watch(caller, parent, resumed(WatchOptions::name(name.as_bytes()))).await?;
    if found.is_err() && cursor.is_none() && args.count.is_none() && stderr().is_terminal() {
        eprintln!("{} does not exist: waiting for that name", printable(&args.path.text()));
    }
    Ok((watch, Some(parent)))
}

fn explain(args: &FeedArgs, error: &WatchError) -> Failure {
    let advice = match (error, args.cursor.as_ref().map(PathText::text)) {
        (WatchError::Fs(error), _) => {
            return argument::explain(args.path.as_os_str().as_bytes(), *error);
        }
        (WatchError::Gap(_), Some(file)) => {
            format!(": remove {file}, watch anew, then read the files again")
        }
        (WatchError::Gap(_), None) => ": watch anew, then read the files again".to_owned(),
        (WatchError::ForeignCursor, Some(file)) => {
            format!(", or its directory was removed: give another file than {file}")
        }
        _ => String::new(),
    };
    Failure::text(Kind::Failed, format!("{}: {error}{advice}", args.path.text()))
}

struct Follower<'a> {
    args: &'a FeedArgs,
    watch: Watch,
    anchor: Option<Anchor<'a>>,
    /// What the cursor's file has.
    stored: Option<Cursor>,
}

impl Follower<'_> {
    async fn follow(&mut self, delivery: &Delivery<'_>) -> Result<(), Failure> {
        self.store()?;
        for _ in 0..self.args.count.unwrap_or(u64::MAX) {
            let Some(event) = self.next().await? else { break };
            if delivery.deliver(&event).await?.is_break() {
                return Ok(());
            }
            if delivery.program.is_some() {
                self.store()?;
            }
        }
        self.store()
    }

    /// `None`: the time of `--wait` has passed.
    async fn next(&mut self) -> Result<Option<WatchEvent>, Failure> {
        if let Some(event) = self.watch.try_next() {
            return Ok(Some(event));
        }
        let (began, wait) = (Instant::now(), self.args.wait.unwrap_or(Duration::MAX));
        while let Some(left) = wait.checked_sub(began.elapsed()) {
            self.store()?;
            if let Ok(event) = timeout(left.min(IDLE_STORE), self.watch.next()).await {
                return event.map(Some).map_err(|error| explain(self.args, &error));
            }
            // A short `--wait` must end in time. Its cursor tells the next watch.
            if let Some(anchor) = self.anchor.as_ref().filter(|_| left > IDLE_STORE) {
                Box::pin(anchor.check()).await?;
            }
        }
        Ok(None)
    }

    fn store(&mut self) -> Result<(), Failure> {
        let cursor = self.watch.cursor();
        if let Some(file) = &self.args.cursor
            && self.stored.as_ref() != Some(&cursor)
        {
            cursor_file::store(file, &cursor)?;
            self.stored = Some(cursor);
        }
        Ok(())
    }
}

async fn switch_off(global: &Global, args: &FeedArgs) -> Result<(), Failure> {
    let mut access = global.access()?;
    let directory = target::directory(&access, &args.path, args.fs_path).await?;
    let id = volumes::volume_of(&mut access, directory.inode).await?;
    volumes::set_volume(&mut access, id, VolumeSetting::Feed(false)).await?;
    let volumes = volumes::volumes(&mut access).await?;
    let paths = volumes::current_paths(&access, &volumes).await;
    let path = |of: &Volume| paths.get(&of.id).unwrap_or(&of.path).clone();
    let out = FeedOffOut {
        volume: volumes.get(id).map(path).unwrap_or_default(),
        recorded_by: volumes.chain(id).skip(1).find(|of| of.settings.has_feed()).map(path),
    };
    print(global, &out, |out| {
        let outer = out.recorded_by.as_deref().map(printable);
        let outer = outer.map(|path| format!("; that of volume {path} still records its changes"));
        format!(
            "the change feed of volume {} is off{}\n",
            printable(&out.volume),
            outer.unwrap_or_default()
        )
    })
}
