//! The flags of `kontiki install` become the configuration file.

use clap::CommandFactory as _;
use kontiki_host::install::InstallSettings;
use kontiki_host::role::ServiceRole;

use crate::cli::Cli;

fn configured(flags: &[&str]) -> Result<String, String> {
    configured_as(ServiceRole::Server, flags)
}

fn configured_as(role: ServiceRole, flags: &[&str]) -> Result<String, String> {
    let mut root = Cli::command();
    root.build();
    let name = role.to_string();
    let command = root.find_subcommand(&name).expect("the command exists");

    let words = ["kontiki", "install", &name]
        .into_iter()
        .chain(flags.iter().copied());

    let matches = root
        .clone()
        .try_get_matches_from(words)
        .map_err(|error| error.to_string())?;

    let given = matches
        .subcommand_matches("install")
        .and_then(|install| install.subcommand_matches(&name));

    let configuration = InstallSettings::of_flags(role, command, given.expect("the command was given"));

    configuration
        .map(|configuration| configuration.yaml())
        .map_err(|failure| failure.to_string())
}

#[test]
fn flags_become_keys() {
    let flags = [
        "--port=7443",
        "--no-agent",
        "--dry-run",
        "--name",
        "a: b",
        "--tls-san=one",
        "--tls-san=two",
        "--cluster-domain=corp.example",
        "--pod-encryption",
        "--token=secret",
    ];

    let text = configured(&flags).expect("valid flags");
    let lines: Vec<&str> = text.lines().skip(1).collect();

    assert_eq!(
        lines,
        [
            "name: \"a: b\"",
            "no-agent: true",
            "port: 7443",
            "tls-san: [\"one\",\"two\"]",
            "token-file: \"/etc/kontiki/token\"",
            "cluster:",
            "  cluster-domain: \"corp.example\"",
            "  pod-encryption: true",
        ]
    );
}

#[test]
fn an_agent_has_flags_of_its_own() {
    let flags = [
        "--join=https://10.0.0.11",
        "--token=secret",
        "--node-ip=10.0.0.21",
        "--no-start",
    ];

    let text = configured_as(ServiceRole::Agent, &flags).expect("valid flags");

    let expected = "# Flags of `kontiki agent`, without --. `kontiki config show` lists all settings.\n\
                    join: \"https://10.0.0.11\"\nnode-ip: \"10.0.0.21\"\ntoken-file: \"/etc/kontiki/token\"\n";

    assert_eq!(text, expected);

    assert!(
        configured_as(ServiceRole::Agent, &["--port=7443"]).is_err(),
        "a flag of servers"
    );
}

#[test]
fn relative_paths_become_absolute() {
    let folder = std::env::current_dir().expect("a working directory");
    let text = configured(&["--audit-policy-file=policy.yaml"]).expect("valid flags");
    let expected = format!("audit-policy-file: \"{}/policy.yaml\"", folder.display());
    assert_eq!(text.lines().nth(1), Some(&*expected));
    let refused = configured(&["--config=x.yaml"]).expect_err("a file cannot be installed");

    assert!(
        refused.starts_with("error: --config cannot be installed"),
        "{refused}"
    );
}
