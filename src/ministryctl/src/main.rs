//! `ministryctl`: the command-line administration tool.
//!
//! Any node answers reads; the president makes changes ([`access`]). [`ministry_report`] turns the
//! answers into structures with a stable form, for JSON, and [`render`] these into tables.
//! [`mount`] implements mounting. Called by another name, the program is the helper of mount(8).
//!
//! # Invariants
//!
//! An error is one line on standard error: what failed and what to do next. The exit code gives its
//! kind. Standard output contains only the answer.

mod access;
mod cli;
mod commands;
mod credentials;
mod failure;
mod mount;
mod render;
mod renewal;
mod table;
mod watchdog;

use std::process::ExitCode;

use clap::Parser;
use ministry_report::text;
use ministry_telemetry::huge_pages::HugePages;
use ministry_telemetry::logging::{self, LogTarget};

use crate::cli::{Cli, Command};
use crate::failure::{Failure, Kind};

#[global_allocator]
static ALLOCATOR: HugePages = HugePages;

fn main() -> ExitCode {
    let mut words = std::env::args_os();
    let name = words.next();
    if name.as_ref().is_some_and(|name| name == watchdog::process::NAME) {
        return watchdog::process::main(words);
    }
    if let Some(helper) = name.as_deref().and_then(mount::Helper::called) {
        return helper.run(words.collect());
    }
    match parse().and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("ministryctl: {failure}");
            ExitCode::from(failure.kind as u8)
        }
    }
}

fn parse() -> Result<Cli, Failure> {
    Cli::try_parse().map_err(|error| match text::usage_error(&error, std::env::args_os()) {
        Some(message) if error.use_stderr() => Failure::text(Kind::Usage, message),
        _ => error.exit(),
    })
}

fn run(cli: Cli) -> Result<(), Failure> {
    match cli.command {
        // Before any thread is started, because `mount` detaches its own background process.
        Command::Mount(args) => return mount::run(args, &cli.global),
        Command::Umount(args) => return mount::umount(args, &cli.global),
        _ => {}
    }
    // Commands report their own errors; log lines of the libraries are only for debugging.
    logging::init(&LogTarget::Stderr, "off", false)
        .map_err(|error| Failure::new(Kind::Usage, error))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(commands::run(cli))
}
