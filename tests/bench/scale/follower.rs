//! A command with `--follow`, and the tree of small files that it copies.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ministry_tests::cluster::binaries;
use ministry_tests::process::end_with_parent;
use ministry_tests::{Cluster, tree, wait};
use rustix::process::{Pid, Signal, kill_process};

const FILES_PER_DIRECTORY: usize = 1000;
pub const FILE_BYTES: usize = 200;
pub const PATIENCE: Duration = Duration::from_secs(3600);

fn name(number: usize) -> String {
    format!("{}/file-{number}", number / FILES_PER_DIRECTORY)
}

pub fn fill(top: &Path, files: usize) -> Result<()> {
    for directory in 0..files.div_ceil(FILES_PER_DIRECTORY) {
        fs::create_dir_all(top.join(directory.to_string()))?;
    }
    (0..files).try_for_each(|number| change(top, number).map(drop))
}

/// Gives a file new content, and returns that.
pub fn change(top: &Path, number: usize) -> Result<Vec<u8>> {
    let data = tree::bytes(rand::random(), FILE_BYTES);
    Ok(fs::write(top.join(name(number)), &data).map(|()| data)?)
}

pub fn longest_lag([source, target]: [&Path; 2], files: usize, samples: usize) -> Result<Duration> {
    let mut lag = Duration::ZERO;
    for number in (0..files).step_by(files.div_ceil(samples)) {
        let (data, began) = (change(source, number)?, Instant::now());
        wait::until_true(PATIENCE, "the copy", || {
            fs::read(target.join(name(number))).is_ok_and(|copy| copy == data)
        });
        lag = lag.max(began.elapsed());
    }
    Ok(lag)
}

pub struct Follower(Child);

impl Follower {
    /// Returns after the first round.
    pub fn start(cluster: &Cluster, words: &[&str], paths: &[&Path]) -> Result<Follower> {
        let mut command = Command::new(binaries().join("ministryctl"));
        command.env("MINISTRY_ADMIN", cluster.top().join("admin")).stdout(Stdio::piped());
        end_with_parent(command.arg("--json").args(words).arg("--follow").args(paths));
        let mut process = command.spawn()?;
        let mut rounds = BufReader::new(process.stdout.as_mut().context("no output")?).lines();
        rounds.next().context("the follower has ended")??;
        Ok(Follower(process))
    }

    /// Returns its peak memory in MiB.
    pub fn stop(mut self) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.0.id()))?;
        kill_process(Pid::from_child(&self.0), Signal::TERM)?;
        self.0.wait()?;
        let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        Ok(peak.context("no peak")?.parse::<f64>()? / 1024.0)
    }
}
