//! The log of a program: lines with UTC time stamps, written to standard error or a file.
//!
//! Both programs call [`init`] once. `MINISTRY_LOG` sets the log filter, in the syntax of `tracing`
//! (`debug`, or `info,ministry_raft=debug`).

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use ministry_types::text::{PathText, printable, printable_json};
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::time::SystemTime;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Name of the environment variable with the log filter.
pub const FILTER_VARIABLE: &str = "MINISTRY_LOG";

/// Destination of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogTarget {
    /// Standard error.
    Stderr,
    /// This file; lines are appended.
    File(PathBuf),
}

/// The reason why logging cannot start.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// The filter is invalid.
    #[error(
        "'{text}' is not a log filter ({reason}): write for example 'info' or 'info,ministry_raft=debug'"
    )]
    Filter {
        /// The filter.
        text: String,
        /// The reason.
        reason: String,
    },
    /// The log file cannot be opened.
    #[error("cannot open the log file {}: {source}", path.text())]
    Open {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// Logging was already set up.
    #[error("logging is already set up in this process")]
    Twice,
}

/// Checks a log filter.
pub fn check_filter(text: &str) -> Result<(), LoggingError> {
    filter(text).map(|_| ())
}

/// Default levels for libraries whose `info` lines are meant for their developers. Failed Raft
/// calls are not warnings, because there are ten in a second while a node is away; the `raft` crate
/// logs that once. A filter can override these levels.
const QUIET: &str = "openraft=warn,openraft::core::heartbeat=error,\
    openraft::core::raft_core=error,openraft::engine::handler::replication_handler=error,\
    openraft::replication=error,tarpc=warn,tarpc::client=error";

fn filter(text: &str) -> Result<EnvFilter, LoggingError> {
    EnvFilter::builder()
        .parse(format!("{QUIET},{text}"))
        .map_err(|error| LoggingError::Filter { text: text.to_owned(), reason: error.to_string() })
}

fn open(path: &Path) -> Result<File, LoggingError> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .map_err(|source| LoggingError::Open { path: path.to_owned(), source })
}

/// Escapes messages and fields, so that a name cannot forge a line or control a terminal.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable(&text))
    }
}

/// The same for lines of JSON.
struct EscapedJson<F>(F);

impl<S, N, F> FormatEvent<S, N> for EscapedJson<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        writer.write_str(&printable_json(&line))
    }
}

/// Sets up logging for this process. `default` is the filter if `MINISTRY_LOG` is not set.
/// With `json`, each line is a JSON object.
pub fn init(target: &LogTarget, default: &str, json: bool) -> Result<(), LoggingError> {
    let chosen = std::env::var(FILTER_VARIABLE).unwrap_or_else(|_| default.to_owned());
    let (writer, colours) = match target {
        LogTarget::Stderr => (BoxMakeWriter::new(std::io::stderr), std::io::stderr().is_terminal()),
        LogTarget::File(path) => (BoxMakeWriter::new(Mutex::new(open(path)?)), false),
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(&chosen)?)
        .with_timer(SystemTime)
        .with_target(true)
        // It would report a failed write with `eprintln!`, which panics on a full disk or a closed pipe.
        .log_internal_errors(false)
        .with_writer(writer);
    let result = match json {
        true => builder.json().flatten_event(true).map_event_format(EscapedJson).try_init(),
        false => builder.with_ansi(colours).fmt_fields(EscapedFields).try_init(),
    };
    result.map_err(|_| LoggingError::Twice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_does_not_parse_is_named_in_the_error() {
        check_filter("info,ministry_raft=debug").unwrap();
        let error = check_filter("ministry_raft=loudly").unwrap_err();
        assert!(error.to_string().contains("ministry_raft=loudly"), "{error}");
    }
}
