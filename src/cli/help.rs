//! Groups the commands in `kontiki --help`. clap can only list them under one heading.

use clap::Command;

/// The command with which each group begins, and its heading. A group has all commands up to the next one, so none is left out.
const GROUPS: [(&str, &str); 8] = [
    ("status", "Daily commands"),
    ("history", "History commands"),
    ("backup", "Backup and migration commands"),
    ("check", "Host commands"),
    ("kubeconfig", "Security commands"),
    ("local", "Development commands"),
    ("server", "Component commands"),
    ("notify", "Other commands"),
];

/// The command line with groups in its help.
pub(super) fn grouped(root: Command) -> Command {
    let style = *root.get_styles().get_header();
    let commands: Vec<&Command> = root.get_subcommands().collect();
    let mut parts = vec!["{about-with-newline}\n{usage-heading} {usage}\n".to_owned()];

    for group in commands.chunk_by(|_, next| heading(next).is_none()) {
        let heading = heading(group[0]).expect("the first command begins a group");

        let list = Command::new("group")
            .subcommands(group.iter().copied().cloned())
            .disable_help_subcommand(true)
            .help_template("{subcommands}")
            .render_help();

        parts.push(format!("{style}{heading}:{style:#}\n{}", list.ansi()));
    }

    parts.push(format!("{style}Options:{style:#}\n{{options}}"));
    root.help_template(parts.join("\n"))
}

/// The heading of the group that begins with this command.
fn heading(command: &Command) -> Option<&'static str> {
    let group = GROUPS.iter().find(|(first, _)| *first == command.get_name());
    group.map(|(_, heading)| *heading)
}
