//! Asks a mount which process serves it.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::Program;
use crate::cluster::binaries;

/// The changing worker of one mount.
#[derive(Debug)]
pub(crate) struct Worker {
    mount: PathBuf,
    /// The last answer. A worker can outlive its mount point, which then cannot be asked.
    known: Mutex<Option<u32>>,
}

impl Worker {
    pub fn of(mount: &Path) -> Worker {
        Worker { mount: mount.to_owned(), known: Mutex::new(None) }
    }

    /// `group`: the process group of the mount. `None`: no worker serves.
    pub fn id(&self, group: u32) -> Option<u32> {
        // Tests send signals to the result, and both process ids and device numbers are reused.
        let is_ours = |id: &u32| group_of_living(*id) == Some(group);
        let mut known = self.known.lock();
        *known = known.filter(is_ours).or_else(|| self.ask().filter(is_ours));
        *known
    }

    fn ask(&self) -> Option<u32> {
        let ctl = Program::new(binaries().join("ministryctl"));
        ctl.args(["mount", "--worker"]).arg(&self.mount).run().out.trim().parse().ok()
    }
}

fn group_of_living(process: u32) -> Option<u32> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| *state != "Z")?;
    fields.nth(1)?.parse().ok()
}
