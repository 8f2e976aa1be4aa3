//! Finds the volumes that need attention: those of a lost node, those without a recent backup, and those that are full or
//! stay locked. It reads objects only, and asks no node.
//!
//! Volumes belong to the users of the cluster. They change its health only if a schedule of backups is meant to protect them.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::copies::{self, LOCK, OVERSIZED, Place, STRAY};
use api_objects::directories::{self, HOSTNAME, USED, annotation};
use api_objects::node_affinity::{NodeIdentity, NodeSelector};
use api_objects::tree::{at, list_at, str_at};
use api_objects::volume_backups::{self, INTERVAL, SETTING, Status};
use api_objects::volume_operations::{LABEL, Summary};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::Object;
use runtime::{Client, Resource};

use super::{Finding, Health, finding};

const VOLUMES: Resource = Resource::cluster("", "v1", "persistentvolumes", "PersistentVolume");
const CLAIMS: Resource = Resource::namespaced("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim");
const CONFIG_MAPS: Resource = Resource::namespaced("", "v1", "configmaps", "ConfigMap");

/// Items that one finding names, and findings of one kind. `kontiki volume list` shows all claims.
const NAMED_MAX: usize = 10;
/// What a backup may be late in addition to one interval, because it waits for its turn and takes time.
const DELAY_MAX: SignedDuration = SignedDuration::from_mins(15);
/// An operation with a lock shows a sign of life every few seconds, and another server takes it over well within this time.
const SILENCE_MAX: SignedDuration = SignedDuration::from_mins(2);
const LIST: &str = "kontiki volume list -A";

/// The objects that decide about the findings.
#[derive(Debug, Default)]
pub struct Volumes {
    nodes: Vec<Object>,
    /// The bound volumes.
    bound: Vec<Value>,
    /// The claims by their uid.
    claims: BTreeMap<String, Value>,
    /// The value of [`SETTING`], if the cluster has one.
    interval: Option<String>,
    /// `None` if they cannot be read.
    operations: Option<Vec<Summary>>,
}

/// The nodes by their host name label.
type Hosts<'a> = BTreeMap<&'a str, &'a Object>;

impl Volumes {
    /// Reads the objects.
    pub(super) async fn read(client: &Client, nodes: Vec<Object>) -> Result<Self, kube::Error> {
        let mut bound = client.list::<Value>(&VOLUMES, "", &[]).await?.items;
        bound.retain(|volume| str_at(volume, "status.phase") == "Bound");
        let mut all = Self { nodes, bound, ..Self::default() };
        if !all.bound.iter().any(directories::is_own) {
            return Ok(all);
        }
        let claims = client.list::<Value>(&CLAIMS, "", &[]).await?.items.into_iter();
        all.claims = claims.map(|claim| (str_at(&claim, "metadata.uid").to_owned(), claim)).collect();
        let settings = client.get::<Object>(&CONFIG_MAPS, "kube-system", apiserver::SETTINGS_NAME).await;
        all.interval = settings.ok().and_then(|mut settings| settings.data.remove(SETTING.0));
        let records = client.list::<Value>(&CONFIG_MAPS, "kube-system", &[("labelSelector", LABEL)]).await;
        all.operations = records.ok().map(|list| list.items.iter().filter_map(Summary::of).collect());
        Ok(all)
    }

    pub(super) fn findings(&self, has_schedule: bool, now: Timestamp) -> Vec<Finding> {
        let hosts: Hosts<'_> = self.nodes.iter().map(|node| (hostname(node), node)).collect();
        let (own, foreign): (Vec<&Value>, Vec<&Value>) =
            self.bound.iter().partition(|volume| Place::of(volume).is_some());
        let (served, lost): (Vec<&Value>, Vec<&Value>) = own
            .iter()
            .partition(|volume| hosts.get(directories::hostname(volume)).is_some_and(|node| is_ready(node)));
        let health = if has_schedule { Health::Degraded } else { Health::Healthy };
        let mut found = lost_nodes(&lost, &hosts, health, now);
        found.extend(self.without_node(&foreign, &hosts));
        if has_schedule {
            found.extend(self.of_backups(&served, now));
        }
        found.extend(self.of_sizes(&own));
        found.extend(self.stray_copies());
        found.extend(own.iter().filter_map(|volume| self.stuck(volume, now)).take(NAMED_MAX));
        found
    }

    /// The local volumes of other provisioners that no node can mount.
    fn without_node(&self, volumes: &[&Value], hosts: &Hosts<'_>) -> Option<Finding> {
        let is_stranded = |volume: &Value| {
            let is_local = at(volume, "spec.local").or(at(volume, "spec.hostPath")).is_some();
            let required = at(volume, "spec.nodeAffinity.required").filter(|_| is_local);
            let selector = required.and_then(|tree| json_tree::from_value::<NodeSelector>(tree.clone()).ok());
            // The first node that is tried usually matches.
            let mut nodes = hosts.get(directories::hostname(volume)).copied().into_iter().chain(&self.nodes);
            selector.is_some_and(|selector| {
                !nodes.any(|Object { metadata, .. }| {
                    selector.matches(NodeIdentity { name: &metadata.name, labels: &metadata.labels })
                })
            })
        };
        let claims =
            named(volumes.iter().filter(|volume| is_stranded(volume)).map(
                |volume| match directories::hostname(volume) {
                    "" => claim(volume),
                    host => format!("{} (on {host})", claim(volume)),
                },
            ))?;
        let fix = "let the node join again; or create the claims again, and fill them from your own copy of the files";
        Some(finding(
            Health::Healthy,
            format!("the nodes of these local volumes are not in the cluster: {claims}"),
            fix,
        ))
    }

    fn of_backups(&self, volumes: &[&Value], now: Timestamp) -> Vec<Finding> {
        let [mut failing, mut overdue, mut missing, mut exposed, mut excluded] = [const { Vec::new() }; 5];
        for volume in volumes.iter().filter(|volume| annotation(volume, USED).is_some()) {
            let Some(object) = self.claims.get(directories::claim_uid(volume)) else { continue };
            let setting = self.interval.as_deref().unwrap_or(SETTING.1);
            let Some(interval) = volume_backups::interval_of(object, setting) else {
                let is_chosen = self.interval.is_some() || annotation(object, INTERVAL).is_some();
                excluded.extend((!is_chosen && !volume_backups::is_ephemeral(object)).then(|| claim(volume)));
                continue;
            };
            let is_late = |since: Timestamp| {
                let twice =
                    SignedDuration::try_from(interval.saturating_mul(2)).unwrap_or(SignedDuration::MAX);
                now.duration_since(since) > twice.saturating_add(DELAY_MAX)
            };
            let Status { last, failure } = Status::of(volume);
            exposed.extend(last.as_ref().filter(|last| last.is_on_same_host).map(|_| claim(volume)));
            match (failure, last) {
                (Some(failure), _) => failing.push(format!("{} ({failure})", claim(volume))),
                (None, Some(last)) if is_late(last.time) => overdue.push(with_backup(volume, now)),
                (None, None) if str_at(volume, "metadata.creationTimestamp").parse().is_ok_and(is_late) => {
                    missing.push(claim(volume));
                }
                _ => {}
            }
        }
        let elsewhere =
            "use a bucket, or a directory that another host provides: kontiki backup schedule s3://BUCKET";
        [
            (failing, Health::Degraded, "the backups of these volumes fail", LIST),
            (overdue, Health::Degraded, "the backups of these volumes are overdue", LIST),
            // The schedule may be only seconds old.
            (missing, Health::Healthy, "these volumes have no backup yet", LIST),
            (
                exposed,
                Health::Healthy,
                "the backups of these volumes are on the same host, and are no protection against its loss",
                elsewhere,
            ),
            (
                excluded,
                Health::Healthy,
                "the backups do not contain the data of these volumes",
                "kontiki config set volume-backup-interval=1h",
            ),
        ]
        .into_iter()
        .filter_map(|(claims, health, what, fix)| {
            Some(finding(health, format!("{what}: {}", named(claims)?), fix))
        })
        .collect()
    }

    fn of_sizes(&self, volumes: &[&Value]) -> Vec<Finding> {
        let by_name: BTreeMap<&str, &Value> =
            volumes.iter().map(|volume| (str_at(volume, "metadata.name"), *volume)).collect();
        let (mut above, mut full) = (Vec::new(), Vec::new());
        for node in &self.nodes {
            for (name, used) in listed(node, OVERSIZED).filter_map(|item| item.split_once('=')) {
                let volume =
                    by_name.get(name).filter(|volume| directories::hostname(volume) == hostname(node));
                let Some((volume, used)) = volume.zip(used.parse::<u64>().ok()) else { continue };
                let size = copies::bytes(volume);
                let text =
                    format!("{} ({} of {})", claim(volume), copies::quantity(used), copies::quantity(size));
                // A volume that has been enlarged stays in the list until its node measures again.
                if used > size {
                    above.push(text);
                } else if used >= size / 5 * 4 {
                    full.push(text);
                }
            }
        }
        let fix = "delete files, or raise spec.resources.requests.storage of the claim";
        [
            (above, "these volumes are directories that hold more than their size"),
            (full, "these volumes are nearly full"),
        ]
        .into_iter()
        .filter_map(|(claims, what)| {
            Some(finding(Health::Healthy, format!("{what}: {}", named(claims)?), fix))
        })
        .collect()
    }

    fn stray_copies(&self) -> Option<Finding> {
        let copies =
            named(self.nodes.iter().flat_map(|node| {
                listed(node, STRAY).map(|copy| format!("{copy} (on {})", node.metadata.name))
            }))?;
        let what = format!("nodes keep copies that no volume names, and never serve them: {copies}");
        let fix = format!(
            "take what you need from these directories in {} of the node, and remove them",
            directories::ROOT
        );
        Some(finding(Health::Healthy, what, fix))
    }

    fn stuck(&self, volume: &Value, now: Timestamp) -> Option<Finding> {
        let id = annotation(volume, LOCK)?;
        let what = format!("the pods of the claim {} are stopped for the operation {id}", claim(volume));
        let Some(operation) = self.operations.as_ref()?.iter().find(|operation| operation.id == id) else {
            let fix = format!("kubectl annotate pv {} {LOCK}-", str_at(volume, "metadata.name"));
            return Some(finding(Health::Healthy, format!("{what}, which does not exist"), fix));
        };
        let state = match operation.updated.filter(|time| now.duration_since(*time) > SILENCE_MAX) {
            Some(time) => format!("has made no progress for {}", age(time, now)),
            None if operation.message.is_empty() || operation.is_finished() => return None,
            None => format!("reports: {}", operation.message),
        };
        Some(finding(
            Health::Healthy,
            format!("{what}, which {state}"),
            format!("wait, or run: kontiki volume cancel {id}"),
        ))
    }
}

/// One finding for each host that does not serve its built-in volumes.
fn lost_nodes(volumes: &[&Value], hosts: &Hosts<'_>, health: Health, now: Timestamp) -> Vec<Finding> {
    let lost: BTreeSet<&str> = volumes.iter().map(|volume| directories::hostname(volume)).collect();
    let named_hosts = lost.iter().take(NAMED_MAX).map(|host| {
        let here = volumes.iter().filter(|volume| directories::hostname(volume) == *host);
        let claims = named(here.clone().map(|volume| with_backup(volume, now))).unwrap_or_default();
        let (name, state) =
            hosts.get(host).map_or((*host, "is not in the cluster"), |node| (&*node.metadata.name, "is not Ready"));
        let fix = match here.clone().any(|volume| Status::of(volume).last.is_some()) {
            true => format!(
                "bring the node back; if it is lost, start the claims elsewhere from their backups: kontiki volume recover --from-node {name}"
            ),
            false => "bring the node back; if it is lost, so is the data: delete the claims and their pods to start empty".to_owned(),
        };
        finding(health, format!("node {name} {state}, and has the volumes of these claims: {claims}"), fix)
    });
    let others = lost.len().saturating_sub(NAMED_MAX);
    let others = (others > 0)
        .then(|| finding(health, format!("{others} more nodes do not serve their volumes"), LIST));
    named_hosts.chain(others).collect()
}

/// The first items, and the number of the others. `None` without items.
fn named(items: impl IntoIterator<Item = String>) -> Option<String> {
    let mut items = items.into_iter();
    let first: Vec<String> = items.by_ref().take(NAMED_MAX).collect();
    let rest = Some(items.count()).filter(|count| *count > 0).map(|count| format!(" and {count} more"));
    (!first.is_empty()).then(|| first.join(", ") + &rest.unwrap_or_default())
}

fn claim(volume: &Value) -> String {
    format!("{}/{}", str_at(volume, "spec.claimRef.namespace"), str_at(volume, "spec.claimRef.name"))
}

fn with_backup(volume: &Value, now: Timestamp) -> String {
    let backup = Status::of(volume).last.map_or("no backup".to_owned(), |last| {
        // The volume may have been moved since.
        let is_here = last.is_on_same_host && last.server == directories::hostname(volume);
        let place = if is_here { ", on the same host" } else { "" };
        format!("backup {} old{place}", age(last.time, now))
    });
    format!("{} ({backup})", claim(volume))
}

/// The time since an instant, in one unit.
pub fn age(since: Timestamp, now: Timestamp) -> String {
    let seconds = now.duration_since(since).as_secs().max(0);
    let unit = [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter().find(|(size, _)| seconds >= 2 * size);
    unit.map_or(format!("{seconds}s"), |(size, unit)| format!("{}{unit}", seconds / size))
}

fn hostname(node: &Object) -> &str {
    node.metadata.labels.get(HOSTNAME).unwrap_or(&node.metadata.name)
}

fn is_ready(node: &Object) -> bool {
    list_at(&node.status, "conditions").iter().any(|one| one["type"] == "Ready" && one["status"] == "True")
}

fn listed<'a>(node: &'a Object, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    node.metadata
        .annotations
        .get(key)
        .into_iter()
        .flat_map(|text| text.split(','))
        .filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests;
