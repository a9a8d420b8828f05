//! Finds the snapshots around a path, for the commands that need only a client.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use ministry_client::{
    AccessRules, AccessTimes, Attributes, Caching, Caller, Client, FsError, Snapshot,
};
use ministry_types::text::{PathText, printable};

use super::restored_volumes;
use crate::argument::{Argument, Last, explain};
use crate::connection::{connect_with, mounting_user};
use crate::{Access, Failure, Options, volumes};

/// The size of the client's caches. Everything is used only once.
const CACHE_BYTES: usize = 16 << 20;

/// A client, with a path and the snapshots around it.
pub struct Reader<'a> {
    /// Those with which it has connected.
    pub options: &'a Options,
    is_operator: bool,
    is_inside: bool,
    /// It sets no access times.
    pub client: Client,
    /// In whose name it acts.
    pub caller: Caller,
    /// From the root of the client.
    pub path: PathBuf,
    /// Each with the path below its top.
    pub around: Vec<(Snapshot, PathBuf)>,
}

impl<'a> Reader<'a> {
    /// Connects for some work, as a client or else as the operator. `is_inside`: paths begin at the root of the file system.
    pub async fn with<T>(
        options: &'a Options,
        identity: Option<&Path>,
        (given, is_inside): (&Path, bool),
        work: impl AsyncFnOnce(&Reader<'a>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let connection = connect_with(options, identity, Caching::Full).await?;
        let client = connection.client.clone();
        client.set_cache_size(CACHE_BYTES);
        client.set_access_rules(AccessRules {
            files: AccessTimes::Never,
            directories: AccessTimes::Never,
        });
        let caller = if identity.is_some() { mounting_user() } else { Caller::root() };
        let mut reader = Reader {
            options,
            is_operator: identity.is_none(),
            is_inside,
            client,
            caller,
            path: PathBuf::new(),
            around: Vec::new(),
        };
        let result = match Box::pin(reader.find_all(given)).await {
            Ok(()) => Box::pin(work(&reader)).await,
            Err(failure) => Err(failure),
        };
        // A restore has synced, and reported the result.
        let _has_no_changes = connection.client.shutdown().await;
        result
    }

    /// Returns whether it has the operator's credentials.
    pub fn is_operator(&self) -> bool {
        self.is_operator
    }

    /// Returns the path from the root that an argument means.
    pub async fn resolve(&self, given: &Path) -> Result<PathBuf, Failure> {
        let argument =
            Argument::new(given, self.is_inside, Last::Link, self.options.timeout()).await?;
        argument.resolve(&self.client, &self.caller).await
    }

    async fn find_all(&mut self, given: &Path) -> Result<(), Failure> {
        self.path = self.resolve(given).await?;
        if self.is_operator() {
            self.find_removed().await?;
        }
        let live = self
            .client
            .snapshots_around(&self.caller, self.path.as_os_str().as_bytes())
            .await
            .map_err(self.failed())?;
        self.around
            .extend(live.into_iter().map(|(row, below)| (row, OsString::from_vec(below).into())));
        Ok(())
    }

    /// Adds the snapshots of removed volumes, by the paths at which these were created.
    async fn find_removed(&mut self) -> Result<(), Failure> {
        let access = &mut Access::open(self.options)?;
        let table = super::table(access).await?;
        for volume in volumes::volumes(access).await?.iter().filter(|of| table.has_any(of.id)) {
            if let Ok(below) = self.path.strip_prefix(&volume.path)
                && restored_volumes::live_path(&self.client, volume.id)
                    .await
                    .map_err(self.failed())?
                    .is_none()
            {
                self.around.extend(table.of(volume.id).map(|row| (row.clone(), below.to_owned())));
            }
        }
        Ok(())
    }

    /// Returns the name of a snapshot, with its number if another one around the path has that name too.
    pub fn label(&self, row: &Snapshot) -> String {
        match self.around.iter().any(|(other, _)| other.name == row.name && other.id != row.id) {
            true => format!("{}/{}", row.name, row.id),
            false => row.name.clone(),
        }
    }

    /// Returns a snapshot, and the path below its top.
    pub fn named(&self, name: &str) -> Result<&(Snapshot, PathBuf), Failure> {
        let fits = |row: &Snapshot| row.name == name || format!("{}/{}", row.name, row.id) == name;
        let all = Vec::from_iter(self.around.iter().filter(|(row, _)| fits(row)));
        if all.len() > 1 {
            let choices = all
                .iter()
                .map(|(row, below)| format!("'{}' of {}", self.label(row), self.top(below).text()));
            return Err(anyhow!(
                "several snapshots have this name: give {}",
                Vec::from_iter(choices).join(", or ")
            )
            .into());
        }
        let Some(found) = all.first() else {
            return Err(anyhow!(
                "no volume around {} has a snapshot '{}': see 'ministryctl snapshot history'",
                self.path.text(),
                printable(name)
            )
            .into());
        };
        if found.0.is_doubtful {
            self.options.note("note: the cluster was revived after this snapshot, so it can show data of another time");
        }
        Ok(found)
    }

    /// Returns the path of a snapshot's top.
    pub fn top(&self, below: &Path) -> &Path {
        self.path.ancestors().nth(below.iter().count()).unwrap_or(&self.path)
    }

    /// Returns what is at a path now.
    pub async fn live(&self, path: &Path) -> Result<Option<Attributes>, Failure> {
        self.present(self.client.resolve(&self.caller, path.as_os_str().as_bytes()).await)
    }

    /// Returns what a snapshot has at the path.
    pub async fn then(
        &self,
        (row, below): &(Snapshot, PathBuf),
    ) -> Result<Option<Attributes>, Failure> {
        self.present(
            self.client
                .view_of(row.clone())
                .resolve(&self.caller, below.as_os_str().as_bytes())
                .await,
        )
    }

    fn present(&self, found: Result<Attributes, FsError>) -> Result<Option<Attributes>, Failure> {
        match found {
            Err(FsError::NotFound | FsError::NotDirectory) => Ok(None),
            found => found.map(Some).map_err(self.failed()),
        }
    }

    /// Returns a function that explains an error at its path.
    pub fn failed(&self) -> impl Fn(FsError) -> Failure {
        |error| match error {
            FsError::Stale => {
                anyhow!("a snapshot of {} was deleted meanwhile", self.path.text()).into()
            }
            error => explain(self.path.as_os_str().as_bytes(), error),
        }
    }
}
