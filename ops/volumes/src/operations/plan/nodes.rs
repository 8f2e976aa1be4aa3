//! Finds the nodes of volumes, and chooses the node for new data.
//!
//! After a restore of the cluster, the status of each Node comes from the backup and may be wrong. A node therefore counts
//! as Ready or alive only when it has renewed its Lease since the restore.

use std::collections::BTreeMap;

use api_objects::datasets::{self, Dataset, VolumeSpace};
use api_objects::directories::{self, PROVISIONER};
use api_objects::ids::DatasetId;
use api_objects::kept;
use api_objects::node_affinity::{NodeAffinity, NodeIdentity};
use api_objects::provisioning::hostname;
use api_objects::tree::{at, bool_at, entries_at, list_at, str_at};
use command::failure::{Failure, FailureCode};
use json_tree::Value;

use super::pods;
use super::volumes::size;
use crate::operations::objects::{self, NODES, ObjectLookup, VOLUMES};
use crate::operations::record::{ClaimEntry, ClusterRestore, DataOrigin, DatasetPlacement, OperationRecord};

/// The taint with which an administrator says that a host is off.
pub(crate) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// The number of nodes for which a message says why they do not fit.
const REASONS_MAX: usize = 5;

/// The nodes as one operation sees them.
#[derive(Clone, Copy)]
pub(crate) struct NodeLookup<'a> {
    pub(crate) objects: &'a dyn ObjectLookup,
    pub(crate) cluster: Option<ClusterRestore>,
}

#[derive(Clone, Debug)]
pub(crate) struct CandidateNode {
    pub(crate) object: Value,
    pub(crate) is_ready: bool,
}

/// What the node for new data must offer.
pub(super) struct PlacementRequirements<'a> {
    pub(super) bytes: u64,
    pub(super) pods: &'a [Value],
    /// The hosts that are chosen first if they fit.
    pub(super) preferred: &'a [String],
    /// The hosts that are never chosen.
    pub(super) excluded: &'a [String],
}

/// The sum of the sizes on each host.
pub(super) struct AllocatedBytes(BTreeMap<String, u64>);

/// No node can take the volumes of an operation.
#[derive(Debug, thiserror::Error)]
pub(super) struct NoFittingNode {
    /// The name and the obstacle of each node that was considered.
    reasons: Vec<String>,
}

impl<'a> NodeLookup<'a> {
    pub(crate) fn of(objects: &'a dyn ObjectLookup, record: &OperationRecord) -> Self {
        Self {
            objects,
            cluster: record.request.cluster(),
        }
    }

    pub(crate) fn all(self) -> Vec<CandidateNode> {
        self.objects
            .list(NODES, "", "")
            .into_iter()
            .map(|object| self.node(object))
            .collect()
    }

    pub(crate) fn named(self, name: &str) -> Option<CandidateNode> {
        self.objects.get(NODES, "", name).map(|object| self.node(object))
    }

    pub(super) fn is_ready(self, name: &str) -> bool {
        self.named(name).is_some_and(|node| node.is_ready)
    }

    pub(super) fn is_alive(self, name: &str) -> bool {
        self.has_reported(name) && self.named(name).is_some_and(|node| node.is_alive())
    }

    /// Whether the status of a node is newer than the backup from which the cluster was restored.
    pub(crate) fn has_reported(self, name: &str) -> bool {
        self.cluster.is_none_or(|cluster| {
            let lease = self
                .objects
                .get("leases.coordination.k8s.io", "kube-node-lease", name);

            lease.as_ref().and_then(objects::revision) > Some(cluster.revision)
        })
    }

    pub(super) fn of_host(self, host: &str) -> Option<CandidateNode> {
        let is_it = |node: &Value| hostname(node) == host;
        let named = self.objects.get(NODES, "", host).filter(is_it);

        named
            .or_else(|| self.objects.list(NODES, "", host).into_iter().find(is_it))
            .map(|object| self.node(object))
    }

    /// The dataset that a built-in volume names.
    pub(super) fn location(self, volume: &Value) -> Option<DatasetPlacement> {
        let dataset_id = Dataset::of(volume)?.dataset_id;
        let host = directories::hostname(volume);

        let node = self
            .of_host(host)
            .map_or_else(|| host.to_owned(), |node| node.name().to_owned());

        Some(DatasetPlacement {
            node,
            host: host.to_owned(),
            dataset_id,
        })
    }

    /// Refuses to return to a kept dataset that its node has removed or changed since the admission.
    pub(super) fn check_kept(self, claim: &ClaimEntry) -> Result<(), Failure> {
        let DataOrigin::Kept { kept, changed, .. } = &claim.origin else {
            return Ok(());
        };

        let place = claim.place(kept);

        let has_it = |node: CandidateNode| match changed {
            Some(_) => kept::last_change(&node.object, &place) == *changed,
            None => kept::is_stray(&node.object, &place),
        };

        if !claim.returns_to_kept() || self.named(&kept.node).is_some_and(has_it) {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            format!(
                "the node of {} no longer keeps the data of that moment",
                claim.name
            ),
        )
        .fix("repeat the command to restore a backup"))
    }

    /// The node that fits and has the most room.
    pub(super) fn choose(
        self,
        needs: &PlacementRequirements<'_>,
        taken: &AllocatedBytes,
        rejected: &BTreeMap<String, String>,
    ) -> Result<CandidateNode, NoFittingNode> {
        let mut fitting = Vec::new();
        let mut reasons = Vec::new();

        for node in self
            .all()
            .into_iter()
            .filter(|node| !needs.excluded.iter().any(|host| host == node.host()))
        {
            let is_cordoned = bool_at(&node.object, "spec.unschedulable") == Some(true);

            let obstacle = is_cordoned
                .then(|| "it is cordoned".to_owned())
                .or_else(|| node.obstacle(needs, taken));

            match obstacle.or_else(|| rejected.get(node.name()).cloned()) {
                Some(reason) => reasons.push(format!("{}: {reason}", node.name())),
                None => fitting.push(node),
            }
        }

        let rank = |node: &CandidateNode| {
            (
                needs.preferred.iter().any(|host| host == node.host()),
                taken.free(node),
            )
        };

        let best = fitting.into_iter().rev().max_by_key(rank);
        best.ok_or(NoFittingNode { reasons })
    }

    fn node(self, object: Value) -> CandidateNode {
        let is_true = |one: &Value| one["type"] == "Ready" && one["status"] == "True";

        let is_ready = list_at(&object, "status.conditions").iter().any(is_true)
            && self.has_reported(objects::name(&object));

        CandidateNode { object, is_ready }
    }
}

impl std::fmt::Display for NoFittingNode {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.reasons.len() {
            0 => formatter.write_str("the cluster has no other node"),
            1..=REASONS_MAX => formatter.write_str(&self.reasons.join("; ")),
            count => {
                let shown = self.reasons[..REASONS_MAX].join("; ");
                write!(formatter, "{shown}; and {} more", count - REASONS_MAX)
            }
        }
    }
}

impl CandidateNode {
    pub(crate) fn name(&self) -> &str {
        objects::name(&self.object)
    }

    pub(super) fn host(&self) -> &str {
        hostname(&self.object)
    }

    /// Whether its pods may still write. An agent that reports `Ready=False` is alive, unless an administrator says otherwise.
    pub(super) fn is_alive(&self) -> bool {
        let reports = |one: &Value| one["type"] == "Ready" && one["status"] == "False";

        self.is_ready
            || (list_at(&self.object, "status.conditions").iter().any(reports)
                && !is_out_of_service(&self.object))
    }

    pub(super) fn takes_volume_commands(&self) -> bool {
        VolumeSpace::of(&self.object).is_some()
    }

    pub(super) fn location(&self, dataset_id: &str) -> DatasetPlacement {
        DatasetPlacement {
            node: self.name().to_owned(),
            host: self.host().to_owned(),
            dataset_id: Some(DatasetId::new(dataset_id)),
        }
    }

    /// Why the node cannot take the volumes and their pods.
    pub(super) fn obstacle(
        &self,
        needs: &PlacementRequirements<'_>,
        taken: &AllocatedBytes,
    ) -> Option<String> {
        if !self.is_ready {
            return Some("it is not Ready".to_owned());
        }

        if !self.takes_volume_commands() {
            return Some("its agent is too old".to_owned());
        }

        if taken.free(self) < needs.bytes {
            return Some(format!(
                "it has room for {}, not for {}",
                size(taken.free(self)),
                size(needs.bytes)
            ));
        }

        needs.pods.iter().find_map(|pod| self.refusal_of(pod))
    }

    /// Why the successor of a pod could not run here. The node of the pod itself has accepted it.
    pub(super) fn refusal_of(&self, pod: &Value) -> Option<String> {
        let name = objects::name(pod);
        let own = str_at(pod, "spec.nodeName");

        if own == self.name() || objects::is_being_deleted(pod) {
            return None;
        }

        if pods::is_pinned(pod) {
            return Some(format!("the pod {name} has the nodeName {own}"));
        }

        let map = |object, path| -> BTreeMap<String, String> {
            entries_at(object, path)
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect()
        };

        let affinity = at(pod, "spec.affinity.nodeAffinity")
            .cloned()
            .map(json_tree::from_value::<NodeAffinity>);

        let identity = NodeIdentity {
            name: self.name(),
            labels: &map(&self.object, "metadata.labels"),
        };

        if !affinity
            .and_then(Result::ok)
            .unwrap_or_default()
            .allows(&map(pod, "spec.nodeSelector"), identity)
        {
            return Some(format!(
                "the node selector or affinity of the pod {name} excludes it"
            ));
        }

        let repels = |taint: &&Value| {
            taint["effect"] != "PreferNoSchedule"
                && !list_at(pod, "spec.tolerations")
                    .iter()
                    .any(|one| tolerates(one, taint))
        };

        let taint = list_at(&self.object, "spec.taints").iter().find(repels)?;

        Some(format!(
            "the pod {name} does not tolerate its taint {}",
            str_at(taint, "key")
        ))
    }
}

impl AllocatedBytes {
    /// Counts the volumes, and the new data that running operations fill.
    pub(super) fn of<'a>(
        objects: &dyn ObjectLookup,
        records: impl Iterator<Item = &'a OperationRecord>,
    ) -> Self {
        let mut taken = Self(BTreeMap::new());

        for volume in objects
            .list(VOLUMES, "", PROVISIONER)
            .iter()
            .filter(|volume| directories::is_own(volume))
        {
            taken.add(directories::hostname(volume), datasets::bytes(volume));
        }

        for claim in records
            .filter(|record| record.phase.is_running())
            .flat_map(|record| &record.claims)
        {
            claim.to.iter().for_each(|to| taken.add(&to.host, claim.bytes));
        }

        taken
    }

    pub(super) fn add(&mut self, host: &str, bytes: u64) {
        let sum = self.0.entry(host.to_owned()).or_default();
        *sum = sum.saturating_add(bytes);
    }

    fn free(&self, node: &CandidateNode) -> u64 {
        VolumeSpace::of(&node.object).map_or(0, |space| {
            space.free(self.0.get(node.host()).copied().unwrap_or(0))
        })
    }
}

pub(crate) fn is_out_of_service(node: &Value) -> bool {
    list_at(node, "spec.taints")
        .iter()
        .any(|taint| taint["key"] == OUT_OF_SERVICE)
}

fn tolerates(toleration: &Value, taint: &Value) -> bool {
    let fits = |field| ["", str_at(taint, field)].contains(&str_at(toleration, field));

    let numbers = || {
        str_at(taint, "value")
            .parse::<i64>()
            .ok()
            .zip(str_at(toleration, "value").parse::<i64>().ok())
    };

    let has_value = match str_at(toleration, "operator") {
        "Exists" => true,
        "Lt" => numbers().is_some_and(|(value, bound)| value < bound),
        "Gt" => numbers().is_some_and(|(value, bound)| value > bound),
        _ => str_at(toleration, "value") == str_at(taint, "value"),
    };

    fits("effect") && fits("key") && has_value
}
