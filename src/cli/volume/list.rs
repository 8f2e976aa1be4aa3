//! `kontiki volume list`: the claims with their size, use, node, last backup and operation.
//!
//! Only the list of claims is required. What the user may not read, or a node does not report in time, is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::directories;
use api_objects::tree::{list_at, str_at};
use api_objects::volume_backups::VolumeBackupStatus;
use api_objects::volume_operations::{LABEL, OperationSummary};
use clap::Args;
use command::failure::{Failure, FailureCode};
use command::process::run;
use futures::StreamExt as _;
use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_health::status::age;
use serde::Serialize;

use crate::cli::api::{JSON, UserClient};
use crate::cli::member::{ConnectionFlags, OutputFormat};
use crate::cli::table::{size, table};

/// Time after which the use of a node's volumes is left out, so that a silent node does not delay the list.
const ANSWER_MAX: Duration = Duration::from_secs(6);
/// Number of requests for the use of volumes at the same time.
const REQUESTS_MAX: usize = 32;

const HEAD: [&str; 7] = [
    "NAMESPACE",
    "CLAIM",
    "SIZE",
    "USED",
    "NODE",
    "LAST BACKUP",
    "OPERATION",
];

#[derive(Debug, Args)]
pub(in crate::cli) struct VolumeListArgs {
    /// Namespace; by default that of the context.
    #[arg(short, long)]
    namespace: Option<String>,
    /// List the claims of all namespaces.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
    #[command(flatten)]
    connection: ConnectionFlags,
}

/// A claim. `None` is unknown, or does not apply.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClaimRow<'a> {
    namespace: &'a str,
    claim: &'a str,
    phase: &'a str,
    volume: Option<&'a str>,
    bytes: Option<i64>,
    used_bytes: Option<u64>,
    node: Option<&'a str>,
    /// Only built-in volumes have one.
    backup: Option<VolumeBackupStatus>,
    /// The running operation, or else the last one if it has failed.
    operation: Option<&'a OperationSummary>,
}

/// The namespace and the name of a claim.
type ClaimName = (String, String);

impl VolumeListArgs {
    pub(in crate::cli) fn run(mut self) -> Result<(), Failure> {
        self.connection = self.connection.reading();
        let api = self.connection.api()?;

        let within = match self.namespace.as_deref().unwrap_or(api.namespace()) {
            _ if self.all_namespaces => "/api/v1".to_owned(),
            name if name.is_empty() || name.contains('/') => {
                return Err(Failure::new(
                    FailureCode::Usage,
                    format!("{name:?} is not the name of a namespace"),
                ));
            }
            name => format!("/api/v1/namespaces/{name}"),
        };

        run(Box::pin(self.list(&api, &within)))
    }

    async fn list(&self, api: &UserClient, within: &str) -> Result<(), Failure> {
        let claims = api.get(&format!("{within}/persistentvolumeclaims"), &[]).await?;
        let pods = format!("{within}/pods");

        let (volumes, records, pods) = futures::try_join!(
            permitted(api, "/api/v1/persistentvolumes", &[]),
            permitted(
                api,
                "/api/v1/namespaces/kube-system/configmaps",
                &[("labelSelector", LABEL)]
            ),
            permitted(api, &pods, &[("fieldSelector", "status.phase=Running")]),
        )?;

        let volumes = api_objects::tree::by_text(list_at(&volumes, "items"), "spec.claimRef.uid");

        let operations: Vec<OperationSummary> = list_at(&records, "items")
            .iter()
            .filter_map(OperationSummary::of)
            .collect();

        let users = users(list_at(&pods, "items"));
        let operations = latest(&operations);
        let used = measure(api, &users).await;

        let rows = list_at(&claims, "items").iter().map(|claim| {
            let name = name_of(&claim["metadata"]);
            let mut row = ClaimRow::of(claim, volumes.get(str_at(claim, "metadata.uid")).copied());

            row.node = row
                .node
                .or_else(|| users.get(&name).map(|pod| str_at(pod, "spec.nodeName")));

            ClaimRow {
                used_bytes: used.get(&name).copied(),
                operation: operations.get(&name).copied(),
                ..row
            }
        });

        let rows: Vec<ClaimRow<'_>> = rows.collect();

        self.output
            .print(&json!({ "claims": rows }), &self.text(&rows, Timestamp::now()))
    }

    fn text(&self, rows: &[ClaimRow<'_>], now: Timestamp) -> String {
        if rows.is_empty() {
            let more = if self.all_namespaces {
                ""
            } else {
                " in this namespace; -A lists all namespaces"
            };

            return format!("There are no claims{more}.");
        }

        let first = usize::from(!self.all_namespaces);

        let mut text = table(
            &HEAD[first..],
            rows.iter().map(|row| row.cells(now)[first..].to_vec()),
        );

        let notes: Vec<String> = rows.iter().flat_map(ClaimRow::notes).collect();

        if !notes.is_empty() {
            text = format!("{text}\n\n{}", notes.join("\n"));
        }

        text
    }
}

impl<'a> ClaimRow<'a> {
    fn of(claim: &'a Value, volume: Option<&'a Value>) -> Self {
        let bytes = |path: &str| values::quantity::whole(str_at(claim, path));
        let own = volume.filter(|volume| Dataset::of(volume).is_some());

        Self {
            namespace: str_at(claim, "metadata.namespace"),
            claim: str_at(claim, "metadata.name"),
            phase: str_at(claim, "status.phase"),
            volume: claim["spec"]["volumeName"].as_str(),
            bytes: bytes("status.capacity.storage").or_else(|| bytes("spec.resources.requests.storage")),
            used_bytes: None,
            node: own.map(directories::hostname),
            backup: own.map(VolumeBackupStatus::of),
            operation: None,
        }
    }

    fn cells(&self, now: Timestamp) -> [String; 7] {
        let backup = self
            .backup
            .as_ref()
            .map(|VolumeBackupStatus { last, failure, .. }| {
                let last = last
                    .as_ref()
                    .map(|last| format!("{} ago, paused {} ms", age(last.time, now), last.pause_ms));

                format!(
                    "{}{}",
                    last.as_deref().unwrap_or("none"),
                    if failure.is_some() { ", failing" } else { "" }
                )
            });

        let operation = self.operation.map(|operation| {
            let OperationSummary {
                id,
                kind,
                phase,
                progress,
                ..
            } = operation;

            let percent = progress.bytes.saturating_mul(100).checked_div(progress.total);

            let percent = percent
                .filter(|_| !operation.is_finished())
                .map(|percent| format!(" {} %", percent.min(100)));

            format!("{kind} {id}: {phase}{}", percent.unwrap_or_default())
        });

        let scheduled = self
            .backup
            .as_ref()
            .and_then(|status| status.progress(now))
            .map(
                |running| match running.bytes.saturating_mul(100).checked_div(running.total) {
                    Some(percent) => format!("scheduled backup: {} %", percent.min(100)),
                    None => "scheduled backup".to_owned(),
                },
            );

        [
            Some(self.namespace.to_owned()),
            Some(self.claim.to_owned()),
            self.bytes.map(|bytes| size(&bytes.into())),
            self.used_bytes.map(|bytes| size(&bytes.into())),
            self.node.map(str::to_owned),
            backup,
            operation.or(scheduled),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }

    /// The texts that are too long for a cell.
    fn notes(&self) -> Vec<String> {
        let failure = self.backup.as_ref().and_then(|status| status.failure.as_ref());
        let failure = failure.map(|text| format!("the backup has failed: {text}"));
        let operation = self.operation.filter(|operation| !operation.message.is_empty());

        let message = operation.map(
            |OperationSummary {
                 kind, id, message, ..
             }| format!("{kind} {id}: {message}"),
        );

        let line =
            |text: String| command::terminal::line(&format!("{}/{}: {text}", self.namespace, self.claim));

        failure.into_iter().chain(message).map(line).collect()
    }
}

/// A list; null if the user may not read it.
async fn permitted(api: &UserClient, path: &str, query: &[(&str, &str)]) -> Result<Value, Failure> {
    match api.quietly(path, query, JSON).await {
        Err(failure) if failure.is(FailureCode::Permission) => Ok(Value::Null),
        answer => answer,
    }
}

fn name_of(reference: &Value) -> ClaimName {
    (
        str_at(reference, "namespace").to_owned(),
        str_at(reference, "name").to_owned(),
    )
}

/// One pod for each claim that is in use.
fn users(pods: &[Value]) -> BTreeMap<ClaimName, &Value> {
    let claims = pods.iter().flat_map(|pod| {
        list_at(pod, "spec.volumes").iter().filter_map(move |volume| {
            let (namespace, name) = name_of(&pod["metadata"]);

            let claim = match volume["ephemeral"].is_object() {
                true => format!("{name}-{}", str_at(volume, "name")),
                false => volume["persistentVolumeClaim"]["claimName"].as_str()?.to_owned(),
            };

            Some(((namespace, claim), pod))
        })
    });

    claims.collect()
}

/// The operation to show for each claim. One that has begun hides those that wait for it.
fn latest(operations: &[OperationSummary]) -> BTreeMap<ClaimName, &OperationSummary> {
    let mut sorted: Vec<&OperationSummary> = operations.iter().collect();

    sorted.sort_by_key(|one| {
        (
            !one.is_finished(),
            !one.is_finished() && one.phase != "pending",
            one.updated,
        )
    });

    let claims = sorted.into_iter().flat_map(|one| {
        one.claims
            .iter()
            .map(move |claim| ((one.namespace.clone(), claim.name.clone()), one))
    });

    let mut all: BTreeMap<ClaimName, &OperationSummary> = claims.collect();
    all.retain(|_, one| !one.is_finished() || one.phase == "failed");
    all
}

/// The bytes in use, from the nodes of the pods.
async fn measure(api: &UserClient, users: &BTreeMap<ClaimName, &Value>) -> BTreeMap<ClaimName, u64> {
    let mut nodes = BTreeMap::<&str, BTreeMap<&str, &str>>::new();

    for ((namespace, _), pod) in users {
        nodes
            .entry(str_at(pod, "spec.nodeName"))
            .or_default()
            .insert(namespace, str_at(pod, "metadata.name"));
    }

    let asked = futures::stream::iter(&nodes)
        .map(|(node, pods)| tokio::time::timeout(ANSWER_MAX, ask(api, node, pods)));

    let answers: Vec<_> = asked.buffer_unordered(REQUESTS_MAX).collect().await;
    answers.into_iter().flatten().flatten().collect()
}

/// `pods` has one pod of the node for each namespace. A user who may not reach the node asks through them.
async fn ask(api: &UserClient, node: &str, pods: &BTreeMap<&str, &str>) -> BTreeSet<(ClaimName, u64)> {
    if let Ok(summary) = api
        .quietly(&format!("/api/v1/nodes/{node}/proxy/stats/summary"), &[], JSON)
        .await
    {
        let volumes = list_at(&summary, "pods")
            .iter()
            .flat_map(|pod| list_at(pod, "volume"));

        let claims = volumes.filter(|volume| volume["pvcRef"].is_object());

        return claims
            .filter_map(|volume| Some((name_of(&volume["pvcRef"]), volume["usedBytes"].as_u64()?)))
            .collect();
    }

    let mut used = BTreeSet::new();

    for (namespace, pod) in pods {
        let query = [("namespace", *namespace), ("pod", *pod)];

        let answer = api
            .quietly("/kontiki/v1/claim-usage", &query, JSON)
            .await
            .unwrap_or_default();

        used.extend(list_at(&answer, "claims").iter().filter_map(|claim| {
            Some((
                ((*namespace).to_owned(), str_at(claim, "name").to_owned()),
                claim["usedBytes"].as_u64()?,
            ))
        }));
    }

    used
}

#[cfg(test)]
mod tests {
    use api_objects::{datasets, provisioning, volume_backups};

    use super::*;

    fn operation(id: &str, phase: &str, second: i64) -> OperationSummary {
        let record = json!({
            "kind": "move", "phase": phase, "namespace": "shop", "claims": [{"name": "data"}],
            "updated": Timestamp::constant(second, 0), "progress": {"bytes": 1, "total": 4},
        });

        let name = format!("{}{id}", datasets::OPERATION);

        OperationSummary::of(&json!({"metadata": {"name": name}, "data": {"record": record.to_string()}}))
            .expect("a record")
    }

    #[test]
    fn a_row_shows_what_is_known() {
        let claim = json!({
            "metadata": {"namespace": "shop", "name": "data", "uid": "u"},
            "spec": {"resources": {"requests": {"storage": "1Gi"}}},
        });

        let cells = |row: &ClaimRow<'_>| row.cells(Timestamp::constant(600, 0)).join("|");
        assert_eq!(cells(&ClaimRow::of(&claim, None)), "shop|data|1.0 GiB|-|-|-|-");
        let mut volume = provisioning::volume(&claim, &json!({}), "n", Some(datasets::FIRST));

        assert_eq!(
            cells(&ClaimRow::of(&claim, Some(&volume))),
            "shop|data|1.0 GiB|-|n|none|-"
        );

        let last = json!({
            "time": "1970-01-01T00:05:00Z", "destination": "/b", "server": "s", "isOnSameHost": false, "pauseMs": 7, "bytes": 1,
        });

        let status = json!({"last": last, "failure": "no room"}).to_string();
        volume["metadata"]["annotations"][volume_backups::STATUS] = status.into();
        let moving = operation("a1", "copying", 0);

        let row = ClaimRow {
            used_bytes: Some(2048),
            operation: Some(&moving),
            ..ClaimRow::of(&claim, Some(&volume))
        };

        assert_eq!(
            cells(&row),
            "shop|data|1.0 GiB|2.0 KiB|n|5m ago, paused 7 ms, failing|move a1: copying 25 %"
        );

        assert_eq!(row.notes(), ["shop/data: the backup has failed: no room"]);

        for (updated, cell) in [
            ("1970-01-01T00:09:55Z", "scheduled backup: 50 %"),
            ("1970-01-01T00:09:00Z", "-"),
        ] {
            let status = json!({"running": {"updated": updated, "bytes": 1, "total": 2}}).to_string();
            volume["metadata"]["annotations"][volume_backups::STATUS] = status.into();

            assert_eq!(
                cells(&ClaimRow::of(&claim, Some(&volume))),
                format!("shop|data|1.0 GiB|-|n|none|{cell}")
            );
        }
    }

    #[test]
    fn a_claim_shows_its_running_operation_or_its_last_failure() {
        for (phases, expected) in [
            (["copying", "pending"], Some("0")),
            (["pending", "failed"], Some("0")),
            (["done", "failed"], Some("1")),
            (["failed", "done"], None),
        ] {
            let all = [operation("0", phases[0], 0), operation("1", phases[1], 1)];

            assert_eq!(
                latest(&all).into_values().next().map(|one| one.id.as_str()),
                expected,
                "{phases:?}"
            );
        }
    }
}
