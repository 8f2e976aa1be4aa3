//! `kontiki get`: objects as they were at a time or a revision.

use clap::{Args, ValueEnum};
use command::failure::Failure;
use command::output::answer;
use json_tree::Value;
use kontiki_backup::moment::RestoreTarget;
use netproxy::views::items;

use super::api::{JSON, ObjectArgs, parse};
use super::connection::ApiFlags;
use super::table::{cell, table};

const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    #[command(flatten)]
    objects: ObjectArgs,
    /// A time, "10m ago", rev:NUMBER or latest.
    #[arg(long, value_name = "WHEN", default_value = "latest")]
    at: RestoreTarget,
    /// List the objects of all namespaces.
    #[arg(short = 'A', long, conflicts_with_all = ["namespace", "name"])]
    all_namespaces: bool,
    /// Label selector, such as app=web.
    #[arg(
        short = 'l',
        long,
        default_value = "",
        hide_default_value = true,
        conflicts_with = "name"
    )]
    selector: String,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = GetFormat::Table)]
    output: GetFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum GetFormat {
    Table,
    Wide,
    Json,
    Yaml,
}

impl GetArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.api.run(async |api| {
            let mut target = self.objects.find(api).await?;

            if self.all_namespaces {
                target.namespace.clear();
            }

            let accept = match self.output {
                GetFormat::Table | GetFormat::Wide => TABLE,
                GetFormat::Json => JSON,
                GetFormat::Yaml => "application/yaml",
            };

            let query = [("at", &*self.at.to_string()), ("labelSelector", &self.selector)];
            let body = api.send(&target.path(), &query, accept, None).await?;

            answer(&match self.output {
                // Further white space at the end belongs to the last value.
                GetFormat::Yaml => {
                    String::from_utf8_lossy(body.strip_suffix(b"\n").unwrap_or(&body)).into_owned()
                }
                GetFormat::Json => format!("{:#}", parse(&body)?),
                _ => self.rows(&parse(&body)?, self.all_namespaces && target.resource.namespaced),
            })
        })
    }

    fn rows(&self, found: &Value, has_namespaces: bool) -> String {
        let columns = items(&found["columnDefinitions"]).iter().enumerate();

        let columns: Vec<_> = columns
            .filter(|(_, column)| self.output == GetFormat::Wide || column["priority"] == 0)
            .collect();

        let names = columns
            .iter()
            .map(|(_, column)| cell(&column["name"]).to_uppercase());

        let head: Vec<String> = has_namespaces
            .then(|| "NAMESPACE".to_owned())
            .into_iter()
            .chain(names)
            .collect();

        let row = |row: &Value| {
            let namespace = has_namespaces.then(|| cell(&row["object"]["metadata"]["namespace"]));

            namespace
                .into_iter()
                .chain(columns.iter().map(|(at, _)| cell(&row["cells"][at])))
                .collect()
        };

        table(
            &head.iter().map(String::as_str).collect::<Vec<_>>(),
            items(&found["rows"]).iter().map(row),
        )
    }
}
