//! Counts the commands that a member proposes, by their kind and their cause.

use ministry_namespace::Command;

tokio::task_local! {
    static IN_JOB: ();
}

/// Runs background work. Its commands do not count as those of requests.
pub(crate) async fn as_job<T>(work: impl Future<Output = T>) -> T {
    IN_JOB.scope((), work).await
}

pub(super) fn count(command: &Command) {
    let cause = IN_JOB.try_with(|()| "job").unwrap_or("request");
    metrics::counter!("ministry_minister_commands_total", "kind" => kind(command), "cause" => cause)
        .increment(1);
}

fn kind(command: &Command) -> &'static str {
    match command {
        Command::Settle { then: Some(then), .. } | Command::SettleBy { then: Some(then), .. } => {
            kind(then)
        }
        Command::Settle { .. } | Command::SettleBy { .. } => "settle",
        Command::Change { .. } | Command::WithoutRoom { .. } => "change",
        Command::Journal { .. } | Command::JournalAt { .. } | Command::JournalReceived { .. } => {
            "journal"
        }
        Command::Claims { .. } => "claims",
        Command::Transaction { .. } => "transaction",
        Command::OpenSession { .. }
        | Command::EndSession { .. }
        | Command::CatchUp { .. }
        | Command::Suspension { .. } => "session",
        Command::ConfirmClosed { .. }
        | Command::ReleaseOrphans { .. }
        | Command::PurgesDone { .. }
        | Command::TruncatesDone { .. } => "cleanup",
        _ => "other",
    }
}
