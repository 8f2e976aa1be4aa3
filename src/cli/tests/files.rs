//! Configuration files and variables become the arguments of `kontiki server`.

use std::path::PathBuf;

use clap::CommandFactory as _;
use kontiki_cluster::config::files::HostSettings;

use crate::cli::Cli;

/// Reads the files, and returns the arguments that they and the variables add to those of the command line.
fn merged(files: &[&str], variables: &[(&str, &str)], given: &[&str]) -> Result<String, String> {
    let dir = tempfile();
    let mut root = Cli::command();
    root.build();
    let server = root.find_subcommand("server").expect("the command exists");
    let mut settings = HostSettings::default();

    for (number, text) in files.iter().enumerate() {
        let path = dir.join(format!("{number}.yaml"));
        std::fs::write(&path, text).expect("a writable folder");
        settings.add_file(&path).map_err(|failure| failure.to_string())?;
    }

    settings.add_environment(server, |name| {
        variables
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| (*value).to_owned())
    });

    let words = ["kontiki", "server"].iter().chain(given);
    let matches = root.clone().try_get_matches_from(words).expect("valid arguments");
    let given = matches.subcommand_matches("server");

    let arguments = settings
        .arguments(&root, server, given)
        .map_err(|failure| failure.to_string())?;

    let texts: Vec<_> = arguments
        .iter()
        .map(|argument| argument.to_string_lossy())
        .collect();

    Ok(texts.join(" "))
}

fn tempfile() -> PathBuf {
    let thread = format!("{:?}", std::thread::current().id());
    let number: String = thread.chars().filter(char::is_ascii_digit).collect();
    let dir = std::env::temp_dir().join(format!("kontiki-files-{}-{number}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("a temporary folder");
    dir
}

#[test]
fn flags_precede_variables_and_these_precede_files() {
    let first = "port: 1\nname: a\ntls-san: [one, two]\nno-agent: true\n";

    for (files, variables, given, expected) in [
        (
            vec![first],
            vec![],
            vec![],
            "--name=a --no-agent --port=1 --tls-san=one --tls-san=two",
        ),
        (
            vec![first, "port: 2\nno-agent: false"],
            vec![],
            vec!["--name=b", "--tls-san=x"],
            "--port=2",
        ),
        (
            vec!["port: 1"],
            vec![("KONTIKI_PORT", "3"), ("KONTIKI_TLS_SAN", "a, b")],
            vec![],
            "--port=3 --tls-san=a --tls-san=b",
        ),
        (
            vec!["disable: [servicelb, ingress]"],
            vec![],
            vec![],
            "--disable=servicelb --disable=ingress",
        ),
        (
            vec!["---\nname: 010\nno-agent: yes\ntls-san:\n#  - a\ncluster:\n#  cluster-domain: a\n---\n"],
            vec![],
            vec![],
            "--name=010 --no-agent",
        ),
        // --token and --token-file exclude each other.
        (vec!["token-file: /t"], vec![], vec!["--token=x"], ""),
        (vec!["", "# nothing"], vec![("KONTIKI_PORT", "")], vec![], ""),
        (vec![], vec![("KONTIKI_PORT", "tcp://10.96.0.7:80")], vec![], ""),
    ] {
        assert_eq!(merged(&files, &variables, &given).as_deref(), Ok(expected));
    }
}

#[test]
fn errors_name_the_place_of_a_setting() {
    for (file, variable, part) in [
        ("prt: 1", "", "there is no setting prt"),
        ("config: x", "", "there is no setting config"),
        ("port: x", "", "invalid value 'x'"),
        ("port: {a: b}", "", "port must be a text"),
        ("no-agent: yes please", "", "true or false"),
        (
            "port: 1\n---\nanonymous-auth: false",
            "",
            "a second document begins at line 3",
        ),
        ("anonymous-auth:", "", "anonymous-auth has no value"),
        ("name: no", "", "write it in quotes"),
        ("- port", "", "keys with values"),
        ("service-cidr: 10.1.0.0/16", "", "below the key cluster"),
        ("cluster: {port: 3}", "", "unknown field `cluster.port`"),
        (
            "cluster: {service_cidr: 10.1.0.0/16}\nclustre: {a: b}\ndataDir: /a\nprot: 1",
            "",
            "there is no setting clustre (nearest: cluster); there is no setting dataDir (nearest: data-dir); \
                 there is no setting prot (nearest: port); unknown field `cluster.service_cidr` (nearest: `service-cidr`)",
        ),
        (
            "node-name: a",
            "",
            r#"node-name is written for k3s (write name: "a")"#,
        ),
        (
            "disable: [servicelb, traefik]",
            "",
            r#"write disable: ["servicelb", "ingress"]"#,
        ),
        (
            "kubelet-arg: [max-pods=9, fail-swap-on]",
            "",
            "write max-pods: 9, for kubelet-arg fail-swap-on, set failSwapOn",
        ),
        (
            "server: https://a:6443\ntoken: x",
            "",
            "token may be that of k3s (the tokens of k3s are not",
        ),
        ("cluster-init: false", "", "(leave it out)"),
        ("", "x", "cannot use port from KONTIKI_PORT"),
    ] {
        let refused = merged(&[file], &[("KONTIKI_PORT", variable)], &[]).expect_err(file);
        assert!(refused.contains(part), "{file}: {refused}");

        assert!(
            refused.contains("0.yaml") || refused.contains("KONTIKI_PORT"),
            "{refused}"
        );
    }
}
