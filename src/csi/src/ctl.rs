//! Runs `ministryctl`, whose flags, JSON and exit codes are stable.

use std::process::{ExitStatus, Stdio};

use ministry_client::FsError;
use tokio::process::Command;
use tonic::{Code, Status};

pub fn command() -> Command {
    let mut command = Command::new("ministryctl");
    command.stdin(Stdio::null());
    let end_with_parent = || {
        Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?)
    };
    // SAFETY: this is one system call, which is allowed between fork and exec.
    unsafe { command.pre_exec(end_with_parent) };
    command
}

/// Returns the standard output.
pub async fn run(command: &mut Command) -> Result<Vec<u8>, Status> {
    let output = command.output().await.map_err(not_started)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(failure(
        output.status,
        String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or_default(),
    ))
}

pub fn not_started(error: std::io::Error) -> Status {
    Status::internal(format!("cannot run ministryctl: {error}"))
}

pub fn failure(status: ExitStatus, last_line: &str) -> Status {
    let is_full = [FsError::Quota, FsError::NoSpace]
        .iter()
        .any(|full| last_line.to_lowercase().contains(&full.to_string()));
    let code = match status.code() {
        Some(1) if is_full => Code::ResourceExhausted,
        Some(1) => Code::Internal,
        Some(2) => Code::InvalidArgument,
        Some(4) => Code::FailedPrecondition,
        // It may have had its effect. With this code, Kubernetes repeats the call until it knows.
        _ => Code::Unavailable,
    };
    let document: serde_json::Value = serde_json::from_str(last_line).unwrap_or_default();
    Status::new(code, format!("{} ({status})", document["error"].as_str().unwrap_or(last_line)))
}
