//! Every command and flag of the last release still exists, or the changelog names it.
//!
//! released.txt has the version of that release, and a line for each of its commands. After the version in Cargo.toml has changed,
//! `UPDATE=1` rewrites it.

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Command, CommandFactory as _};

use crate::cli::Cli;

#[test]
fn the_commands_and_flags_of_the_last_release_exist_or_are_in_the_changelog() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = root.join("src/cli/tests/released.txt");
    let released = std::fs::read_to_string(&path).unwrap();
    let (version, released) = released.split_once('\n').unwrap();

    let changelog = std::fs::read_to_string(root.join("CHANGELOG.md")).unwrap();
    let (news, _) = changelog.split_once(&format!("\n## {version} ")).unwrap();

    let present = lines("kontiki", &Cli::command()).concat();
    let removed = unexplained(released, &present, news);
    assert!(
        removed.is_empty(),
        "the changelog must say what replaces {removed:?}"
    );

    if std::env::var_os("UPDATE").is_some() && version != env!("CARGO_PKG_VERSION") {
        std::fs::write(path, format!("{}\n{present}", env!("CARGO_PKG_VERSION"))).unwrap();
    }
}

#[test]
fn a_removal_is_explained_by_a_line_that_has_the_command_and_the_flag() {
    let released = "kontiki a: --one --two\nkontiki b: --one\n";

    for (news, expected) in [
        ("", &["kontiki a --two", "kontiki b"][..]),
        (
            "`kontiki a` is faster.\n`kontiki b --two` is gone.",
            &["kontiki a --two"],
        ),
        ("Use `kontiki a --one` in place of `--two`.", &["kontiki b"]),
    ] {
        assert_eq!(
            unexplained(released, "kontiki a: --one\n", news),
            expected,
            "{news}"
        );
    }
}

/// The lines of released.txt for a command and its subcommands.
fn lines(words: &str, command: &Command) -> Vec<String> {
    let mut flags = BTreeSet::new();

    for flag in command.get_arguments() {
        let long = flag.get_long_and_visible_aliases().unwrap_or_default();
        flags.extend(long.iter().map(|long| format!(" --{long}")));
        flags.extend(flag.get_short().map(|short| format!(" -{short}")));
    }

    let mut all = vec![format!("{words}:{}\n", String::from_iter(flags))];

    for part in command.get_subcommands().filter(|part| !part.is_hide_set()) {
        for name in part.get_name_and_visible_aliases() {
            all.extend(lines(&format!("{words} {name}"), part));
        }
    }

    all
}

/// What only `released` has, and no line of `news` names.
fn unexplained(released: &str, present: &str, news: &str) -> Vec<String> {
    let is_named = |parts: &[&str]| {
        news.lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    };
    let mut removed = Vec::new();

    for (command, flags) in released.lines().filter_map(|line| line.split_once(':')) {
        let prefix = format!("{command}:");

        let Some(kept) = present.lines().find_map(|line| line.strip_prefix(&prefix)) else {
            if !is_named(&[command]) {
                removed.push(command.to_owned());
            }

            continue;
        };

        for flag in flags.split_whitespace() {
            if !kept.split(' ').any(|one| one == flag) && !is_named(&[command, flag]) {
                removed.push(format!("{command} {flag}"));
            }
        }
    }

    removed
}
