//! What a run has done, and what it must look at again.

use std::mem::take;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};
use crate::scope::Scope;
use crate::stash::report::Report;

#[derive(Default)]
pub struct Agenda {
    pub report: Report,
    /// The scope of the next pass.
    pub again: Scope,
    /// What has failed or is held. A follower tries it later.
    pub waiting: Scope,
    /// This pass has changed something.
    pub has_progress: bool,
    pub is_base_dropped: bool,
    /// Problems from before the round.
    pub unreported: Vec<(PathBuf, Error)>,
    pub temporaries: u64,
}

impl Agenda {
    pub fn begin_round(&mut self, scope: &mut Scope) -> Result<()> {
        scope.merge(take(&mut self.again));
        if self.report.held_removals > 0 {
            // They count together with new ones.
            scope.merge(take(&mut self.waiting));
        }
        self.report = take(&mut self.report).carried_into(scope);
        self.report.has_merged = take(&mut self.is_base_dropped);
        take(&mut self.unreported).into_iter().try_for_each(|(path, error)| self.fail(&path, error))
    }

    pub fn end_round(&mut self, restless: Scope) -> Report {
        for (path, _) in restless.into_paths().into_iter().filter(|(_, is_deep)| *is_deep) {
            self.put_off(&path, &Error::Changed(path.clone()));
        }
        self.report.clone()
    }

    /// A step has changed what there is to do at a path.
    pub fn revisit(&mut self, path: &Path) {
        self.has_progress = true;
        self.again.add(path, true);
    }

    /// Returns the report, to count a change.
    pub fn done(&mut self) -> &mut Report {
        self.has_progress = true;
        &mut self.report
    }

    /// Notes the problem of one path, which includes a full disk. Returns any other error.
    pub fn fail(&mut self, path: &Path, error: Error) -> Result<()> {
        match error {
            Error::Changed(_) => self.again.add(path, true),
            Error::Io(..) if !error.is_outage() => self.put_off(path, &error),
            _ => return Err(error),
        }
        Ok(())
    }

    fn put_off(&mut self, path: &Path, error: &Error) {
        self.report.failed.add(path, &error.to_string());
        self.waiting.add(path, true);
    }
}
