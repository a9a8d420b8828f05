//! The first page of the help, with the commands grouped by task. clap knows only one list of commands.

use clap::{Command, CommandFactory};

use super::Cli;

/// The tasks with their commands, in the order in which a new operator meets them.
const GROUPS: [(&str, &[&str]); 9] = [
    (
        "set up a cluster",
        &[
            "local",
            "network",
            "invite",
            "client",
            "operator",
            "authority",
            "certificate",
            "monitoring",
        ],
    ),
    (
        "use the file system",
        &["mount", "umount", "sync", "du", "rm", "watch", "hold", "stash", "edit"],
    ),
    ("use files without a mount", &["ls", "cat", "get", "put"]),
    (
        "manage directories and backups",
        &[
            "volume", "quota", "trash", "snapshot", "tier", "mirror", "manifest", "backup",
            "settings",
        ],
    ),
    ("see the cluster", &["status", "doctor", "events", "roles", "ministries", "pools", "pgs"]),
    ("find a cause", &["top", "profile", "where", "leases", "why"]),
    ("change the cluster", &["node", "upgrade", "pool", "ministry", "balance"]),
    ("verify the data", &["check", "scrub", "audit", "key"]),
    ("recover from a disaster", &["revive", "rescue"]),
];

/// Heading of the options that all commands take.
pub const GLOBAL: &str = "Global options";
/// Largest width of the help.
pub const COLUMNS: usize = 100;

/// Returns the parser of the command line.
pub fn command() -> Command {
    let program = Cli::command();
    let style = *program.get_styles().get_header();
    let mut page = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let list = list(&program).render_help();
    for (plain, styled) in list.to_string().lines().zip(list.ansi().to_string().lines()) {
        let name = plain.strip_prefix("  ").and_then(|rest| rest.split(' ').next());
        if let Some((task, _)) = GROUPS.iter().find(|(_, names)| name == Some(names[0])) {
            page += &format!("\n{style}Commands to {task}:{style:#}\n");
        }
        page.extend([styled, "\n"]);
    }
    program.help_template(format!("{page}\n{style}{GLOBAL}:{style:#}\n{{options}}{{after-help}}"))
}

/// Returns a command whose help is only the sorted list, so that clap aligns and wraps it.
fn list(program: &Command) -> Command {
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
    let commands = names.filter_map(|name| program.find_subcommand(name)).enumerate();
    Command::new("list")
        .subcommands(commands.map(|(place, command)| command.clone().display_order(place)))
        .disable_help_subcommand(true)
        .max_term_width(COLUMNS)
        .help_template("{subcommands}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let program = Cli::command();
        let shown = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut all = Vec::from_iter(shown.map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }
}
