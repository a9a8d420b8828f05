//! Notices that the path of a watched name leads into another directory. The feed follows the old one, and would stay silent.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use ministry_admin::argument::{Argument, Last};
use ministry_admin::connection::{self, Connection};
use ministry_admin::{Failure, Kind};
use ministry_client::Caching;
use ministry_types::InodeId;
use ministry_types::text::PathText;
use tokio::time::timeout;

use crate::cli::Global;
use crate::cli::feed::FeedArgs;

/// Events wait meanwhile. A look that takes longer proves nothing.
const PATIENCE: Duration = Duration::from_secs(3);

/// The directory in which a name is watched.
pub struct Anchor<'a> {
    pub global: &'a Global,
    pub args: &'a FeedArgs,
    pub directory: InodeId,
}

impl Anchor<'_> {
    /// Fails if the path is known to lead elsewhere.
    pub async fn check(&self) -> Result<(), Failure> {
        if timeout(PATIENCE, self.is_replaced()).await != Ok(Some(true)) {
            return Ok(());
        }
        let why = "its directory was replaced: watch anew, then read it again";
        Err(Failure::text(Kind::Failed, format!("{}: {why}", self.args.path.text())))
    }

    async fn is_replaced(&self) -> Option<bool> {
        let FeedArgs { path, fs_path, identity, .. } = self.args;
        let argument = Argument::new(path, *fs_path, Last::Link, PATIENCE).await.ok()?;
        let connection =
            connection::connect_with(&self.global.options(), identity.folder(), Caching::None)
                .await
                .ok()?;
        let Connection { client, caller, .. } = &connection;
        let found = async {
            let inside = argument.resolve(client, caller).await.ok()?;
            Some(client.resolve(caller, inside.parent()?.as_os_str().as_bytes()).await)
        };
        let found = found.await;
        let _has_only_read = client.shutdown().await;
        // A path that leads nowhere proves nothing either: its mount may be away.
        Some(found?.ok()?.inode != self.directory)
    }
}
