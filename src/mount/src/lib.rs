//! The processes of a mount, behind `ministryctl mount` and `ministryctl umount`.
//!
//! `mount` starts this program again in the background ([`background`]). The background process
//! holds the mount ([`holder`]), starts a [`worker`] that serves it ([`serve`]),
//! and reports success or a one-line error to the first process.
//! `umount` unmounts and waits until the last write is on the servers ([`unmount`]). Called by
//! another name, the program is the helper of mount(8) and umount(8) ([`helper`]).
//!
//! # Invariants
//!
//! No command here accesses a mount that may not answer. The kernel's mount table shows what is
//! mounted, and paths are resolved only up to the mount point.

mod addresses;
mod background;
mod cache_size;
mod channel;
mod contact;
mod helper;
mod holder;
mod loss_reports;
mod metrics_page;
pub mod options;
mod outcome;
mod patience;
pub mod place;
pub mod plan;
mod presence;
pub mod profile_socket;
mod serve;
mod source;
mod spools;
mod succession;
mod unmount;
pub mod upgrade;
mod worker;

use ministry_admin::{Failure, Kind};
use ministry_telemetry::logging::{self, LogTarget, LoggingError};
use ministry_types::settings::LogFormat;

use crate::plan::Plan;

pub use helper::Helper;
pub use source::Source;
pub use unmount::take_away;

/// Starts the background process, or serves the mount in this process. Must not be called from an async runtime.
pub fn start_or_serve(plan: &Plan) -> Result<(), Failure> {
    let reporting = background::is_the_background_process();
    if !plan.foreground && !reporting {
        return background::start(plan);
    }
    let result = start_logging(plan).and_then(|()| match worker::credentials() {
        Some(credentials) => serve::run(plan, &credentials, reporting),
        None => holder::run(plan, reporting),
    });
    if reporting && let Err(failure) = &result {
        background::report_failure(failure);
    }
    result
}

fn start_logging(plan: &Plan) -> Result<(), Failure> {
    match logging::init(
        &LogTarget::Stderr,
        "info",
        plan.options.log_format == Some(LogFormat::Json),
    ) {
        // The main program may have initialized logging already.
        Ok(()) | Err(LoggingError::Twice) => Ok(()),
        Err(error) => Err(Failure::new(Kind::Usage, error)),
    }
}

fn usage(text: impl Into<String>) -> Failure {
    Failure::text(Kind::Usage, text)
}
