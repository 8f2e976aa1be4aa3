//! The last step of an admission: the node on which each volume is afterwards.
//!
//! The volumes that leave go to one node together, because a pod can mount only the volumes of its own node. A restore needs
//! room for the whole volume a second time, because it writes the new data beside the old, which an interruption must leave
//! intact.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::directories::{self, annotation};
use api_objects::provisioning::SELECTED_NODE;
use api_objects::tree::{at, list_at, str_at};
use command::failure::{Failure, FailureCode};
use json_tree::Value;

use super::{NotAdmitted, OperationAdmission, conflict};
use crate::inventory::claims_of;
use crate::operations::objects::{self, CLAIMS, VOLUMES};
use crate::operations::plan::nodes::{AllocatedBytes, PlacementRequirements};
use crate::operations::plan::{pods, volumes};
use crate::operations::record::{ClaimEntry, DataOrigin, DatasetPlacement, OperationKind, OperationPhase};

impl OperationAdmission<'_> {
    /// Chooses the nodes for the new data. A restored volume stays on its node, and all others go to one node.
    pub(super) fn place(&mut self) -> Result<(), NotAdmitted> {
        let pods = if self.record.kind() == OperationKind::Clone {
            Vec::new()
        } else {
            pods::of(self.objects, &self.record)
        };

        pods::check(&pods)?;

        let mut taken = AllocatedBytes::of(
            self.objects,
            self.inputs.operations.iter().map(|other| &other.record),
        );

        let mut claims = self.record.claims.clone();
        let is_restore = self.record.kind() == OperationKind::Restore;

        for claim in claims.iter_mut().filter(|_| is_restore) {
            if let DataOrigin::Kept { kept, .. } = &claim.origin
                && claim.source == claim.volume
                && claim.reachable().is_some_and(|from| from.node == kept.node)
            {
                claim.to = Some(kept.clone());
                continue;
            }

            let Some(node) = claim.reachable().and_then(|from| self.nodes.named(&from.node)) else {
                continue;
            };

            let needs = PlacementRequirements {
                bytes: claim.bytes,
                pods: &[],
                preferred: &[],
                excluded: &[],
            };

            if let Some(why) = node.obstacle(&needs, &taken) {
                let failure = conflict(format!(
                    "cannot restore {} on the node {}",
                    claim.name,
                    node.name()
                ))
                .why(why);

                return Err(self.refuse_or_wait(
                    failure.fix("a restore needs room beside the old data; free some, or move the volume"),
                ));
            }

            taken.add(node.host(), claim.bytes);
            claim.to = Some(node.location(self.inputs.dataset_id));
        }

        let (staying, mut leaving): (Vec<_>, Vec<_>) =
            claims.into_iter().partition(|claim| claim.to.is_some());

        if leaving.iter().any(|claim| !claim.volume.is_empty()) {
            let rejected = self.rejections(&pods);

            let to = self
                .choose((&staying, &leaving), &pods, &taken, &rejected)
                .map_err(|failure| self.refuse_or_wait(failure))?;

            if let Some(why) = rejected.get(&to.node) {
                self.warn(format!(
                    "the pods may stay Pending on the node {}: {why}",
                    to.node
                ));
            }

            leaving.iter_mut().for_each(|claim| claim.to = Some(to.clone()));
        }

        self.record.claims = [staying, leaving].concat();

        for pod in pods.iter().filter(|pod| {
            list_at(pod, "spec.volumes")
                .iter()
                .any(|one| at(one, "ephemeral").is_some())
        }) {
            self.warn(format!(
                "the ephemeral volumes of the pod {} start empty again",
                objects::name(pod)
            ));
        }

        Ok(())
    }

    /// The scheduler's reason against each node, once the operations that have begun are done.
    fn rejections(&self, pods: &[Value]) -> BTreeMap<String, String> {
        let keys = |pods: &[Value]| {
            let key = |pod| {
                controller_runtime::ObjectKey::new(
                    objects::namespace(pod).to_owned(),
                    objects::name(pod).to_owned(),
                )
            };

            pods.iter().map(key).collect::<Vec<_>>()
        };

        let mut arriving = BTreeMap::new();

        for other in self.inputs.operations.iter().map(|other| &other.record) {
            if (other.phase.is_running() || other.phase == OperationPhase::Starting)
                && let Some(to) = other.claims.iter().find_map(|claim| claim.to.as_ref())
            {
                arriving.extend(
                    keys(&pods::of(self.objects, other))
                        .into_iter()
                        .map(|key| (key, to.node.clone())),
                );
            }
        }

        let staying: Vec<_> = pods
            .iter()
            .filter(|pod| !objects::is_being_deleted(pod))
            .cloned()
            .collect();

        (self.inputs.filters)(&keys(&staying), &arriving)
    }

    fn choose(
        &self,
        (staying, leaving): (&[ClaimEntry], &[ClaimEntry]),
        pods: &[Value],
        taken: &AllocatedBytes,
        rejected: &BTreeMap<String, String>,
    ) -> Result<DatasetPlacement, Failure> {
        let namespace = &self.record.namespace;
        let host = |volume: Value| directories::hostname(&volume).to_owned();

        let others = pods
            .iter()
            .flat_map(claims_of)
            .filter(|name| !self.record.has_claim(name));

        let mut preferred: Vec<_> = others
            .filter_map(|name| volumes::bound(self.objects, namespace, &name))
            .map(host)
            .collect();

        preferred.extend(
            staying
                .iter()
                .flat_map(|claim| &claim.to)
                .map(|to| to.host.clone()),
        );

        if pods.is_empty() && preferred.is_empty() {
            preferred.extend(self.host_of_neighbors(leaving));
        }

        if preferred.is_empty() {
            preferred.extend(
                leaving
                    .iter()
                    .filter_map(|claim| self.objects.get(VOLUMES, "", &claim.source))
                    .map(host),
            );
        }

        let excluded: Vec<_> = leaving
            .iter()
            .flat_map(|claim| &claim.from)
            .map(|from| from.host.clone())
            .collect();

        let bytes = leaving
            .iter()
            .fold(0, |sum: u64, claim| sum.saturating_add(claim.bytes));

        let needs = PlacementRequirements {
            bytes,
            pods,
            preferred: &preferred,
            excluded: &excluded,
        };

        let selected = leaving
            .iter()
            .filter(|claim| claim.from.is_none())
            .find_map(|claim| {
                let object = self.objects.get(CLAIMS, namespace, &claim.name)?;

                annotation(&object, SELECTED_NODE)
                    .filter(|_| str_at(&object, "spec.volumeName").is_empty())
                    .map(str::to_owned)
            });

        let names = leaving
            .iter()
            .map(|claim| format!("{namespace}/{}", claim.name))
            .collect::<Vec<_>>()
            .join(", ");

        let Some(name) = self.record.request.chosen_node().cloned().or(selected) else {
            let mut node = self.nodes.choose(&needs, taken, rejected);

            // Only a move has running pods to lose. The others save the data also if its pods must wait.
            if self.record.kind() != OperationKind::Move {
                node = node.or_else(|_| self.nodes.choose(&needs, taken, &BTreeMap::new()));
            }

            let node = node.map_err(|why| {
                conflict(format!("no node can take {names}"))
                    .why(why.to_string())
                    .fix("add a node, remove one of these obstacles, or overrule the scheduler with --to")
            });

            return node.map(|node| node.location(self.inputs.dataset_id));
        };

        let node = self.nodes.named(&name).ok_or_else(|| {
            Failure::new(FailureCode::NotFound, format!("no such node: {name}"))
                .fix("see `kubectl get nodes`")
        })?;

        match node.obstacle(&needs, taken) {
            Some(why) => Err(conflict(format!("the node {name} cannot take {names}"))
                .why(why)
                .fix("remove this obstacle, or choose another node")),
            None => Ok(node.location(self.inputs.dataset_id)),
        }
    }

    /// Where other claims of the namespace have gone from the same host, preferably ones without pods. A workload that has no
    /// pod at the moment may need them together.
    fn host_of_neighbors(&self, leaving: &[ClaimEntry]) -> Option<String> {
        let own = &self.record;
        let from = leaving.iter().find_map(|claim| claim.from.as_ref())?;

        let used: BTreeSet<_> = pods::unfinished(self.objects, &own.namespace)
            .iter()
            .flat_map(claims_of)
            .collect();

        let records = self.inputs.operations.iter().map(|other| &other.record);

        let neighbors = records
            .filter(|other| other.namespace == own.namespace && other.is_dry_run == own.is_dry_run)
            .flat_map(|other| &other.claims)
            .filter(|claim| claim.from.as_ref().is_some_and(|other| other.host == from.host))
            .filter_map(|claim| Some((!used.contains(&claim.name), &claim.to.as_ref()?.host)))
            .filter(|(_, host)| **host != from.host);

        neighbors
            .max_by_key(|(is_idle, _)| *is_idle)
            .map(|(_, host)| host.clone())
    }
}
