//! What `--help` shows.

use clap::{Command, CommandFactory as _};

use crate::cli::{Cli, help};

#[test]
fn the_help_has_each_command_in_one_group_and_begins_with_status() {
    let text = help::grouped(Cli::command()).render_help().to_string();
    let mut listed = Vec::new();

    for group in text.split("\n\n") {
        let Some((heading, lines)) = group.split_once(" commands:\n") else {
            continue;
        };

        // The further lines of a text are indented by more.
        let names = lines.lines().filter_map(|line| line[2..].split(' ').next());
        listed.extend(names.filter(|name| !name.is_empty()).map(|name| (heading, name)));
    }

    let root = Cli::command();
    let all: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
    assert_eq!(listed.iter().map(|(_, name)| *name).collect::<Vec<_>>(), all);

    assert_eq!(listed[0], ("Daily", "status"));
    assert!(listed.contains(&("History", "undelete")), "{text}");
    assert!(text.contains("\n\nOptions:\n  -q, --quiet"), "{text}");
}

#[test]
fn only_the_processes_that_kontiki_starts_itself_are_hidden() {
    assert_eq!(
        hidden(&Cli::command()),
        ["kontiki local host", "kontiki local balancer"]
    );
}

/// The commands and flags that have a name which the help does not show.
fn hidden(command: &Command) -> Vec<String> {
    let name = command.get_name();

    if command.is_hide_set() || command.get_aliases().next().is_some() {
        return vec![name.to_owned()];
    }

    let flags = command
        .get_arguments()
        .filter(|flag| flag.is_hide_set() || flag.get_aliases().is_some_and(|aliases| !aliases.is_empty()))
        .map(|flag| flag.get_id().to_string());

    flags
        .chain(command.get_subcommands().flat_map(hidden))
        .map(|rest| format!("{name} {rest}"))
        .collect()
}
