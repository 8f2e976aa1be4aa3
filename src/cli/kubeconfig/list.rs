//! `kontiki kubeconfig list`: the client certificates of the cluster, with their roles and their last use.

use api_objects::tree::{list_at, str_at};
use clap::Args;
use command::failure::Failure;
use json_tree::Value;

use crate::cli::connection::ApiFlags;
use crate::cli::member::OutputFormat;
use crate::cli::table::{cell, fitted, time};

pub(super) const PATH: &str = "/kontiki/v1/certificates";

#[derive(Debug, Args)]
pub(in crate::cli) struct KubeconfigListArgs {
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl KubeconfigListArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.api.run(async |api| {
            let known = api.get(PATH, &[]).await?;
            let head = [
                "ID",
                "USER",
                "ROLES",
                "EXPIRES",
                "LAST USE",
                "REQUESTED BY",
                "STATE",
            ];
            let rows = list_at(&known, "items").iter().map(row);

            self.output.print(&known["items"], &fitted(&head, rows))
        })
    }
}

fn row(certificate: &Value) -> Vec<String> {
    vec![
        cell(&certificate["id"]),
        cell(&certificate["user"]),
        roles(certificate),
        time(&certificate["expires"]),
        time(&certificate["lastUse"]),
        cell(&certificate["requester"]),
        cell(&certificate["state"]),
    ]
}

/// Such as `view,shop/edit`. A node has its permissions without a binding.
pub(super) fn roles(certificate: &Value) -> String {
    let mut roles: Vec<String> = list_at(certificate, "bindings").iter().map(role).collect();

    if list_at(certificate, "groups")
        .iter()
        .any(|group| *group == access::groups::NODES)
    {
        roles.push("(node)".to_owned());
    }

    roles.sort();
    roles.dedup();
    cell(&roles.join(",").into())
}

/// The role of a binding, after its namespace if it has one.
pub(super) fn role(binding: &Value) -> String {
    match str_at(binding, "namespace") {
        "" => str_at(binding, "role").to_owned(),
        namespace => format!("{namespace}/{}", str_at(binding, "role")),
    }
}
