//! A pod writes numbered records to two volumes of the default class, syncs and acknowledges them. One client backs the volumes
//! up and inspects each backup in new claims. Another one moves the volumes, and takes them back to the last backup.

mod journal;

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::journal::{CLAIMS, WriterJournal};
use crate::client::{WorkloadClient, items, name};
use crate::cluster::{AdminCommands, CommandExit, DESTINATION, NodeObserver, WorkloadRequest};
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, RunMicros, VolumeSubcommand};

const NAMESPACE: &str = "records";
const CLAIMS_PATH: &str = "/api/v1/namespaces/records/persistentvolumeclaims";
const PODS: &str = "/api/v1/namespaces/records/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";

const OPERATIONS: &str =
    "/api/v1/namespaces/kube-system/configmaps?labelSelector=kontiki.local/volume-operation";

const LOCK: &str = "kontiki.local/locked-by";
/// The beginning of the names of the claims and pods that inspect a backup.
const INSPECTION: &str = "inspection";
/// An inspection is given up after this time, because the host of its claims may be lost.
const READING_MAX: Duration = Duration::from_secs(40);
const RETRY: Duration = Duration::from_secs(1);

/// What both clients share.
struct RecordsWorkload {
    commands: Arc<dyn AdminCommands>,
    journal: WriterJournal,
    /// The number and the time of the last completed backup.
    last: watch::Sender<Option<(u64, String)>>,
    /// The node of the last writer, and a time before the last acknowledgement.
    writing: watch::Sender<(String, RunMicros)>,
}

pub async fn prepare(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let story = RecordsWorkload::new(&*nodes);
    std::fs::create_dir_all(&story.journal.0).expect("the folder of the cluster is writable");

    for claim in CLAIMS {
        let metadata = json!({"name": claim, "annotations": {"kontiki.local/backup-interval": "1m"}});
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}});

        client
            .create(CLAIMS_PATH, json!({"metadata": metadata, "spec": spec}))
            .await;
    }

    let labels = json!({"app": "writer"});
    let template = json!({"metadata": {"labels": labels}, "spec": story.journal.writer()});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}, "template": template});

    client
        .create(
            "/apis/apps/v1/namespaces/records/statefulsets",
            json!({"metadata": {"name": "writer"}, "spec": spec}),
        )
        .await;

    // No backup is empty, so an empty volume always means a loss.
    while !story.journal.lines(0).contains("synced") {
        sleep(RETRY / 4).await;
    }

    let settings = json!({"data": {"deleted-volumes-age": "1m"}});

    client
        .insist(
            WorkloadRequest::patch(&format!("{CONFIG_MAPS}/kontiki-settings"), settings),
            None,
        )
        .await;

    let destination = story.destination();

    while story
        .command(&mut client, &["backup", "schedule", &destination])
        .await
        .outcome()
        != EntryOutcome::Ok
    {
        sleep(RETRY).await;
    }
}

pub async fn run(client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let story = RecordsWorkload::new(&*nodes);

    let see = |entry: &HistoryEntry| {
        story.writing.send_modify(|(holder, time)| match &entry.fact {
            HistoryFact::Opened { node, .. } => holder.clone_from(node),
            _ => *time = entry.began,
        });
    };

    tokio::select! {
        () = story.journal.follow(client.history.clone(), see) => {}
        () = story.play(client) => {}
    }
}

impl RecordsWorkload {
    fn new(nodes: &dyn NodeObserver) -> Self {
        let commands = nodes.commands().expect("the workload runs on real hosts only");
        let journal = WriterJournal(commands.shared("journal"));

        Self {
            commands,
            journal,
            last: watch::Sender::default(),
            writing: watch::Sender::default(),
        }
    }

    async fn play(&self, mut client: WorkloadClient) {
        let mut other = client.fork();

        let backing_up = async {
            while other.goes_on(2_000).await {
                self.back_up(&mut other).await;
            }
        };

        let changing = async {
            let mut is_restore_due = false;

            while client.goes_on(2_000).await {
                if is_restore_due {
                    self.restore(&mut client).await;
                } else {
                    self.move_and_maybe_cancel(&mut client).await;
                }

                is_restore_due = !is_restore_due;
            }
        };

        tokio::join!(backing_up, changing);

        // Without faults, each operation has to work. Each new writer shows what the previous one has left.
        self.settle(&mut client).await;

        while !self.back_up(&mut client).await {
            sleep(RETRY).await;
        }

        while !self.move_away(&mut client).await {}
        while !self.restore(&mut client).await {}
    }

    /// Makes a backup and inspects it. Returns whether both have completed.
    async fn back_up(&self, client: &mut WorkloadClient) -> bool {
        let backup = client.unique();
        let destination = self.destination();

        let exit = self
            .operate(
                client,
                VolumeSubcommand::Backup(backup),
                &["backup", "create", &destination, "-o", "json"],
            )
            .await;

        if exit.outcome() != EntryOutcome::Ok {
            return false;
        }

        let time = instant(&exit.json)
            .expect("a completed backup names the time of its volumes")
            .to_string();

        self.last.send_replace(Some((backup, time.clone())));
        let began = client.history.now();
        let is_read = self.inspect(client, backup, &time).await;

        if is_read {
            client.history.since(
                began,
                EntryOutcome::Ok,
                HistoryFact::Inspected {
                    backup,
                    found: self.journal.contents(backup),
                },
            );
        }

        for collection in [PODS, CLAIMS_PATH] {
            while !delete_inspections(client, collection).await {
                sleep(RETRY / 2).await;
            }
        }

        is_read
    }

    async fn inspect(&self, client: &mut WorkloadClient, backup: u64, time: &str) -> bool {
        let names = CLAIMS.map(|claim| format!("{INSPECTION}-{backup}-{claim}"));

        for (claim, new) in CLAIMS.iter().zip(&names) {
            let source = format!("pvc/{claim}");

            let words = [
                "restore",
                "--volumes",
                "--at",
                time,
                &source,
                "-n",
                NAMESPACE,
                "--into",
                new,
            ];

            if self.command(client, &words).await.outcome() != EntryOutcome::Ok {
                return false;
            }

            client
                .create(
                    PODS,
                    json!({"metadata": {"name": new}, "spec": self.journal.reader(backup, new, claim)}),
                )
                .await;
        }

        let reading = async {
            for name in &names {
                client
                    .until(&format!("{PODS}/{name}"), |pod| {
                        pod["status"]["phase"] == "Succeeded"
                    })
                    .await;
            }
        };

        timeout(READING_MAX, reading).await.is_ok()
    }

    async fn move_and_maybe_cancel(&self, client: &mut WorkloadClient) {
        let mut other = client.fork();
        let is_cancelled = client.random.below(4) == 0;

        let cancelling = async {
            if is_cancelled && other.goes_on(1_500).await {
                let list = other.drive(WorkloadRequest::get(OPERATIONS)).await.body;

                for operation in items(&list)
                    .iter()
                    .filter(|operation| unfinished(operation) == Some("move".into()))
                {
                    let path = format!("{CONFIG_MAPS}/{}", name(operation));

                    other
                        .drive(WorkloadRequest::patch(&path, json!({"data": {"cancel": "true"}})))
                        .await;
                }
            }
        };

        tokio::join!(self.move_away(client), cancelling);
    }

    async fn move_away(&self, client: &mut WorkloadClient) -> bool {
        let nodes = client.until("/api/v1/nodes", |_| true).await;
        let holder = self.writing.borrow().0.clone();

        let others: Vec<&str> = items(&nodes)
            .iter()
            .map(name)
            .filter(|node| *node != holder)
            .collect();

        let Some(to) = others.get(client.random.below(others.len().max(1) as u64) as usize) else {
            return false;
        };

        let words = [
            "volume", "move", CLAIMS[0], CLAIMS[1], "-n", NAMESPACE, "--to", to,
        ];

        let exit = self.operate(client, VolumeSubcommand::Move, &words).await;
        self.settle(client).await;
        exit.outcome() == EntryOutcome::Ok
    }

    async fn restore(&self, client: &mut WorkloadClient) -> bool {
        let Some((backup, time)) = self.last.borrow().clone() else {
            return false;
        };

        let words = ["restore", "--volumes", "--at", &time, "-n", NAMESPACE];

        let exit = self
            .operate(client, VolumeSubcommand::Restore(backup), &words)
            .await;

        self.settle(client).await;
        exit.outcome() == EntryOutcome::Ok
    }

    /// Waits until no operation changes the volumes, none is locked, and a pod writes to them.
    async fn settle(&self, client: &mut WorkloadClient) {
        let began = client.history.now();
        let is_harmless = |operation: &Value| unfinished(operation).is_none_or(|kind| kind == "backup");

        client
            .until(OPERATIONS, |list| items(list).iter().all(is_harmless))
            .await;

        let is_unlocked = |volume: &Value| volume["metadata"]["annotations"][LOCK].is_null();

        client
            .until("/api/v1/persistentvolumes", |list| {
                items(list).iter().all(is_unlocked)
            })
            .await;

        client
            .history
            .since(began, EntryOutcome::Ok, HistoryFact::Settled);

        let now = client.history.now();
        let mut writing = self.writing.subscribe();

        writing
            .wait_for(|(_, time)| *time > now)
            .await
            .map(drop)
            .expect("the story has the sender");
    }

    async fn operate(
        &self,
        client: &mut WorkloadClient,
        operation: VolumeSubcommand,
        words: &[&str],
    ) -> CommandExit {
        let began = client.history.now();
        let exit = self.command(client, words).await;

        client
            .history
            .since(began, exit.outcome(), HistoryFact::Operated(operation));

        exit
    }

    async fn command(&self, client: &mut WorkloadClient, words: &[&str]) -> CommandExit {
        client.move_on();
        let began = client.history.now();
        let exit = self.commands.run(client.server, words).await;

        client
            .history
            .since(began, exit.outcome(), HistoryFact::Request(exit.text.clone()));

        exit
    }

    fn destination(&self) -> String {
        self.commands.shared(DESTINATION).display().to_string()
    }
}

/// Returns whether the collection had no object of an inspection any more.
async fn delete_inspections(client: &mut WorkloadClient, collection: &str) -> bool {
    let list = client.until(collection, |_| true).await;

    let names: Vec<&str> = items(&list)
        .iter()
        .map(name)
        .filter(|name| name.starts_with(INSPECTION))
        .collect();

    for name in &names {
        client
            .drive(WorkloadRequest::delete(&format!("{collection}/{name}")))
            .await;
    }

    names.is_empty()
}

/// The kind of an operation that has not ended.
fn unfinished(config_map: &Value) -> Option<Value> {
    let mut record: Value = serde_json::from_str(config_map["data"]["record"].as_str()?).ok()?;
    let has_ended = matches!(record["phase"].as_str(), Some("done" | "failed" | "cancelled"));
    (!has_ended).then(|| record["kind"].take())
}

/// The latest time that `kontiki backup create` names for one of the two claims.
fn instant(output: &Value) -> Option<jiff::Timestamp> {
    let claims = output["operations"]
        .as_array()?
        .iter()
        .filter_map(|operation| operation["claims"].as_array())
        .flatten();

    let own = claims.filter(|claim| CLAIMS.iter().any(|name| claim["name"] == *name));
    own.filter_map(|claim| claim["time"].as_str()?.parse().ok()).max()
}
