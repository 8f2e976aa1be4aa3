//! An administrator asks every server for the status, with the command and as the web page does. The cluster is otherwise
//! idle. It has one pod with a volume, and the backups that the status recommends, so that nothing is left to report.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::pods;
use crate::client::{WorkloadClient, items, name};
use crate::cluster::{
    AdminCommands, DESTINATION, NoReplyError, NodeObserver, STATUS, VOLUME_HOST, WorkloadRequest,
};
use crate::history::{EntryOutcome, FindingKey, HistoryEntry, HistoryFact, StatusInterface};

/// The average pause between two questions of one observer. The questions must not load the cluster.
const PAUSE_MS: u64 = 3_000;
/// A server that hangs is asked again after this time.
const ANSWER_MAX: Duration = Duration::from_secs(25);
/// How long the findings of the preparation may remain. Those that remain longer are recorded, and break the promise.
const SETTLING_MAX: Duration = Duration::from_secs(90);
const RETRY: Duration = Duration::from_secs(2);
const INTERFACES: [StatusInterface; 2] = [StatusInterface::Command, StatusInterface::Page];

pub async fn prepare(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let commands = nodes.commands().expect("the workload runs on real hosts only");
    let hosts = client.until("/api/v1/nodes", |_| true).await;

    if items(&hosts).iter().any(|node| name(node) == VOLUME_HOST) {
        create_volume(&mut client).await;
    }

    let destination = commands.shared(DESTINATION).display().to_string();

    for verb in ["schedule", "create"] {
        loop {
            let exit = commands.run(0, &["backup", verb, &destination]).await;

            client.history.since(
                client.history.now(),
                exit.outcome(),
                HistoryFact::Request(exit.text.clone()),
            );

            if exit.outcome() == EntryOutcome::Ok {
                break;
            }

            sleep(RETRY).await;
        }
    }

    let settling = async {
        for server in 0..client.servers.count() {
            for interface in INTERFACES {
                loop {
                    let (status, _) = ask(&client, &*commands, server, interface).await;

                    if status["findings"] == json!([]) {
                        break;
                    }

                    verify_if_advised(&*commands, server, &status).await;
                    sleep(RETRY).await;
                }
            }
        }
    };

    let _ = timeout(SETTLING_MAX, settling).await;
}

pub async fn run(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let commands = nodes.commands().expect("the workload runs on real hosts only");
    let observers = (0..client.servers.count()).flat_map(|server| INTERFACES.map(|one| (server, one)));

    join_all(observers.map(|(server, interface)| observe(client.fork(), &*commands, server, interface)))
        .await;
}

/// The pod prefers its host and does not require it, so that it can follow a recovered volume.
async fn create_volume(client: &mut WorkloadClient) {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}});
    let claim = json!({"metadata": {"name": "data"}, "spec": spec});

    client
        .create("/api/v1/namespaces/status/persistentvolumeclaims", claim)
        .await;

    let container = json!({
        "command": ["sh", "-c", "echo kept >/data/file; sync /data/file; exec sleep 99999"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });

    let mut set = pods::controller("user", 1, container, 1);
    let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [VOLUME_HOST]});
    let preferred = json!([{"weight": 100, "preference": {"matchExpressions": [host]}}]);
    let pod = &mut set["spec"]["template"]["spec"];
    pod["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
    pod["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);

    client
        .create("/apis/apps/v1/namespaces/status/statefulsets", set)
        .await;

    let runs = |pod: &Value| pod["status"]["phase"] == "Running" && pod["spec"]["nodeName"] == VOLUME_HOST;

    client
        .until("/api/v1/namespaces/status/pods", |list| {
            items(list).iter().any(runs)
        })
        .await;
}

async fn observe(
    mut client: WorkloadClient,
    commands: &dyn AdminCommands,
    server: usize,
    interface: StatusInterface,
) {
    loop {
        let began = client.history.now();
        let (status, failure) = ask(&client, commands, server, interface).await;
        let (outcome, fact) = reported(interface, &status, failure);
        let ended = client.history.now();

        client.history.record(HistoryEntry {
            began,
            ended,
            server: Some(server),
            outcome,
            fact,
        });

        if interface == StatusInterface::Command {
            verify_if_advised(commands, server, &status).await;
        }

        if !client.goes_on(PAUSE_MS).await {
            return;
        }
    }
}

/// A server may begin a new backup after a fault, and the status recommends to verify each.
async fn verify_if_advised(commands: &dyn AdminCommands, server: usize, status: &Value) {
    let mut findings = status["findings"].as_array().into_iter().flatten();

    if let Some(finding) = findings.find(|finding| finding["name"] == "BackupNotVerified") {
        let advice = finding["fix"]
            .as_str()
            .unwrap_or_default()
            .split(" --server ")
            .next()
            .unwrap_or_default();

        commands
            .run(server, &advice.split(' ').skip(1).collect::<Vec<_>>())
            .await;
    }
}

/// The answer, and the text that explains it if it is no status.
async fn ask(
    client: &WorkloadClient,
    commands: &dyn AdminCommands,
    server: usize,
    interface: StatusInterface,
) -> (Value, String) {
    let asking = async {
        match interface {
            StatusInterface::Command => {
                let exit = commands.run(server, &["status", "-o", "json"]).await;
                (exit.json, exit.text)
            }
            StatusInterface::Page => {
                let mut reply = client.servers.send(server, WorkloadRequest::get(STATUS)).await;

                // The server may have closed an idle connection. A browser then uses a new one.
                if reply == Err(NoReplyError::Unanswered) {
                    reply = client.servers.send(server, WorkloadRequest::get(STATUS)).await;
                }

                match reply {
                    Ok((200, status)) => (status, String::new()),
                    other => (Value::Null, format!("{other:?}")),
                }
            }
        }
    };

    timeout(ANSWER_MAX, asking)
        .await
        .unwrap_or_else(|_| (Value::Null, "no answer".to_owned()))
}

fn reported(interface: StatusInterface, status: &Value, failure: String) -> (EntryOutcome, HistoryFact) {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let health = text(&status["health"]);

    let Some(all) = status["findings"].as_array() else {
        return (
            EntryOutcome::Failed,
            HistoryFact::Reported {
                interface,
                health,
                findings: Vec::new(),
                text: failure,
            },
        );
    };

    let findings = all.iter().map(|one| FindingKey {
        name: text(&one["name"]),
        subject: text(&one["subject"]),
    });

    let messages: Vec<String> = all.iter().map(|finding| text(&finding["what"])).collect();

    (
        EntryOutcome::Ok,
        HistoryFact::Reported {
            interface,
            health,
            findings: findings.collect(),
            text: messages.join("; "),
        },
    )
}
