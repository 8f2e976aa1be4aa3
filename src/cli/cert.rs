//! `kontiki cert`: the certificates of this host, and the authorities of its cluster.

use std::path::PathBuf;

use clap::Subcommand;
use command::failure::Failure;
use command::output::answer;
use command::process::run;
use command::progress::ProgressReporter;
use jiff::{Timestamp, tz::TimeZone};
use json_tree::{Value, json};
use kontiki_cluster::certificates;
use kontiki_cluster::keys::signing::RotationSubject;
use netproxy::views::{items, text};

use super::member::{ConnectionFlags, OutputFormat};
use super::rotate::RotateArgs;

#[derive(Debug, Subcommand)]
pub(super) enum CertVerb {
    /// List the certificates of the server or worker node on this host, of the hosts of a local cluster, or of the server of a
    /// kubeconfig: identity, use, expiry, next renewal and state.
    List {
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Rotate all certificates of the server or worker node on this host now, or those of the hosts of a local cluster. They
    /// continue to run.
    Rotate {
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// Rotate the CAs of the cluster on all servers and nodes. The old ones stay trusted until --finish.
    RotateCa(RotateArgs),
    /// Rotate the service account signing key. The old one stays trusted until --finish.
    RotateTokenKey(RotateArgs),
}

impl CertVerb {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        match self {
            Self::List { connection, output } => {
                let listed = list(&connection.reading())?;
                output.print(&listed, &table(&listed))
            }
            Self::RotateCa(rotate) => rotate.run(RotationSubject::Authority),
            Self::RotateTokenKey(rotate) => rotate.run(RotationSubject::TokenKey),
            Self::Rotate { connection } => {
                let hosts = match connection.host_dirs()? {
                    Some(hosts) => hosts,
                    None => vec![(String::new(), connection.server_dir()?)],
                };

                let running = progress.step("waiting for new certificates");

                match rotate_all(&hosts) {
                    Ok(()) => running.done("all certificates were replaced"),
                    Err(failure) => {
                        running.failed();
                        return Err(failure);
                    }
                }

                answer(&table(&list(&connection)?))
            }
        }
    }
}

/// The certificates in JSON. Those of a local cluster name their host.
fn list(connection: &ConnectionFlags) -> Result<Value, Failure> {
    let Some(hosts) = connection.host_dirs()? else {
        return Ok(json!(items(
            &run(connection.members()?.status())?["certificates"]
        )));
    };

    let mut all = Vec::new();

    for (host, dir) in hosts {
        for mut one in certificates::list(&dir, Timestamp::now())?
            .iter()
            .map(|one| json!(one))
        {
            if !host.is_empty() {
                one["host"] = json!(host);
            }

            all.push(one);
        }
    }

    Ok(all.into())
}

/// Each host takes some seconds, so all are asked at once.
fn rotate_all(hosts: &[(String, PathBuf)]) -> Result<(), Failure> {
    std::thread::scope(|scope| {
        let rotating: Vec<_> = hosts
            .iter()
            .map(|(_, dir)| scope.spawn(|| certificates::rotate(dir)))
            .collect();

        rotating
            .into_iter()
            .try_for_each(|thread| thread.join().expect("the thread does not panic"))
    })
}

fn table(listed: &Value) -> String {
    let width = items(listed)
        .iter()
        .map(|one| text(&one["identity"]).len())
        .chain([8])
        .max()
        .unwrap_or_default();

    let date = |at: &Value| {
        text(at)
            .parse::<Timestamp>()
            .map_or("-".to_owned(), |at| at.to_zoned(TimeZone::UTC).date().to_string())
    };

    let host = if listed[0]["host"].is_null() { "" } else { "HOST" };

    let mut lines = vec![format!(
        "{:width$}  USE     EXPIRES     NEXT RENEWAL  STATE     {host}",
        "IDENTITY"
    )];

    lines.extend(items(listed).iter().map(|one| {
        let [identity, usage, state, host] =
            ["identity", "use", "state", "host"].map(|field| text(&one[field]));

        let expires = date(&one["expires"]);
        let renewal = date(&one["nextRenewal"]);
        format!("{identity:width$}  {usage:6}  {expires:10}  {renewal:12}  {state:8}  {host}")
    }));

    lines
        .iter()
        .map(|line| line.trim_end())
        .collect::<Vec<_>>()
        .join("\n")
}
