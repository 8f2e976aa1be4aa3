//! `kontiki status`: collects the facts about a cluster from one of its servers, and prints them.

use std::time::Duration;

use clap::Args;
use command::failure::{Code, Failure, Step};
use command::process::run;
use command::terminal::line;
use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_backup::request::{Report, Request};
use kontiki_cluster::certificates;
use kontiki_cluster::peers::Membership;
use kontiki_cluster::status::{Facts, LOG, RECOVER, failing_pods};
use netproxy::views::{items, text};
use serde::Deserialize as _;

use super::member::{self, Connection, Output};
use super::table;

const ANSWER_MAX: Duration = Duration::from_secs(15);
const FINDINGS_SHOWN_MAX: usize = 20;
/// The commands in advice that find their cluster as this one does, and those that only know kubeconfigs.
const OF_OPERATORS: [&str; 6] = [
    "kontiki member ",
    "kontiki backup schedule ",
    "kontiki cert ",
    "kontiki secrets ",
    "kontiki upgrade ",
    "kontiki volume ",
];
const OF_USERS: [&str; 3] = ["kubectl ", "kontiki config set volume-", "kontiki top "];

#[derive(Debug, Args)]
pub(super) struct Status {
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    connection: Connection,
}

impl Status {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut json = run(async {
            if self.connection.is_on_server()? {
                return Ok(self.facts().await?.json(Timestamp::now()));
            }
            self.connection.api()?.status().await
        })?;
        for finding in json.get_mut("findings").and_then(Value::as_array_mut).into_iter().flatten() {
            finding["fix"] = json!(self.advice(finding)?);
        }
        self.output.print(&json, &page(&json)?)?;
        match text(&json["health"]) {
            "healthy" => Ok(()),
            "degraded" => Err(Failure::new(Code::Degraded, "the cluster is degraded")),
            _ => Err(Failure::new(Code::Unavailable, "the cluster is unavailable")),
        }
    }

    /// The join token works also when the administrator has lost the access to the API.
    async fn facts(&self) -> Result<Facts, Failure> {
        let members = self.connection.members()?;
        let backups = match tokio::time::timeout(ANSWER_MAX, members.backups(&Request::Report)).await {
            Ok(report) => report?,
            // Whether the server or the place of its backups is silent shows below.
            Err(_) => {
                let failure =
                    Failure::new(Code::TimedOut, format!("they were not listed within {ANSWER_MAX:?}"));
                Report { failure: Some(failure), ..Report::default() }
            }
        };
        let servers = tokio::time::timeout(ANSWER_MAX, members.list()).await.map_err(|_| {
            Failure::new(Code::Unavailable, "the server does not answer")
                .fix("see its log, or ask another one with --server")
        })??;
        let certificates = certificates::list(&self.connection.data_dir, Timestamp::now())?;
        let mut facts = Facts { servers, backups, certificates, ..Facts::default() };
        let client = self.connection.client()?;
        facts.ask_api(&client, async { failing_pods(&client).await.ok() }).await;
        Ok(facts)
    }

    /// The advice of a finding, with commands that reach the cluster of this one.
    fn advice(&self, finding: &Value) -> Result<String, Failure> {
        let fix = text(&finding["fix"]);
        if let Some(local) = self.connection.local()? {
            if let Some(restart) = local.restart_of(text(&finding["server"])) {
                return Ok(restart);
            }
            match fix {
                LOG => return Ok(local.logs()),
                RECOVER => return Ok("start or connect the other servers".to_owned()),
                _ => {}
            }
        }
        let ends_with =
            |commands: &[&str]| commands.iter().any(|command| fix.contains(command)) && !fix.contains('`');
        Ok(match fix {
            _ if ends_with(&OF_OPERATORS) => format!("{fix}{}", self.connection.flags()),
            _ if ends_with(&OF_USERS) => format!("{fix}{}", self.connection.kubectl_flags()),
            _ => fix.to_owned(),
        })
    }
}

/// The text for a status in JSON. A server of `kontiki dev` reports nothing but its health.
fn page(status: &Value) -> Result<String, Failure> {
    let servers = Membership::deserialize(status).step("cannot read the answer of the server")?;
    let mut lines = vec![format!("Cluster       {}", line(text(&status["health"])))];
    if !servers.members.is_empty() {
        let tolerance =
            servers.may_fail().map_or("no quorum".to_owned(), |count| format!("{count} may fail"));
        lines.push(format!("Servers       {} voting, {tolerance}", servers.voters()));
        lines.extend(summary(status).iter().map(|one| line(one)));
        lines.push(format!("\n{}", member::table(&servers)));
    }
    let findings = items(&status["findings"]);
    for finding in findings.iter().take(FINDINGS_SHOWN_MAX) {
        // Messages contain what users wrote, which must not control the terminal.
        lines.push(format!("\n{}\n  next  {}", line(text(&finding["what"])), line(text(&finding["fix"]))));
    }
    lines.extend(
        (findings.len() > FINDINGS_SHOWN_MAX)
            .then(|| format!("\n-o json shows all {} findings", findings.len())),
    );
    Ok(lines.join("\n"))
}

fn summary(status: &Value) -> Vec<String> {
    let (workers, backups, store) = (&status["workers"], &status["backups"], &status["store"]);
    let seconds = |time: &Value| text(time).parse::<Timestamp>().ok().map(|time| format!("{time:.0}"));
    let mut lines = Vec::new();
    if let Some(nodes) = workers["nodes"].as_u64() {
        let [unready, pending, failing] =
            ["unreadyNodes", "pendingPods", "failingPods"].map(|list| items(&workers[list]).len());
        lines.push(format!("Nodes         {} of {nodes} Ready", nodes.saturating_sub(unready as u64)));
        let failing = if failing == 0 { String::new() } else { format!(", {failing} failing") };
        lines.push(format!("Pods          {pending} pending{failing}"));
    }
    let manifests = items(&status["manifests"]);
    if !manifests.is_empty() {
        let applied = manifests.iter().filter(|file| file["state"] == "applied").count();
        lines.push(format!("Manifests     {applied} of {} applied", manifests.len()));
    }
    let verified = if backups["last"]["verified"].is_null() { "not verified" } else { "verified" };
    let last = seconds(&backups["last"]["time"]).map(|time| format!("{time}, {verified}"));
    let archive = backups["archivesTo"].as_str().map(|dir| format!("; changes are archived to {dir}"));
    lines.push(format!("Backup        {}{}", last.as_deref().unwrap_or("none"), archive.unwrap_or_default()));
    if !store.is_null() {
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
    let expires = seconds(&status["certificates"][0]["expires"]);
    lines.extend(expires.map(|time| format!("Certificates  valid until {time} on this server")));
    lines
}
