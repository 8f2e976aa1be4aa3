//! `kontiki status`: collects the facts about a cluster from one of its servers, and prints them.

use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use netproxy::views::text;

use super::member::{self, Connection, Output};
use super::table;
use crate::backup::request::Request;
use crate::certificates;
use crate::compose::run;
use crate::failure::{Code, Failure};
use crate::status::{Facts, Finding, Health, Workers};

const ANSWER_MAX: Duration = Duration::from_secs(15);
const FINDINGS_SHOWN_MAX: usize = 20;

#[derive(Debug, Args)]
pub(super) struct Status {
    #[command(flatten)]
    connection: Connection,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl Status {
    pub(super) fn run(self) -> Result<(), Failure> {
        let facts = run(self.facts())?;
        let findings = facts.findings(Timestamp::now());
        let (health, json) = (Health::of(&findings), facts.json(Timestamp::now()));
        self.output.print(&json, &page(text(&json["health"]), &facts, &findings))?;
        match health {
            Health::Healthy => Ok(()),
            Health::Degraded => Err(Failure::new(Code::Degraded, "the cluster is degraded")),
            Health::Unavailable => Err(Failure::new(Code::Unavailable, "the cluster is unavailable")),
        }
    }

    async fn facts(&self) -> Result<Facts, Failure> {
        let members = self.connection.members()?;
        let silent = |_| {
            Failure::new(Code::Unavailable, "the server does not answer")
                .fix("see its log, or ask another one with --server")
        };
        let backups =
            tokio::time::timeout(ANSWER_MAX, members.backups(&Request::Report)).await.map_err(silent)??;
        let certificates = certificates::list(&self.connection.data_dir, Timestamp::now())?;
        let mut facts = Facts { servers: members.list().await?, backups, certificates, ..Facts::default() };
        facts.ask_api(self.connection.client()?).await;
        Ok(facts)
    }
}

fn page(health: &str, facts: &Facts, findings: &[Finding]) -> String {
    let tolerance =
        facts.servers.may_fail().map_or("no quorum".to_owned(), |count| format!("{count} may fail"));
    let mut lines = vec![
        format!("Cluster       {health}"),
        format!("Servers       {} voting, {tolerance}", facts.servers.voters()),
    ];
    if let Some(Workers { nodes, unready_nodes, pending_pods }) = &facts.workers {
        lines.push(format!("Nodes         {} of {nodes} Ready", nodes - unready_nodes.len()));
        lines.push(format!("Pods          {} pending", pending_pods.len()));
    }
    let last = facts.backups.last.as_ref().map(|last| {
        format!("{:.0}, {}", last.time, if last.verified.is_some() { "verified" } else { "not verified" })
    });
    let archive =
        facts.backups.archives_to.as_ref().map(|dir| format!("; changes are archived to {}", dir.display()));
    lines.push(format!("Backup        {}{}", last.as_deref().unwrap_or("none"), archive.unwrap_or_default()));
    if let Some(store) = &facts.store {
        lines.push(format!(
            "History       reaches back to {}",
            table::time(&store["history"]["since"]["time"])
        ));
        lines.push(format!(
            "Objects       {} of {}",
            table::size(&store["bytes"]),
            table::size(&store["limitBytes"])
        ));
    }
    lines.extend(
        facts
            .certificates
            .first()
            .map(|next| format!("Certificates  valid until {:.0} on this host", next.expires)),
    );
    lines.push(format!("\n{}", member::table(&facts.servers)));
    for Finding { what, fix, .. } in findings.iter().take(FINDINGS_SHOWN_MAX) {
        // Messages contain what users wrote, which must not control the terminal.
        lines.push(format!("\n{}\n  next  {}", crate::terminal::line(what), crate::terminal::line(fix)));
    }
    lines.extend(
        (findings.len() > FINDINGS_SHOWN_MAX)
            .then(|| format!("\n-o json shows all {} findings", findings.len())),
    );
    lines.join("\n")
}
