//! A local folder of the ordinary user, for archives and the Rust toolchain.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Result;
use ministry_tests::{Program, sandbox};
use tempfile::TempDir;

/// The subfolder with the toolchain, whose own path may be closed to that user.
pub const TOOLCHAIN: &str = "toolchain";

pub struct Inputs(TempDir);

impl Inputs {
    pub fn new() -> Result<Inputs> {
        let inputs = Inputs(sandbox::folder());
        let mount = r#"mkdir "$to"; mount --bind -o ro "$(rustc --print sysroot)" "$to""#;
        Program::script(mount).env("to", inputs.path().join(TOOLCHAIN)).ok();
        fs::set_permissions(inputs.path(), Permissions::from_mode(0o1777))?;
        Ok(inputs)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Inputs {
    fn drop(&mut self) {
        sandbox::detach(&self.path().join(TOOLCHAIN));
    }
}
