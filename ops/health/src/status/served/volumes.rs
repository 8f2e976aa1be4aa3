//! Finds the volumes that need attention: those of a lost node, those without a recent backup, and those that are full or
//! stay locked. It reads objects only, and asks no node.
//!
//! Volumes change the health of the cluster if they are lost or full, or lack the backups that the schedule promises.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::datasets::{self, Dataset, FULL, LOCK, OPERATION, OVERSIZED, STRAY};
use api_objects::directories::{self, HOSTNAME, USED, annotation};
use api_objects::node_affinity::{NodeIdentity, NodeSelector};
use api_objects::tree::{at, str_at};
use api_objects::volume_backups::{self, SETTING, VolumeBackupStatus};
use api_objects::volume_operations::OperationSummary;
use controller_runtime::{ObjectKey, ResourceType};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::UntypedObject;
use values::command_line;

use super::claims::{CLAIMS, VOLUMES};
use super::outcome::{CheckOutput, VolumeBackupCoverage, age, listing, named, quoted, word};
use super::sources::{CONFIG_MAPS, CheckError, CheckSources, is_ready};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const VELERO: ResourceType = ResourceType::namespaced(
    "velero.io",
    "v1",
    "backupstoragelocations",
    "BackupStorageLocation",
);

/// What a backup may be late in addition to one interval, because it waits for its turn and takes time.
const DELAY_MAX: SignedDuration = SignedDuration::from_mins(15);
/// An operation with a lock shows a sign of life every few seconds, and another server takes it over well within this time.
const SILENCE_MAX: SignedDuration = SignedDuration::from_mins(2);
const LIST: &str = "kontiki volume list -A";

/// The objects that decide about the findings.
#[derive(Debug, Default)]
struct VolumeFacts<'a> {
    nodes: &'a [UntypedObject],
    bound: Vec<Value>,
    /// The claims by their uid.
    claims: BTreeMap<String, Value>,
    /// The value of [`SETTING`], if the cluster has one.
    interval: Option<String>,
    /// The operations that have locked volumes, by their id.
    operations: BTreeMap<String, LockingOperation>,
    /// Whether Velero has a place for backups. It is looked up only if that matters.
    has_velero: bool,
}

#[derive(Debug)]
struct LockingOperation {
    summary: OperationSummary,
    /// Whether a user has asked to cancel it.
    is_cancelled: bool,
}

/// The nodes by their host name label.
type NodesByHostname<'a> = BTreeMap<&'a str, &'a UntypedObject>;

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    // Hosts and backups are the concern of administrators. A lost host shows in the findings of the workloads.
    if let Some(namespace) = sources.namespace() {
        let facts = VolumeFacts::of_namespace(sources, namespace).await?;
        let own: Vec<&Value> = facts
            .bound
            .iter()
            .filter(|volume| Dataset::of(volume).is_some())
            .collect();

        return Ok(CheckOutput::of(facts.of_sizes(&own)));
    }

    let all = VolumeFacts::read(sources).await?;
    let findings = all.findings(sources.circumstances.has_schedule, sources.now());

    Ok(CheckOutput {
        volume_backups: all.backups(),
        ..CheckOutput::of(findings)
    })
}

impl<'a> VolumeFacts<'a> {
    /// Only the claims of a namespace, their volumes, and the nodes of its pods.
    async fn of_namespace(sources: &'a CheckSources, namespace: &str) -> Result<Self, CheckError> {
        let view = sources.view().await?;
        let objects = sources.objects.with_own_budget();

        let mut facts = Self {
            nodes: sources.nodes().await?,
            ..Self::default()
        };

        for claim in sources.list(&CLAIMS, namespace, "", Some::<Value>).await? {
            let uid = str_at(&claim, "metadata.uid").to_owned();
            let stored = view.find("persistentvolumes", "", str_at(&claim, "spec.volumeName"));
            let volume = stored.and_then(|entry| objects.read::<Value>(namespace, &entry.object));

            // A claim can name any volume.
            facts
                .bound
                .extend(volume.filter(|volume| str_at(volume, "spec.claimRef.uid") == uid));
            facts.claims.insert(uid, claim);
        }

        Ok(facts)
    }

    async fn read(sources: &'a CheckSources) -> Result<Self, CheckError> {
        let is_bound = |volume: Value| (str_at(&volume, "status.phase") == "Bound").then_some(volume);
        let bound = sources.list(&VOLUMES, "", "", is_bound).await?;

        let mut all = Self {
            nodes: sources.nodes().await?,
            bound,
            ..Self::default()
        };

        if !all.bound.iter().any(directories::is_own) {
            return Ok(all);
        }

        let keyed = |claim: Value| Some((str_at(&claim, "metadata.uid").to_owned(), claim));
        all.claims = sources.list(&CLAIMS, "", "", keyed).await?.into_iter().collect();

        let settings = sources
            .get::<UntypedObject>(
                &CONFIG_MAPS,
                &ObjectKey::new("kube-system", apiserver::SETTINGS_NAME),
            )
            .await?;

        all.interval = settings.and_then(|mut settings| settings.data.remove(SETTING.0));

        if all.bound.iter().any(is_host_path) {
            let locations = sources.list(&VELERO, "", "", |_: Value| Some(())).await;
            all.has_velero = locations.is_ok_and(|locations| !locations.is_empty());
        }

        let locks: BTreeSet<_> = all
            .bound
            .iter()
            .filter_map(|volume| annotation(volume, LOCK))
            .collect();
        let view = sources.view().await?;

        for id in locks {
            if let Some((record, _)) = apiserver::stored::own_config_map(view, &format!("{OPERATION}{id}"))
                && let Some(summary) = OperationSummary::of(&record)
            {
                let is_cancelled = record["data"]["cancel"].is_string();
                all.operations.insert(
                    id.to_owned(),
                    LockingOperation {
                        summary,
                        is_cancelled,
                    },
                );
            }
        }

        Ok(all)
    }

    fn findings(&self, has_schedule: bool, now: Timestamp) -> Vec<HealthFinding> {
        // A node can give itself the label of another. The last one counts: that with this name, or else a Ready one.
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_key(|node| (hostname(node) == node.metadata.name, is_ready(node)));
        let hosts: NodesByHostname<'_> = nodes.into_iter().map(|node| (hostname(node), node)).collect();

        let (own, foreign): (Vec<&Value>, Vec<&Value>) = self
            .bound
            .iter()
            .partition(|volume| Dataset::of(volume).is_some());

        let (served, lost): (Vec<&Value>, Vec<&Value>) = own.iter().partition(|volume| {
            hosts
                .get(directories::hostname(volume))
                .is_some_and(|node| is_ready(node))
        });

        let survivors: BTreeSet<_> = served
            .iter()
            .filter_map(|volume| Some(self.operator(volume)?["uid"].as_str()))
            .collect();

        let operator = |volume: &Value| {
            self.operator(volume)
                .filter(|owner| survivors.contains(&owner["uid"].as_str()))
                .cloned()
        };

        let mut found = self.lost_nodes(&lost, &hosts, &operator, now);
        found.extend(self.without_node(&foreign, &hosts));

        if has_schedule {
            found.extend(self.of_backups(&served, now));
        }

        found.extend(self.of_sizes(&own));
        found.extend(self.stray_copies());
        found.extend(self.skipped_by_velero());
        found.extend(own.iter().filter_map(|volume| self.stuck(volume, now)));
        found
    }

    fn backups(&self) -> Option<VolumeBackupCoverage> {
        let is_lasting = |volume: &&Value| {
            let claim = self.claims.get(directories::claim_uid(volume));

            annotation(volume, USED).is_some()
                && claim.is_some_and(|claim| !volume_backups::is_ephemeral(claim))
        };

        let mut coverage = None::<VolumeBackupCoverage>;

        for volume in self.bound.iter().filter(is_lasting) {
            let coverage = coverage.get_or_insert_default();

            match VolumeBackupStatus::of(volume).last {
                None => coverage.without += 1,
                Some(last) if last.has_failed_hook => coverage.hook_failed += 1,
                Some(last) => coverage.oldest = coverage.oldest.into_iter().chain([last.time]).min(),
            }
        }

        coverage
    }

    /// The local volumes of other provisioners that no node can mount.
    fn without_node(&self, volumes: &[&Value], hosts: &NodesByHostname<'_>) -> Option<HealthFinding> {
        let is_stranded = |volume: &Value| {
            let is_local = at(volume, "spec.local").or(at(volume, "spec.hostPath")).is_some();
            let required = at(volume, "spec.nodeAffinity.required").filter(|_| is_local);
            let selector = required.and_then(|tree| json_tree::from_value::<NodeSelector>(tree.clone()).ok());

            // The first node that is tried usually matches.
            let mut nodes = hosts
                .get(directories::hostname(volume))
                .copied()
                .into_iter()
                .chain(self.nodes);

            selector.is_some_and(|selector| {
                !nodes.any(|UntypedObject { metadata, .. }| {
                    selector.matches(NodeIdentity {
                        name: &metadata.name,
                        labels: &metadata.labels,
                    })
                })
            })
        };

        let stranded = volumes.iter().filter(|volume| is_stranded(volume)).map(|volume| {
            match directories::hostname(volume) {
                "" => item(volume, None),
                host => item(volume, Some(&format!("on {host}"))),
            }
        });

        let fix = "let the node join again; or create the claims again, and fill them from your own copy of the files";

        listing(
            FindingName::LocalVolumeStranded,
            "the nodes of these local volumes are not in the cluster",
            stranded,
            fix,
        )
    }

    fn of_backups(&self, volumes: &[&Value], now: Timestamp) -> Vec<HealthFinding> {
        let mut failing = Vec::new();
        let mut overdue = Vec::new();
        let mut missing = Vec::new();
        let mut exposed = Vec::new();

        for volume in volumes.iter().filter(|volume| annotation(volume, USED).is_some()) {
            let Some(object) = self.claims.get(directories::claim_uid(volume)) else {
                continue;
            };

            let setting = self.interval.as_deref().unwrap_or(SETTING.1);

            let Some(interval) = volume_backups::interval_of(object, setting) else {
                continue;
            };

            let is_late = |since: Timestamp| {
                let twice =
                    SignedDuration::try_from(interval.saturating_mul(2)).unwrap_or(SignedDuration::MAX);

                now.duration_since(since) > twice.saturating_add(DELAY_MAX)
            };

            let VolumeBackupStatus { last, failure, .. } = VolumeBackupStatus::of(volume);

            exposed.extend(
                last.as_ref()
                    .filter(|last| last.is_on_same_host)
                    .map(|_| item(volume, None)),
            );

            // An operation stops the backups, and the first ones after it may find the pods still starting.
            if annotation(volume, LOCK).is_some() || volume_backups::is_starting(volume, now) {
                continue;
            }

            match (failure, last) {
                (Some(failure), _) => failing.push(item(volume, Some(&quoted(&failure)))),
                (None, Some(last)) if is_late(last.time) => {
                    overdue.push((subject(volume), with_backup(volume, now)))
                }
                (None, None)
                    if str_at(volume, "metadata.creationTimestamp")
                        .parse()
                        .is_ok_and(is_late) =>
                {
                    missing.push(item(volume, None));
                }
                _ => {}
            }
        }

        let elsewhere =
            "use a bucket, or a directory that another host provides: kontiki backup schedule s3://BUCKET";

        [
            (
                failing,
                FindingName::VolumeBackupFailing,
                "the backups of these volumes fail",
                LIST,
            ),
            (
                overdue,
                FindingName::VolumeBackupOverdue,
                "the backups of these volumes are overdue",
                LIST,
            ),
            // The schedule may be only seconds old.
            (
                missing,
                FindingName::VolumeBackupMissing,
                "these volumes have no backup yet",
                LIST,
            ),
            (
                exposed,
                FindingName::VolumeBackupOnSameHost,
                "the backups of these volumes are on the same host, and are no protection against its loss",
                elsewhere,
            ),
        ]
        .into_iter()
        .filter_map(|(claims, name, what, fix)| listing(name, what, claims, fix))
        .collect()
    }

    fn of_sizes(&self, volumes: &[&Value]) -> Vec<HealthFinding> {
        let by_name: BTreeMap<&str, &Value> = volumes
            .iter()
            .map(|volume| (str_at(volume, "metadata.name"), *volume))
            .collect();

        let mut above = Vec::new();
        let mut full = Vec::new();
        let mut exhausted = Vec::new();

        for node in self.nodes {
            for (name, used) in listed(node, OVERSIZED).filter_map(|item| item.split_once('=')) {
                let volume = by_name
                    .get(name)
                    .filter(|volume| directories::hostname(volume) == hostname(node));

                let Some((volume, used)) = volume.zip(used.parse::<u64>().ok()) else {
                    continue;
                };

                // A claim shows a new size only when its file system has it.
                let of_claim = self.claims.get(directories::claim_uid(volume));

                let grown = of_claim
                    .and_then(|claim| values::quantity::whole(str_at(claim, "status.capacity.storage")));

                let size = grown.map_or_else(|| datasets::bytes(volume), i64::unsigned_abs);

                let text = item(
                    volume,
                    Some(&format!(
                        "{} of {}",
                        datasets::quantity(used),
                        datasets::quantity(size)
                    )),
                );

                // A volume that has been enlarged stays in the list until its node measures again.
                if used > size {
                    above.push(text);
                } else if used >= size / 5 * 4 {
                    full.push(text);
                }
            }

            for (name, what) in listed(node, FULL).filter_map(|item| item.split_once('=')) {
                let volume = by_name
                    .get(name)
                    .filter(|volume| directories::hostname(volume) == hostname(node));

                let what = if what.starts_with("inodes") {
                    "its files have taken nearly all inodes"
                } else {
                    "no space left"
                };

                exhausted.extend(volume.map(|volume| item(volume, Some(what))));
            }
        }

        full.retain(|(subject, _)| exhausted.iter().all(|(other, _)| other != subject));

        let growing: BTreeSet<_> = volumes
            .iter()
            .filter(|volume| self.is_growing(volume))
            .map(|volume| subject(volume))
            .collect();

        let fix = |claims: &[(String, String)]| {
            if claims.iter().all(|(subject, _)| growing.contains(subject)) {
                "delete files; a larger size is already requested: kubectl describe pvc -A"
            } else {
                "delete files, or raise spec.resources.requests.storage of the claim"
            }
        };

        [
            (
                above,
                FindingName::VolumeOversized,
                "these volumes are directories that hold more than their size",
            ),
            (
                exhausted,
                FindingName::VolumeFull,
                "these volumes are full, so that writes fail",
            ),
            (
                full,
                FindingName::VolumeNearlyFull,
                "these volumes are nearly full",
            ),
        ]
        .into_iter()
        .filter_map(|(claims, name, what)| {
            let fix = fix(&claims);
            listing(name, what, claims, fix)
        })
        .collect()
    }

    /// Whether the claim of a volume requests more than it has.
    fn is_growing(&self, volume: &Value) -> bool {
        self.claims
            .get(directories::claim_uid(volume))
            .is_some_and(|claim| {
                let size = |path| values::quantity::whole(str_at(claim, path));
                size("status.capacity.storage")
                    .is_some_and(|has| size("spec.resources.requests.storage") > Some(has))
            })
    }

    /// The owner of a volume's claim, if it replicates the data.
    fn operator(&self, volume: &Value) -> Option<&Value> {
        directories::replicating_owner(self.claims.get(str_at(volume, "spec.claimRef.uid"))?)
    }

    fn skipped_by_velero(&self) -> Option<HealthFinding> {
        let skipped = self
            .bound
            .iter()
            .filter(|volume| self.has_velero && is_host_path(volume));

        listing(
            FindingName::VolumeSkippedByVelero,
            "backups of Velero lack the files of these claims, because their volumes have the type hostPath",
            skipped.map(|volume| item(volume, None)),
            "convert each: kontiki volume move -n NAMESPACE CLAIM --to NODE",
        )
    }

    fn stray_copies(&self) -> Option<HealthFinding> {
        let copies = self.nodes.iter().flat_map(|node| {
            let name = &node.metadata.name;

            listed(node, STRAY).map(move |copy| {
                (
                    format!("copy/{}@{name}", word(copy)),
                    format!("{} (on {name})", word(copy)),
                )
            })
        });

        let fix = format!(
            "take what you need from these directories in {} of the node, and remove them",
            directories::ROOT
        );

        listing(
            FindingName::VolumeStrayCopy,
            "nodes keep copies that no volume names, and never serve them",
            copies,
            fix,
        )
    }

    fn stuck(&self, volume: &Value, now: Timestamp) -> Option<HealthFinding> {
        let id = annotation(volume, LOCK)?;

        let what = format!(
            "the pods of the claim {} are stopped for the operation {id}",
            claim(volume)
        );

        let subject = subject(volume);

        let Some(LockingOperation {
            summary: operation,
            is_cancelled,
        }) = self.operations.get(id)
        else {
            let fix = command_line!(
                "kubectl annotate pv {} {}",
                str_at(volume, "metadata.name"),
                format!("{LOCK}-")
            );

            return Some(HealthFinding::new(
                FindingName::VolumeOperationStuck,
                subject,
                format!("{what}, which does not exist"),
                fix,
            ));
        };

        let state = match operation
            .updated
            .filter(|time| now.duration_since(*time) > SILENCE_MAX)
        {
            Some(time) => format!("has made no progress for {}", age(time, now)),
            None if operation.message.is_empty() || operation.is_finished() => return None,
            None => format!("reports: {}", quoted(&operation.message)),
        };

        let fix = if *is_cancelled {
            format!(
                "it is being cancelled: {}",
                command_line!("kontiki volume wait {}", id)
            )
        } else {
            format!("wait, or run: {}", command_line!("kontiki volume cancel {}", id))
        };

        Some(HealthFinding::new(
            FindingName::VolumeOperationStuck,
            subject,
            format!("{what}, which {state}"),
            fix,
        ))
    }

    /// One finding for each host that does not serve its built-in volumes.
    fn lost_nodes(
        &self,
        volumes: &[&Value],
        hosts: &NodesByHostname<'_>,
        operator: &dyn Fn(&Value) -> Option<Value>,
        now: Timestamp,
    ) -> Vec<HealthFinding> {
        let mut lost = BTreeMap::<&str, Vec<&Value>>::new();

        volumes.iter().for_each(|volume| {
            lost.entry(directories::hostname(volume))
                .or_default()
                .push(volume)
        });

        let findings = lost.iter().map(|(host, volumes)| {
            let here = volumes.iter();
            let claims = named(here.clone().map(|volume| with_backup(volume, now))).unwrap_or_default();

            let (name, state) = hosts.get(host).map_or((*host, "is not in the cluster"), |node| {
                (&*node.metadata.name, "is not Ready")
            });

            let fix = if volumes.iter().any(|volume| self.is_being_recovered(volume)) {
                "its claims are being recovered: kontiki volume wait".to_owned()
            } else {
                format!(
                    "bring the node back; if it is lost, {}",
                    after_loss(name, volumes, operator)
                )
            };

            let what = format!("node {name} {state}, and has the volumes of these claims: {claims}");
            let explains = here.map(|volume| subject(volume)).collect();

            HealthFinding {
                explains,
                ..HealthFinding::new(FindingName::VolumeLost, format!("node/{name}"), what, fix)
            }
        });

        findings.collect()
    }

    fn is_being_recovered(&self, volume: &Value) -> bool {
        let operation = annotation(volume, LOCK).and_then(|id| self.operations.get(id));
        operation.is_some_and(|operation| operation.summary.kind == "recover" && !operation.is_cancelled)
    }
}

fn is_host_path(volume: &Value) -> bool {
    directories::is_own(volume) && at(volume, "spec.hostPath").is_some()
}

/// What to do with the volumes of a lost node. `operator` returns the owner of a claim if that has volumes on other nodes too. It
/// has probably replicated the data, so that a backup is the worse source.
fn after_loss(node: &str, volumes: &[&Value], operator: &dyn Fn(&Value) -> Option<Value>) -> String {
    let replicas = named(volumes.iter().filter_map(|volume| {
        let owner = operator(volume)?;

        Some(format!(
            "{} ({} {})",
            claim(volume),
            word(str_at(&owner, "kind")),
            word(str_at(&owner, "name"))
        ))
    }));

    let others: Vec<_> = volumes
        .iter()
        .filter(|volume| operator(volume).is_none())
        .collect();

    let usual = match others
        .iter()
        .any(|volume| VolumeBackupStatus::of(volume).last.is_some())
    {
        true => format!(
            "start the claims elsewhere from their backups: {}",
            command_line!("kontiki volume recover --from-node {}", node)
        ),
        false if replicas.is_some() => {
            "the data is lost: delete them and their pods to start empty".to_owned()
        }
        false => "so is the data: delete the node, then the claims and their pods, to start empty".to_owned(),
    };

    let Some(replicas) = replicas else { return usual };

    let advice = format!(
        "check that their operators have replicas on the other nodes, delete the node, and then these claims with their pods: {replicas}"
    );

    if others.is_empty() {
        advice
    } else {
        format!("{advice}; for the other claims, {usual}")
    }
}

fn claim(volume: &Value) -> String {
    format!(
        "{}/{}",
        str_at(volume, "spec.claimRef.namespace"),
        str_at(volume, "spec.claimRef.name")
    )
}

fn subject(volume: &Value) -> String {
    format!("persistentvolumeclaim/{}", claim(volume))
}

/// The subject and the text with which a volume appears in a [`listing`].
fn item(volume: &Value, detail: Option<&str>) -> (String, String) {
    (
        subject(volume),
        detail.map_or_else(|| claim(volume), |detail| format!("{} ({detail})", claim(volume))),
    )
}

fn with_backup(volume: &Value, now: Timestamp) -> String {
    let backup = VolumeBackupStatus::of(volume)
        .last
        .map_or("no backup".to_owned(), |last| {
            // The volume may have been moved since.
            let is_here = last.is_on_same_host && last.server == directories::hostname(volume);
            let place = if is_here { ", on the same host" } else { "" };
            format!("backup {} old{place}", age(last.time, now))
        });

    format!("{} ({backup})", claim(volume))
}

fn hostname(node: &UntypedObject) -> &str {
    node.metadata.labels.get(HOSTNAME).unwrap_or(&node.metadata.name)
}

fn listed<'a>(node: &'a UntypedObject, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    node.metadata
        .annotations
        .get(key)
        .into_iter()
        .flat_map(|text| text.split(','))
        .filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests;
