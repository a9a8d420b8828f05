//! What a mirror sends, how far it lags, and how much memory it needs.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ministry_tests::cluster::binaries;
use ministry_tests::process::end_with_parent;
use ministry_tests::{Cluster, Plan, tree, wait};
use serde_json::{Value, json};

use super::Scale;

const FILES_PER_DIRECTORY: usize = 1000;
const FILE_BYTES: usize = 200;
const LAG_SAMPLES: usize = 20;
const PATIENCE: Duration = Duration::from_secs(3600);

fn name(number: usize) -> String {
    format!("{}/file-{number}", number / FILES_PER_DIRECTORY)
}

/// Imports a folder, and backs the cluster up.
pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let (local, backup) = (cluster.scratch().join("local"), cluster.scratch().join("backup"));
    for directory in 0..scale.files.div_ceil(FILES_PER_DIRECTORY) {
        fs::create_dir_all(local.join(directory.to_string()))?;
    }
    for number in 0..scale.files {
        fs::write(local.join(name(number)), tree::bytes(number as u64, FILE_BYTES))?;
    }
    let (inside, mounted) = (Path::new(":/tree"), cluster.mount(0).join("tree"));
    Ok(vec![
        measure(&cluster, "import", scale.files, [&local, inside], [&local, &mounted])?,
        measure(&cluster, "back up", scale.files, [inside, &backup], [&mounted, &backup])?,
    ])
}

/// `trees`: the arguments of the command. `source` and `target`: where this program sees them.
fn measure(
    cluster: &Cluster,
    case: &str,
    files: usize,
    trees: [&Path; 2],
    [source, target]: [&Path; 2],
) -> Result<Value> {
    let mut command = Command::new(binaries().join("ministryctl"));
    command.env("MINISTRY_ADMIN", cluster.top().join("admin")).stdout(Stdio::piped());
    end_with_parent(command.args(["--json", "mirror", "--follow"]).args(trees));
    let (began, mut follower) = (Instant::now(), command.spawn()?);
    let mut rounds = BufReader::new(follower.stdout.take().context("no output")?).lines();
    rounds.next().context("the mirror has ended")??;
    let (first, mut lag) = (began.elapsed(), Duration::ZERO);
    let change = |number| {
        let data = tree::bytes(rand::random(), FILE_BYTES);
        fs::write(source.join(name(number)), &data).map(|()| data)
    };
    for number in (0..files).step_by(files.div_ceil(LAG_SAMPLES)) {
        let (data, began) = (change(number)?, Instant::now());
        wait::until_true(PATIENCE, "the copy", || {
            fs::read(target.join(name(number))).is_ok_and(|copy| copy == data)
        });
        lag = lag.max(began.elapsed());
    }
    let status = fs::read_to_string(format!("/proc/{}/status", follower.id()))?;
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    rustix::process::kill_process(
        rustix::process::Pid::from_child(&follower),
        rustix::process::Signal::TERM,
    )?;
    follower.wait()?;

    (0..files).step_by(100).try_for_each(|number| change(number).map(drop))?;
    let began = Instant::now();
    let again: Value = serde_json::from_str(
        &cluster.ctl(&["--json", "mirror"]).args(trees).within(PATIENCE).ok(),
    )?;
    let percent = |field: &str| {
        again[field].as_f64().map(|bytes| 100.0 * bytes / (files * FILE_BYTES) as f64)
    };
    Ok(json!({
        "case": format!("{case} {files} files of {FILE_BYTES} bytes, follow, then change 1 % and repeat"),
        "first_pass_seconds": first.as_secs_f64(),
        "longest_lag_seconds": lag.as_secs_f64(),
        "peak_memory_mib": peak.context("no peak")?.parse::<f64>()? / 1024.0,
        "repeat_seconds": began.elapsed().as_secs_f64(),
        "percent_of_file_data_read": percent("read_bytes"),
        "percent_of_file_data_sent": percent("sent_bytes"),
    }))
}
