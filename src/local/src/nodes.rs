//! Creates, joins and starts the nodes of a local cluster, and its client.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::join_all;
use ministry_admin::credentials::write_file;
use ministry_types::text::{PathText, printable};
use tokio::process::Command;
use tokio::time::sleep;

use crate::Steps;
use crate::daemon::PAUSE;
use crate::settings::{Settings, loopback};
use crate::state::{PARTS, State};

/// A local cluster whose state folder is locked.
pub struct Nodes<'a> {
    pub state: &'a State,
    pub settings: &'a Settings,
    pub steps: Steps,
    /// Of each command that waits for the cluster.
    pub timeout: Duration,
}

/// Runs a command, and returns its output. If it fails, its last line is the error.
pub async fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = Path::new(command.as_std().get_program()).text();
    let ended = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let ended = ended.with_context(|| format!("cannot run {program}"))?;
    match String::from_utf8_lossy(&ended.stderr).lines().last() {
        _ if ended.status.success() => Ok(String::from_utf8_lossy(&ended.stdout).into_owned()),
        Some(line) => bail!("{}", line.trim_start_matches("ministryctl: ")),
        None => bail!("{program} has failed ({})", ended.status),
    }
}

impl Nodes<'_> {
    /// Returns `ministryctl` with the operator's credentials.
    pub fn ctl(&self, words: &[&str]) -> Command {
        let mut command = Command::new(self.settings.bin.join("ministryctl"));
        command.args(words).env("MINISTRY_ADMIN", self.state.path("admin"));
        command.arg(format!("--timeout={}ms", self.timeout.as_millis()));
        command
    }

    fn describe<'a>(&self, command: &'a mut Command, number: u16) -> &'a mut Command {
        command.arg("--data").arg(self.state.node(number).data);
        command.args(["--listen", &loopback(self.settings.node_port(number))]);
        command.args(["--metrics", &loopback(self.settings.page_port(number))]);
        command.args(["--failure-domain", &format!("local/node{number}")])
    }

    /// Creates the certificate authority, the first data folder and the operator's credentials.
    pub async fn create(&self) -> anyhow::Result<()> {
        let (state, shown) = (self.state, self.state.folder.text());
        ensure!(
            !self.has_run(1),
            "the cluster in {shown} is incomplete: remove it with 'ministryctl {} --wipe'",
            state.down()
        );
        // An interrupted attempt may have left some.
        state.remove(&PARTS)?;
        // A folder such as /tmp is for others too. The parts with keys and data are private by themselves.
        let is_own = |name: OsString| name == "lock" || name == "settings" || name == "lost+found";
        if fs::read_dir(&state.folder)?.flatten().all(|entry| is_own(entry.file_name())) {
            fs::set_permissions(&state.folder, fs::Permissions::from_mode(0o700)).context(shown)?;
        }
        fs::create_dir(state.path("nodes"))?;
        let mut create =
            self.ctl(&["network", "create", "--nodes", &self.settings.nodes.to_string()]);
        output(self.describe(&mut create, 1)).await.context("the cluster could not be made")?;
        for mark in ["owner-pending", "created"] {
            write_file(&state.path(mark), "", 0o644)?;
        }
        self.steps.done("created the certificate authority and the first node");
        Ok(())
    }

    /// `ministryd` writes this marker last.
    fn has_run(&self, number: u16) -> bool {
        self.state.node(number).data.join("ministry.toml").exists()
    }

    fn has_joined(&self, number: u16) -> bool {
        number == 1 || self.has_run(number)
    }

    fn start(&self, number: u16) -> anyhow::Result<()> {
        let node = self.state.node(number);
        let mut command = std::process::Command::new(self.settings.bin.join("ministryd"));
        command.args(["run", "--detailed-pages", "--data"]).arg(&node.data);
        if self.settings.dashboards {
            command.args(["--prometheus", &loopback(self.settings.prometheus_port())]);
        }
        command.args(self.settings.cpu_budget.map(|cores| format!("--cpu-budget={cores}")));
        node.start(&mut command)
    }

    /// Starts and joins what is missing, and waits until the cluster serves. Returns the id of its president.
    pub async fn bring_up(&self) -> anyhow::Result<String> {
        for folder in ["run", "log"] {
            fs::create_dir_all(self.state.path(folder))?;
        }
        let (mut stopped, missing): (Vec<u16>, Vec<u16>) =
            (1..=self.settings.nodes).partition(|number| self.has_joined(*number));
        stopped.retain(|number| !self.state.node(*number).is_running());
        stopped.iter().try_for_each(|number| self.start(*number))?;
        self.steps.done(&format!("started {} of {} nodes", stopped.len(), self.settings.nodes));
        let work = async {
            self.join_nodes(&missing).await?;
            self.join_client().await.context("the client of the mount could not join")?;
            output(&mut self.ctl(&["status", "--wait"]))
                .await
                .context("the cluster does not serve")?;
            output(&mut self.ctl(&["status", "--json"])).await
        };
        let status = tokio::select! {
            status = work => status,
            () = self.until_too_few_are_left() => Err(anyhow::anyhow!("too few nodes are left to serve")),
        };
        for number in
            (1..=self.settings.nodes).filter(|number| self.state.node(*number).has_ended())
        {
            let why = printable(&self.state.node(number).last_words());
            eprintln!("ministryctl: node {number} has ended: {why}");
        }
        let status: serde_json::Value = serde_json::from_str(&status?)?;
        Ok(status["president"].as_str().unwrap_or_default().to_owned())
    }

    /// Returns when so many nodes have exited that the others cannot have a majority of the electors.
    async fn until_too_few_are_left(&self) {
        loop {
            let joined = (1..=self.settings.nodes).filter(|number| self.has_joined(*number));
            let (ended, left): (Vec<u16>, Vec<u16>) =
                joined.partition(|of| self.state.node(*of).has_ended());
            if !ended.is_empty() && left.len() < 2 {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    /// An interrupted join is repeated with the same folder and key, so that the cluster has no member that never ran.
    async fn join_nodes(&self, numbers: &[u16]) -> anyhow::Result<()> {
        if numbers.is_empty() {
            return Ok(());
        }
        let mut invite = self.ctl(&["invite", "--node", "--count", &numbers.len().to_string()]);
        let tokens = output(&mut invite).await.context("the first node invites nobody")?;
        let joins = numbers.iter().zip(tokens.lines()).map(async |(&number, token)| {
            let mut join = Command::new(self.settings.bin.join("ministryd"));
            let joined = output(self.describe(join.args(["join", token]), number)).await;
            joined.with_context(|| format!("node {number} could not join"))?;
            self.start(number)
        });
        join_all(joins).await.into_iter().collect::<anyhow::Result<()>>()?;
        self.steps.done(&format!("{} nodes joined", numbers.len()));
        Ok(())
    }

    async fn join_client(&self) -> anyhow::Result<()> {
        if self.state.has("client") {
            return Ok(());
        }
        self.state.remove(&["client.new"])?;
        let token = output(&mut self.ctl(&["invite", "--client"])).await?;
        let new = self.state.path("client.new");
        output(self.ctl(&["client", "join", token.trim()]).arg("--identity").arg(&new)).await?;
        Ok(fs::rename(new, self.state.path("client"))?)
    }
}
