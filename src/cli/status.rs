//! `kontiki status`: asks one of the servers of a cluster for its health, or for that of a namespace, and prints the answer.

mod namespace;

use std::time::Duration;

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use command::terminal::line;
use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_cluster::peers::MemberList;
use kontiki_health::status::{ClusterHealth, FindingName, LOG, RECOVER, RENEW, RESTART, age};
use netproxy::views::{items, text};
use serde::Deserialize as _;
use values::command_line;

use super::history::evidence;
use super::member::{self, ConnectionFlags, OutputFormat};
use super::table;

const INCIDENTS_SHOWN_MAX: usize = 20;
/// Further symptoms of one cause are only counted.
const SYMPTOMS_SHOWN_MAX: usize = 10;

/// The commands in advice that find their cluster as this one does, and those that only know kubeconfigs.
const OF_OPERATORS: [&str; 8] = [
    "kontiki member ",
    "kontiki backup schedule ",
    "kontiki backup create ",
    "kontiki cert ",
    "kontiki secrets ",
    "kontiki token ",
    "kontiki upgrade ",
    "kontiki volume ",
];

const OF_USERS: [&str; 8] = [
    "kubectl ",
    "kontiki revert ",
    "kontiki undelete ",
    "kontiki image ",
    "kontiki notify ",
    "kontiki config ",
    "kontiki top ",
    "kontiki history ",
];

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    /// Check only this namespace, for which the role view is enough.
    #[arg(short, long, value_parser = super::export::namespace)]
    namespace: Option<String>,
    /// Wait at most this long until the namespace is healthy, as after a deployment.
    #[arg(long, value_name = "DURATION", requires = "namespace", value_parser = super::access::duration)]
    wait: Option<Duration>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
    #[command(flatten)]
    connection: ConnectionFlags,
}

impl StatusArgs {
    pub(super) fn run(mut self) -> Result<(), Failure> {
        self.connection = self.connection.reading();

        let mut json =
            run(self.ask()).map_err(|failure| self.connection.missing_disk().unwrap_or(failure))?;

        for finding in json
            .get_mut("findings")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            finding["fix"] = json!(self.advice(finding)?);
        }

        self.output.print(&json, &page(&json)?)?;

        let checked = match json["namespace"].as_str() {
            Some(namespace) => format!("the namespace {}", line(namespace)),
            None => "the cluster".to_owned(),
        };

        match text(&json["health"]) {
            "healthy" => Ok(()),
            "degraded" => Err(Failure::new(
                FailureCode::Degraded,
                format!("{checked} is degraded"),
            )),
            "unknown" => Err(Failure::new(
                FailureCode::Unknown,
                format!("the health of {checked} is unknown"),
            )),
            _ => Err(Failure::new(
                FailureCode::Unavailable,
                format!("{checked} is unavailable"),
            )),
        }
    }

    async fn ask(&self) -> Result<Value, Failure> {
        if let Some(name) = &self.namespace {
            return namespace::wait(&self.connection.api()?, name, self.wait.unwrap_or_default()).await;
        }

        match self.connection.members()?.status().await {
            Err(refusal) if refusal.is(FailureCode::Permission) && !self.connection.is_on_server()? => {
                namespace::of_user(&self.connection.api()?, refusal).await
            }
            answer => answer,
        }
    }

    /// The advice of a finding, with commands that reach the cluster of this one.
    fn advice(&self, finding: &Value) -> Result<String, Failure> {
        let fix = text(&finding["fix"]);

        if let Some(local) = self.connection.local()? {
            if let Some(restart) = local.restart_of(text(&finding["server"])) {
                return Ok(restart);
            }

            if fix == RECOVER {
                return Ok("start or connect the other servers".to_owned());
            }

            if let Some((before, role)) = fix.split_once("kontiki token create --role ") {
                return Ok(format!("{before}{}", local.addition(role)));
            }

            let host = text(&finding["subject"])
                .strip_prefix("server/")
                .unwrap_or_default();

            let renew = command_line!("kontiki cert rotate{}", self.connection.flags()).to_string();

            for (of_host, of_machine) in [
                (LOG, local.logs()),
                (RESTART, local.restart(host)),
                (RENEW, renew),
            ] {
                if let Some((before, _)) = fix.split_once(of_host) {
                    let before = before
                        .strip_suffix(&format!(" on {host}: "))
                        .map_or(before.to_owned(), |rest| format!("{rest}: "));

                    return Ok(before + &of_machine);
                }
            }
        }

        // Both commands of a repair need the flags.
        if !finding["changes"].is_null() || fix.starts_with("kubectl ") {
            let commands: Vec<_> = fix
                .split(" && ")
                .map(|command| self.with_flags(command))
                .collect();
            return Ok(commands.join(" && "));
        }

        Ok(self.with_flags(fix))
    }

    /// Advice that ends with a command, with the flags for the cluster of this one.
    fn with_flags(&self, fix: &str) -> String {
        // A command with sudo is for the host that the advice names.
        let ends_with = |commands: &[&str]| {
            commands.iter().any(|command| fix.contains(command))
                && !fix.contains('`')
                && !fix.contains("sudo ")
        };

        match fix {
            _ if fix.starts_with("helm ") => {
                let flags = self.connection.kubectl_flags().to_string();
                format!("{fix}{}", flags.replacen(" --context ", " --kube-context ", 1))
            }
            _ if ends_with(&OF_OPERATORS) => format!("{fix}{}", self.connection.flags()),
            _ if ends_with(&OF_USERS) => format!("{fix}{}", self.connection.kubectl_flags()),
            _ => fix.to_owned(),
        }
    }
}

/// The text for a status in JSON. A server of `kontiki dev` has no members.
fn page(status: &Value) -> Result<String, Failure> {
    let (title, servers) = match status["namespace"].as_str() {
        Some(namespace) => (format!("Namespace     {namespace}:"), MemberList::default()),
        None => (
            "Cluster      ".to_owned(),
            MemberList::deserialize(status).step("cannot read the answer of the server")?,
        ),
    };

    let mut lines = vec![line(&format!("{title} {}", headline(status)))];

    if !servers.members.is_empty() {
        let tolerance = servers
            .may_fail()
            .map_or("no quorum".to_owned(), |count| format!("{count} may fail"));

        let voting = servers.voters() - servers.witnesses();
        let witnesses = member::and_witnesses(&servers);
        lines.push(format!("Servers       {voting} voting{witnesses}, {tolerance}"));
    }

    lines.extend(summary(status).iter().map(|one| line(one)));

    if !servers.members.is_empty() {
        lines.push(format!("\n{}", member::table(&servers)));
    }

    let findings = items(&status["findings"]);
    let incidents: Vec<_> = findings.chunk_by(|_, next| !next["cause"].is_null()).collect();

    lines.extend(
        incidents
            .iter()
            .take(INCIDENTS_SHOWN_MAX)
            .map(|findings| incident(findings)),
    );

    let is_cut = incidents.len() > INCIDENTS_SHOWN_MAX;
    lines.extend(is_cut.then(|| format!("\n-o json shows all {} findings", findings.len())));
    lines.extend(evidence::recovered(status));
    Ok(lines.join("\n"))
}

/// The health, which says nothing about a workload that has been without a ready pod only for a moment.
fn headline(status: &Value) -> String {
    let health = text(&status["health"]);

    match items(&status["workers"]["unreadyWorkloads"]) {
        _ if health != ClusterHealth::Healthy.as_str() => health.to_owned(),
        [] => health.to_owned(),
        [only] => {
            let [kind, namespace, name] = ["reason", "namespace", "name"].map(|field| text(&only[field]));
            format!("{health}, but {kind} {namespace}/{name} has no ready pod")
        }
        several => format!("{health}, but {} workloads have no ready pod", several.len()),
    }
}

/// `2m ago by helm (user ci): image web:1 → web:2`
fn change_line(change: &Value) -> String {
    let time = text(&change["time"]).parse().unwrap_or_default();
    let [client, user, what] = ["client", "user", "what"].map(|field| text(&change[field]));

    let author = match (client, user) {
        (_, "") => String::new(),
        ("", _) => format!(" by user {user}"),
        _ => format!(" by {client} (user {user})"),
    };

    line(&format!("{} ago{author}: {what}", age(time, Timestamp::now())))
}

/// A finding, its symptoms, the changes before it, and the next step.
fn incident(findings: &[Value]) -> String {
    // Messages contain what users wrote, which must not control the terminal.
    let field = |finding: &Value, name: &str| line(text(&finding[name]));

    let head = |finding: &Value| {
        let [severity, name, what] = ["severity", "name", "what"].map(|name| field(finding, name));
        format!("{severity} {name}: {what}")
    };

    let (cause, symptoms) = findings.split_first().expect("a chunk is not empty");
    let has_next_step = |symptom: &&Value| symptom["cause"]["hasNextStep"] == true;
    let mut lines = vec![format!("\n{}", head(cause))];
    let mut others = 0;

    for (number, symptom) in symptoms.iter().enumerate() {
        match number < SYMPTOMS_SHOWN_MAX || symptom["name"] == FindingName::VolumeLost.as_str() {
            true => lines.push(format!("  {}", head(symptom))),
            false => others += 1,
        }
    }

    lines.extend((others > 0).then(|| format!("  and {others} more; -o json shows them")));

    let mut steps: Vec<_> = symptoms
        .iter()
        .filter(has_next_step)
        .map(|symptom| field(symptom, "fix"))
        .collect();

    steps.dedup();
    steps.extend(steps.is_empty().then(|| field(cause, "fix")));

    let changes = items(&cause["changes"]);
    let next = if changes.is_empty() { "next" } else { "next   " };

    lines.extend(
        changes
            .iter()
            .map(|change| format!("  changed  {}", change_line(change))),
    );
    lines.extend(steps.iter().map(|step| format!("  {next}  {step}")));
    lines.join("\n")
}

fn summary(status: &Value) -> Vec<String> {
    let workers = &status["workers"];
    let backups = &status["backups"];
    let store = &status["store"];

    let seconds = |time: &Value| {
        text(time)
            .parse::<Timestamp>()
            .ok()
            .map(|time| format!("{time:.0}"))
    };

    let mut lines = Vec::new();

    if let Some(nodes) = workers["nodes"].as_u64() {
        let [unready, pending, failing] =
            ["unreadyNodes", "pendingPods", "failingPods"].map(|list| items(&workers[list]).len());

        lines.push(format!(
            "Nodes         {} of {nodes} Ready",
            nodes.saturating_sub(unready as u64)
        ));

        let failing = if failing == 0 {
            String::new()
        } else {
            format!(", {failing} failing")
        };

        lines.push(format!("Pods          {pending} pending{failing}"));
    }

    let manifests = items(&status["manifests"]);

    if !manifests.is_empty() {
        let applied = manifests.iter().filter(|file| file["state"] == "applied").count();
        lines.push(format!("Manifests     {applied} of {} applied", manifests.len()));
    }

    let verified = if backups["last"]["verified"].is_null() {
        "not verified"
    } else {
        "verified"
    };

    let last = seconds(&backups["last"]["time"]).map(|time| format!("{time}, {verified}"));

    let archive = backups["archivesTo"]
        .as_str()
        .map(|dir| format!("; changes are archived to {dir}"));

    if !backups.is_null() {
        lines.push(format!(
            "Backup        {}{}",
            last.as_deref().unwrap_or("none"),
            archive.unwrap_or_default()
        ));
    }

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
