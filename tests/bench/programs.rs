//! Times the real programs of `programs.sh`.

use std::fs::File;
use std::time::Duration;

use anyhow::Result;
use ministry_tests::Program;

use crate::timing::once;
use crate::work::Work;

const PATIENCE: Duration = Duration::from_secs(600);

/// `function`: the start of the names of its three functions.
pub fn run(work: &Work<'_>, function: &str, line: &'static str) -> Result<()> {
    let local = tempfile::tempdir_in(work.inputs)?;
    let step = |step: &str| {
        let places = ["HOME", "LOCAL"].map(|name| format!("{name}={}", local.path().display()));
        // Root's environment names folders that this user cannot read.
        Program::new("env")
            .args(["-i", "PATH=/usr/bin:/bin", &format!("SCALE={}", work.sizes.program_scale)])
            .args(places)
            .args(["bash", "-euo", "pipefail", "-c"])
            .arg(format!("{}\n{function}_{step}", include_str!("programs.sh")))
            .dir(&work.here)
            .within(PATIENCE)
            .ok()
    };
    step("prepare");
    File::open(&work.here)?.sync_all()?;
    rustix::fs::sync();
    let side = once(1, || Ok(step("run")))?;
    step("check");
    work.line(line, "run", side);
    Ok(())
}
