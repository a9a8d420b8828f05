//! `ministryd`: one node of a Ministry cluster.
//!
//! It reads the settings, opens the data folder and the stores, and passes them to
//! [`ministry_roles_node::Node`], which does the work.
//!
//! # Invariants
//!
//! A user error produces one line on standard error (what failed and what to do next) and an exit
//! code for its kind. Nothing on disk is changed before all checks have passed.

mod certificate;
mod check;
mod cli;
mod cpu;
mod damage;
mod failure;
mod file_tree;
mod folder;
mod full_stop;
mod generate;
mod health;
mod join;
mod pages;
mod panics;
mod port;
mod rejoin;
mod rescue;
mod run;
mod service_manager;
mod settings;
mod spare;

use std::io::Write;

use clap::Parser;
use ministry_report::text;
use ministry_telemetry::process;

use crate::cli::{Cli, Command, RunArgs, SettingFlags};
use crate::failure::Failure;

fn main() {
    match parse().and_then(|cli| act(cli.command)) {
        Ok(()) => exit(0),
        Err(failure) => {
            eprintln!("ministryd: {failure}");
            exit(failure.kind as u8)
        }
    }
}

/// Ends the process without the static destructors of RocksDB. After them, a thread that still uses or closes a store aborts.
fn exit(code: u8) -> ! {
    let _closed = std::io::stdout().flush();
    // SAFETY: the call has no pointers, and does not return.
    unsafe { libc::_exit(code.into()) }
}

fn parse() -> Result<Cli, Failure> {
    Cli::try_parse().map_err(|error| match text::usage_error(&error, std::env::args_os()) {
        Some(message) if error.use_stderr() => Failure::usage(anyhow::anyhow!(message)),
        _ => error.exit(),
    })
}

fn act(command: Command) -> Result<(), Failure> {
    match command {
        Command::Check(args) => check::check(&args),
        Command::Generate { folder } => generate::generate(&folder),
        Command::Rescue(args) => rescue::rescue(&args),
        Command::Run(args) => run(args),
        Command::Join(args) => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(join::join(&args))?;
            drop(runtime);
            if !args.run {
                return Ok(());
            }
            let settings = SettingFlags::default();
            run(RunArgs { data: args.data, config: None, upgrade_alone: false, settings })
        }
    }
}

fn run(args: RunArgs) -> Result<(), Failure> {
    ministry_telemetry::allocator::limit_unused_memory()?;
    let runtime = process::runtime().thread_name("ministryd").build()?;
    let mut node = Box::pin(run::run(&args));
    let result = runtime.block_on(panics::until_panic(&mut node)).unwrap_or_else(|panic| {
        // The state in memory may be half changed.
        tracing::error!(panic, "internal error: exiting without flushing");
        exit(1)
    });
    // A blocking call that hangs on a failed disk must not keep the process alive.
    runtime.shutdown_background();
    result
}
