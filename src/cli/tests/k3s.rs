//! The translation of the configuration of k3s names only flags, settings and pages that exist.

use clap::CommandFactory as _;
use kontiki_cluster::config::files::is_of_cluster;
use kontiki_cluster::config::k3s::{K3sMapping, LISTS, rows};

#[test]
fn every_row_names_what_exists() {
    let mut root = crate::cli::Cli::command();
    root.build();
    let server = root.find_subcommand("server").expect("the command exists");

    for K3sMapping {
        key,
        action,
        setting,
        remark,
    } in rows()
    {
        let name = setting.split('=').next().unwrap_or_default();
        let flag = server.get_arguments().find(|flag| flag.get_long() == Some(name));

        let is_valid = match action {
            "node" | "cluster" => flag.is_some_and(|flag| {
                let is_list = matches!(flag.get_action(), clap::ArgAction::Append);
                is_of_cluster(flag) == (action == "cluster") && (is_list || !LISTS.contains(&name))
            }),
            "running" => apiserver::SETTINGS.iter().any(|(known, _)| *known == name),
            "kubelet" => include_str!("../../../nodeagent/src/settings.rs")
                .to_lowercase()
                .replace('_', "")
                .contains(&name.to_lowercase()),
            "none" | "manual" => name.is_empty() && !remark.is_empty(),
            _ => false,
        };

        assert!(is_valid, "{key}");
        let page = remark.split([' ', ';']).find(|word| word.starts_with("docs/"));
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        assert!(page.is_none_or(|page| root.join(page).exists()), "{key}");
    }
}
