//! The subcommands, one file each in the folders of their tasks, and their dispatch.

mod cluster;
pub mod data;
mod directories;
mod inspect;
mod setup;
mod verify;
mod why;

use std::io::Write;

use ministry_admin::credentials::admin_folder;
use ministry_admin::{Failure, Kind};
use ministry_report::schema;
use ministry_transport::Role;
use ministry_types::text::printable;

use self::cluster::{
    balance, clerks, introduce, migration, ministry, node, pool, spread, trust, upgrade,
};
use self::data::{du, edit, feed, files, hold, manifest, mirror, remove, stash, sync};
use self::directories::{backup, quota, settings, snapshot, tier, trash, volume};
use self::inspect::{events, leases, overview, place, profile, top};
use self::setup::{generate, grants, invite, join, local, monitoring, network, renew, revoke};
use self::verify::{audit, check, key, rescue, revive, scrub};
use crate::cli::{
    Cli, ClientCommand, Command, Global, MinistryCommand, MonitoringCommand, NetworkCommand,
    NodeCommand, OperatorCommand, PoolCommand, UpgradeCommand,
};

/// Runs a subcommand that needs the async runtime.
pub async fn run(cli: Cli) -> Result<(), Failure> {
    let global = cli.global;
    match cli.command {
        Command::Local(command) => Box::pin(local::run(&global, &command)).await,
        Command::Network(NetworkCommand::Create(args)) => network::create(&global, &args),
        Command::Invite(args) => invite::run(&global, &args).await,
        Command::Client(ClientCommand::Join(args)) => join::client(&global, &args).await,
        Command::Operator(OperatorCommand::Join(args)) => join::operator(&global, &args).await,
        Command::Client(ClientCommand::List { all: false }) => grants::list(&global).await,
        Command::Client(ClientCommand::List { all: true }) => {
            setup::certificates::list(&global, Role::Client).await
        }
        Command::Operator(OperatorCommand::List) => {
            setup::certificates::list(&global, Role::Operator).await
        }
        Command::Authority(command) => setup::authority::run(&global, &command).await,
        Command::Certificate(command) => setup::authority::admit(&global, &command).await,
        Command::Client(ClientCommand::Limit(args)) => grants::limit(&global, &args).await,
        Command::Client(ClientCommand::Renew { identity, authority }) => {
            renew::run(&global, &identity, Role::Client, authority).await
        }
        Command::Operator(OperatorCommand::Renew { authority }) => {
            renew::run(&global, &admin_folder(global.admin.as_deref())?, Role::Operator, authority)
                .await
        }
        Command::Client(ClientCommand::Revoke(args)) => {
            revoke::run(&global, &args, Role::Client).await
        }
        Command::Operator(OperatorCommand::Revoke(args)) => {
            revoke::run(&global, &args, Role::Operator).await
        }
        Command::Status(args) => overview::status(&global, &args).await,
        Command::Doctor(args) => overview::doctor(&global, &args).await,
        Command::Roles(args) => overview::roles(&global, &args).await,
        Command::Top(args) => top::run(&global, &args).await,
        Command::Profile(args) => profile::run(&global, &args).await,
        Command::Events(args) => events::run(&global, &args).await,
        Command::Ministries(args) => overview::ministries(&global, &args).await,
        Command::Ministry(command) => match command {
            MinistryCommand::List(args) => overview::ministries(&global, &args).await,
            MinistryCommand::Split(args) => migration::split(&global, &args).await,
            MinistryCommand::Move(args) => migration::move_tree(&global, &args).await,
            MinistryCommand::Merge(args) => migration::merge(&global, &args).await,
            MinistryCommand::Cancel(args) => migration::cancel(&global, &args).await,
            MinistryCommand::Create(args) => ministry::create(&global, &args).await,
            MinistryCommand::Clerks(args) => clerks::run(&global, &args).await,
            MinistryCommand::Spread(args) => spread::run(&global, &args).await,
            MinistryCommand::Pin(args) => balance::pin(&global, &args, true).await,
            MinistryCommand::Unpin(args) => balance::pin(&global, &args, false).await,
        },
        Command::Balance(args) => balance::run(&global, &args).await,
        Command::Hold(args) => hold::run(&global, &args).await,
        Command::Ls(args) => files::list(&global, &args).await,
        Command::Cat(args) => files::cat(&global, &args).await,
        Command::Get(args) => files::copy(&global, &args, files::Direction::Get).await,
        Command::Put(args) => files::copy(&global, &args, files::Direction::Put).await,
        Command::Rm(args) => remove::run(&global, &args).await,
        Command::Snapshot(command) => snapshot::run(&global, &command).await,
        Command::Tier(command) => tier::run(&global, &command).await,
        Command::Backup(command) => backup::run(&global, &command).await,
        Command::Settings(command) => Box::pin(settings::run(&global, &command)).await,
        Command::Volume(command) => volume::run(&global, &command).await,
        Command::Trash(command) => trash::run(&global, &command).await,
        Command::Quota(command) => quota::run(&global, &command).await,
        Command::Du(args) => du::run(&global, &args).await,
        Command::Watch(args) => feed::run(&global, &args).await,
        Command::Mirror(args) => Box::pin(mirror::run(&global, &args)).await,
        Command::Manifest(command) => Box::pin(manifest::run(&global, &command)).await,
        Command::Stash(command) => Box::pin(stash::run(&global, &command)).await,
        Command::Edit(args) => Box::pin(edit::run(&global, &args)).await,
        Command::Audit(command) => Box::pin(audit::run(&global, &command)).await,
        Command::Key(command) => key::run(&global, &command),
        Command::Pools | Command::Pool(PoolCommand::List) => pool::list(&global).await,
        Command::Pool(PoolCommand::Set(args)) => pool::set(&global, &args).await,
        Command::Pgs(args) => overview::pgs(&global, &args).await,
        Command::Where(args) => place::run(&global, &args).await,
        Command::Leases(args) => leases::run(&global, &args).await,
        Command::Why(args) => why::run(&global, &args).await,
        Command::Monitoring(MonitoringCommand::Targets(args)) => {
            monitoring::targets(&global, &args).await
        }
        Command::Node(NodeCommand::Introduce(args)) => introduce::run(&global, &args).await,
        Command::Node(NodeCommand::List) => overview::nodes(&global).await,
        Command::Node(NodeCommand::OkToStop { node }) => node::ok_to_stop(&global, &node).await,
        Command::Node(NodeCommand::Drain(args)) => node::drain(&global, &args).await,
        Command::Node(NodeCommand::Remove(args)) => node::remove(&global, &args).await,
        Command::Node(NodeCommand::Trust(args)) => trust::run(&global, &args).await,
        Command::Node(NodeCommand::Replace(args)) => node::replace(&global, &args).await,
        Command::Upgrade(UpgradeCommand::Status) => upgrade::status(&global).await,
        Command::Upgrade(UpgradeCommand::Finalize) => upgrade::finalize(&global).await,
        Command::Revive(args) => revive::run(&global, &args).await,
        Command::Rescue(args) => rescue::run(&args),
        Command::Generate { folder } => generate::generate(&folder),
        Command::Sync { path } => sync::run(&global, path).await,
        Command::Check(args) => check::run(&global, &args).await,
        Command::Scrub(args) => scrub::run(&global, &args).await,
        Command::Mount(_) | Command::Umount(_) => {
            unreachable!("main runs these without a runtime")
        }
    }
}

/// Prints the answer: as JSON with `--json`, else as formatted by `page`.
fn print<T: serde::Serialize>(
    global: &Global,
    content: &T,
    page: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    let text = match global.json {
        true => schema::json(content)? + "\n",
        // Only `page` can tell its own line breaks from those in names, so it must escape names too.
        false => Vec::from_iter(page(content).split('\n').map(printable)).join("\n"),
    };
    print_text(&text)
}

fn print_text(text: &str) -> Result<(), Failure> {
    print_bytes(text.as_bytes()).map(drop)
}

/// Returns whether somebody still reads the output.
fn print_bytes(bytes: &[u8]) -> Result<bool, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        // The reader has closed the pipe, as `head` does.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        result => result.map(|()| true).map_err(|error| {
            Failure::new(Kind::Failed, anyhow::anyhow!("cannot write the answer: {error}"))
        }),
    }
}
