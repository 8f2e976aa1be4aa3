//! `kontiki top`: what uses the store and the server.

use clap::{Args, ValueEnum};
use command::failure::Failure;
use json_tree::Value;
use netproxy::views::items;

use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::table::{cell, size, table, time};

#[derive(Debug, Args)]
pub(super) struct TopArgs {
    #[arg(value_enum)]
    what: TopSubject,
    /// Number of rows of each table.
    #[arg(long, default_value_t = 10)]
    limit: usize,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TopSubject {
    /// The size of the objects by resource, namespace and writer.
    Objects,
    /// The clients of the server, by the time of their requests since its start.
    Clients,
    /// The watches of the server, those that lag first.
    Watches,
    /// The writes through the server since its start, by resource and manager.
    Writes,
}

/// The head of a column, its field, and how that is shown.
type TopColumn = (&'static str, &'static str, fn(&Value) -> String);

const CLIENTS: [TopColumn; 8] = [
    ("USER", "user", cell),
    ("REQUESTS", "requests", cell),
    ("ERRORS", "errors", cell),
    ("MILLISECONDS", "milliseconds", cell),
    ("LISTS", "lists", cell),
    ("LISTED", "listBytes", size),
    ("WATCHES", "watches", cell),
    ("PROGRAM", "agent", cell),
];

const WATCHES: [TopColumn; 5] = [
    ("USER", "user", cell),
    ("SINCE", "began", time),
    ("LAG SECONDS", "lagSeconds", cell),
    ("QUEUED", "queuedBytes", size),
    ("WATCHES", "target", cell),
];

const WRITES: [TopColumn; 3] = [
    ("RESOURCE", "resource", cell),
    ("MANAGER", "manager", cell),
    ("WRITES", "writes", cell),
];

impl TopArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.api.run(async |api| {
            let report = api
                .get(
                    if self.what == TopSubject::Objects {
                        "/kontiki/v1/usage"
                    } else {
                        "/kontiki/v1/clients"
                    },
                    &[],
                )
                .await?;

            let list = |name: &str, columns: &[TopColumn]| {
                let row = |row: &Value| columns.iter().map(|(_, field, show)| show(&row[field])).collect();

                table(
                    &columns.iter().map(|column| column.0).collect::<Vec<_>>(),
                    items(&report[name]).iter().take(self.limit).map(row),
                )
            };

            let sizes = |name, head| {
                list(
                    name,
                    &[
                        (head, "name", cell),
                        ("OBJECTS", "objects", cell),
                        ("SIZE", "bytes", size),
                    ],
                )
            };

            let text = match self.what {
                TopSubject::Objects => {
                    let sum = format!(
                        "{} objects take {} of {}",
                        report["objects"],
                        size(&report["bytes"]),
                        size(&report["limitBytes"])
                    );

                    [
                        sum,
                        sizes("resources", "RESOURCE"),
                        sizes("namespaces", "NAMESPACE"),
                        sizes("writers", "WRITER"),
                    ]
                    .join("\n\n")
                }
                TopSubject::Clients => list("clients", &CLIENTS),
                TopSubject::Watches => list("watches", &WATCHES),
                TopSubject::Writes => list("writes", &WRITES),
            };

            self.output.print(&report, &text)
        })
    }
}
