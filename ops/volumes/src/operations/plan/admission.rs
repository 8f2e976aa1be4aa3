//! Decides whether a pending operation begins an attempt, waits or is refused. It changes nothing but the record.
//!
//! No pod is stopped and no node has a volume command yet, so a refusal here costs no downtime and needs no cleanup. The
//! choices go into the record, because another server may execute the attempt.

mod placement;
mod sources;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use api_objects::datasets::{self, FILE_SYSTEM, LOCK};
use api_objects::directories::{self, PROVISIONER, annotation};
use api_objects::ids::{ClaimUid, VolumeName};
use api_objects::provisioning;
use api_objects::tree::{list_at, str_at};
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use json_tree::Value;
use values::command_line;
use volume_data::volume_commands::CommandProgress;

use super::nodes::{CandidateNode, NodeLookup, OUT_OF_SERVICE, is_out_of_service};
use super::{pods, volumes};
use crate::context::{MemberServer, SchedulerFilters};
use crate::operations::objects::{self, CLAIMS, ObjectLookup, VOLUMES};
use crate::operations::record::{
    ClaimEntry, DataOrigin, DatasetPlacement, MoveParams, OperationKind, OperationPhase, OperationRecord,
    OperationRequest, RecoverParams, StoredOperation,
};

/// Attempts that copy at a time in a cluster. Backups and clones have as many of their own, so that they delay no recovery. A node runs a
/// worker for each volume of an attempt.
const RUNNING_MAX: usize = 2;
/// Moves that wait for their pods at a time. Unlike the other kinds, they keep their processes for the last pass.
const STOPPING_MOVES_MAX: usize = 16;
/// The volumes that a node receives at a time. Those of a move must all be received together.
const MOVED_MAX: usize = 16;
/// The port of node agents, which the firewall of a node lets the servers reach.
const AGENT_PORT: u16 = 10_250;

/// What a decision depends on, besides the objects.
pub(crate) struct AdmissionInputs<'a> {
    pub(crate) now: Timestamp,
    /// The id of the leader, and all servers.
    pub(crate) own: &'a str,
    pub(crate) servers: &'a [MemberServer],
    pub(crate) operations: &'a [StoredOperation],
    /// The id for each new dataset.
    pub(crate) dataset_id: &'a str,
    /// For how long the record has not changed.
    pub(crate) unchanged: Duration,
    pub(crate) filters: &'a SchedulerFilters<'a>,
    /// Whether a host answers at an address; `None` while that is not known yet.
    pub(crate) host_answers: &'a dyn Fn(SocketAddr) -> Option<bool>,
}

/// Why no attempt begins.
#[derive(Debug)]
pub(crate) enum NotAdmitted {
    /// The text says for what. If it is empty, the wait is short and not worth a write.
    Wait(String),
    Refuse(Failure),
}

struct OperationAdmission<'a> {
    objects: &'a dyn ObjectLookup,
    nodes: NodeLookup<'a>,
    inputs: &'a AdmissionInputs<'a>,
    record: OperationRecord,
}

impl From<Failure> for NotAdmitted {
    fn from(failure: Failure) -> Self {
        Self::Refuse(failure)
    }
}

/// The next version of a pending record; `None` if it stays as it is.
pub(crate) fn next(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    inputs: &AdmissionInputs<'_>,
) -> Option<OperationRecord> {
    let record = operation.record.clone();
    let now = inputs.now;

    if operation.is_cancelled() {
        return Some(record.ended(OperationPhase::Cancelled, None, now));
    }

    let mut admission = OperationAdmission {
        objects,
        nodes: NodeLookup::of(objects, &record),
        inputs,
        record: record.clone(),
    };

    match admission.decide() {
        Ok(()) if record.is_dry_run || !admission.has_work() => {
            Some(admission.record.ended(OperationPhase::Done, None, now))
        }
        Ok(()) => {
            // Only the command `restore` knows a revision that also undoes the changes of the objects.
            if let Some(search) = admission.record.request.search_mut() {
                search.undo_revision.get_or_insert(operation.revision());
            }

            Some(OperationRecord {
                phase: OperationPhase::Copying,
                attempt: record.attempt.saturating_add(1),
                beat: 0,
                progress: CommandProgress::default(),
                message: String::new(),
                ..admission.record.without_offers()
            })
        }
        Err(NotAdmitted::Wait(message)) if message.is_empty() || message == record.message => None,
        Err(NotAdmitted::Wait(message)) => Some(OperationRecord { message, ..record }),
        Err(NotAdmitted::Refuse(failure)) => Some(record.ended(OperationPhase::Failed, Some(failure), now)),
    }
}

/// Whether another attempt of this kind may begin. One that waits for its pods has no turn, because a tenant chooses how long
/// that takes.
pub(crate) fn has_turn(kind: OperationKind, operations: &[StoredOperation]) -> bool {
    let pool = |kind| matches!(kind, OperationKind::Backup | OperationKind::Clone).then_some(kind);

    let is_rival = |other: &&StoredOperation| {
        other.record.phase == OperationPhase::Copying && pool(other.record.kind()) == pool(kind)
    };

    let has_workers = |other: &&StoredOperation| {
        (other.record.kind(), other.record.phase) == (OperationKind::Move, OperationPhase::Stopping)
    };

    operations.iter().filter(is_rival).count() < RUNNING_MAX
        && (kind != OperationKind::Move || operations.iter().filter(has_workers).count() < STOPPING_MOVES_MAX)
}

/// The volume that a claim is a clone of.
pub(crate) fn original(objects: &dyn ObjectLookup, claim: &Value) -> Result<Value, NotAdmitted> {
    let name = provisioning::clone_source(claim)
        .ok_or_else(|| conflict("the claim names no claim of its namespace as its data source".to_owned()))?;

    let volume = volumes::bound(objects, objects::namespace(claim), name)
        .ok_or_else(|| conflict(format!("the claim {name} has no built-in volume")))?;

    let needed = datasets::bytes(&volume);

    if volumes::requested(claim) < needed {
        let failure = conflict(format!("the claim is smaller than the claim {name}"));

        return Err(failure
            .fix(format!("create it again with at least {}", volumes::size(needed)))
            .into());
    }

    Ok(volume)
}

fn conflict(what: String) -> Failure {
    Failure::new(FailureCode::Conflict, what)
}

impl OperationAdmission<'_> {
    fn decide(&mut self) -> Result<(), NotAdmitted> {
        if !self.record.pods.is_empty() {
            return Err(NotAdmitted::Wait(
                "waiting until the pods of the last attempt are back".to_owned(),
            ));
        }

        let kind = self.record.kind();
        let is_dry_run = self.record.is_dry_run;
        self.complete_group()?;

        if kind != OperationKind::Backup {
            self.inputs.own.clone_into(&mut self.record.server);
        }

        let claims = self
            .record
            .claims
            .iter()
            .map(|claim| self.resolve(claim))
            .collect::<Result<Vec<_>, _>>()?;

        self.record.claims = claims.into_iter().flatten().collect();

        let lost = self
            .record
            .claims
            .iter()
            .map(|claim| self.is_lost(claim))
            .collect::<Result<Vec<_>, _>>()?;

        self.record
            .claims
            .iter_mut()
            .zip(lost)
            .for_each(|(claim, is_lost)| claim.is_lost = is_lost);

        if self.record.request.search().is_some() {
            self.choose_data()?;
            self.check_not_overtaken()?;
        }

        self.take_larger_sizes();

        if !is_dry_run {
            self.wait_for_others()?;
        }

        match kind {
            OperationKind::Backup => self.check_server(),
            _ if !self.has_work() => Ok(()),
            _ => self.place(),
        }
    }

    /// Enlarges the claims whose data has not fitted in an earlier attempt.
    fn take_larger_sizes(&mut self) {
        let OperationRecord {
            claims,
            larger_sizes,
            warnings,
            ..
        } = &mut self.record;

        for claim in claims {
            let Some(&bytes) = larger_sizes
                .get(&claim.name)
                .filter(|bytes| **bytes > claim.bytes)
            else {
                continue;
            };

            claim.enlarged_from = Some(claim.present_bytes());
            claim.bytes = bytes;

            let subject = format!("{} gets the size ", claim.name);
            warnings.retain(|warning| !warning.starts_with(&subject));
            warnings.push(format!(
                "{subject}{}, because its data did not fit",
                volumes::size(bytes)
            ));
        }
    }

    fn has_work(&self) -> bool {
        self.record
            .claims
            .iter()
            .any(|claim| !matches!(claim.origin, DataOrigin::Unchanged { .. }))
    }

    /// Removes repeated claims, and adds to a move the other volumes of its pods.
    fn complete_group(&mut self) -> Result<(), Failure> {
        let OperationRecord {
            request,
            namespace,
            claims,
            ..
        } = &mut self.record;

        claims.sort_by(|one, other| one.name.cmp(&other.name));
        claims.dedup_by(|one, other| one.name == other.name);

        if request.kind() != OperationKind::Move {
            return Ok(());
        }

        let is_movable = &mut |name: &str| {
            let claim = self.objects.get(CLAIMS, namespace, name);

            claim.is_some_and(|claim| !volumes::goes_with_pod(&claim))
                && volumes::bound(self.objects, namespace, name).is_some()
        };

        let named = claims.iter().map(|claim| claim.name.clone()).collect();
        let all = restore_plan::linked(&pods::claims_of_each(self.objects, namespace), named, is_movable);

        *claims = all
            .into_iter()
            .map(|name| ClaimEntry {
                name,
                ..ClaimEntry::default()
            })
            .collect();

        if claims.len() > MOVED_MAX {
            return Err(conflict(format!("cannot move {} volumes at once", claims.len()))
                .why(format!(
                    "the volumes of a pod move together, and a node receives at most {MOVED_MAX}"
                ))
                .fix("stop the pods, and move the claims one by one"));
        }

        Ok(())
    }

    /// The claim with what it has now. `None` if nothing is left to do for it.
    fn resolve(&self, asked: &ClaimEntry) -> Result<Option<ClaimEntry>, NotAdmitted> {
        let OperationRecord {
            request,
            namespace,
            is_dry_run,
            ..
        } = &self.record;

        let kind = &self.record.kind();
        let label = format!("{namespace}/{}", asked.name);

        let ClaimEntry {
            name, source, then, ..
        } = asked.clone();

        let mut claim = ClaimEntry {
            name,
            source,
            then,
            ..ClaimEntry::default()
        };

        let Some(object) = self.objects.get(CLAIMS, namespace, &claim.name) else {
            let missing = Failure::new(FailureCode::NotFound, format!("no such claim: {label}"))
                .fix("see `kontiki volume list`");

            // A dry run has not brought the claim back.
            return if *is_dry_run && *kind == OperationKind::Restore {
                Ok(Some(claim))
            } else {
                Err(missing.into())
            };
        };

        if *kind != OperationKind::Backup {
            check_lasting(&object, &label)?;
        }

        claim.uid = ClaimUid::new(objects::uid(&object));

        claim.volume = match str_at(&object, "spec.volumeName") {
            "" => VolumeName::new(provisioning::volume_name(&object)),
            // A tenant may have written that name, and a volume gets the backups of its name.
            _ if *kind == OperationKind::Clone => return Ok(None),
            name => VolumeName::new(name),
        };

        match (self.objects.get(VOLUMES, "", &claim.volume), kind) {
            (Some(_), OperationKind::Clone) => return Ok(None),
            (Some(volume), _) => self.resolve_present(&mut claim, &volume, &label)?,
            (None, OperationKind::Clone | OperationKind::Restore) => {
                self.resolve_absent(&mut claim, &object, &label)?
            }
            (None, _) => return Err(conflict(format!("the claim {label} has no volume")).into()),
        }

        let is_on = |node: &String| {
            claim
                .from
                .as_ref()
                .is_some_and(|from| [&from.node, &from.host].contains(&node))
        };

        let is_dataset = claim.from.as_ref().is_some_and(|from| from.dataset_id.is_some());

        let is_done = match request {
            OperationRequest::Move(MoveParams { to }) => is_dataset && to.as_ref().is_some_and(is_on),
            OperationRequest::Recover(RecoverParams { lost, .. }) => !is_on(lost),
            OperationRequest::Restore(_) | OperationRequest::Clone | OperationRequest::Backup(_) => false,
        };

        Ok((!is_done).then_some(claim))
    }

    fn resolve_present(
        &self,
        claim: &mut ClaimEntry,
        volume: &Value,
        label: &str,
    ) -> Result<(), NotAdmitted> {
        claim.from = Some(self.nodes.location(volume).ok_or_else(|| not_built_in(label))?);

        if directories::claim_uid(volume) != claim.uid.as_str() || objects::is_being_deleted(volume) {
            return Err(conflict(format!(
                "the volume {} no longer belongs to the claim {label}",
                claim.volume
            ))
            .fix("restore its backup into a new claim, with `kontiki restore --volumes --into`")
            .into());
        }

        if let Some(other) = annotation(volume, LOCK).filter(|_| !self.record.is_dry_run) {
            return Err(NotAdmitted::Wait(format!("waiting for the operation {other}")));
        }

        claim.bytes = datasets::bytes(volume);
        claim.file_system = annotation(volume, FILE_SYSTEM.1).map(str::to_owned);
        Ok(())
    }

    fn resolve_absent(&self, claim: &mut ClaimEntry, object: &Value, label: &str) -> Result<(), NotAdmitted> {
        let class = volumes::class(self.objects, object).unwrap_or_default();

        if !directories::is_name(&claim.volume) || !["", PROVISIONER].contains(&str_at(&class, "provisioner"))
        {
            return Err(not_built_in(label).into());
        }

        let is_its_own = claim.volume == claim.source || *claim.volume == provisioning::volume_name(object);

        if !claim.source.is_empty() && !is_its_own {
            return Err(conflict(format!(
                "the claim {label} names the volume {}, which does not exist",
                claim.volume
            ))
            .fix("delete the claim, and repeat the command")
            .into());
        }

        if let Some(why) = provisioning::refusal(object, &class) {
            return Err(conflict(format!("cannot create a volume for the claim {label}"))
                .why(why)
                .into());
        }

        claim.bytes = volumes::requested(object);
        claim.file_system = class["parameters"][FILE_SYSTEM.0].as_str().map(str::to_owned);

        if self.record.kind() == OperationKind::Clone {
            let original = original(self.objects, object)?;
            claim.source = VolumeName::new(objects::name(&original));

            let original = self
                .nodes
                .location(&original)
                .expect("a bound built-in volume names a copy");

            claim.origin = DataOrigin::Clone { original };
        }

        Ok(())
    }

    /// One operation at a time has a volume, also as the source of a clone or of a kept dataset.
    fn wait_for_others(&self) -> Result<(), NotAdmitted> {
        let used = |record: &OperationRecord| -> Vec<VolumeName> {
            let own = record.claims.iter().map(|claim| claim.volume.clone());

            let originals = record
                .claims
                .iter()
                .filter(|claim| matches!(claim.origin, DataOrigin::Clone { .. } | DataOrigin::Kept { .. }));

            own.chain(originals.map(|claim| claim.source.clone())).collect()
        };

        let own = used(&self.record);

        let has_one = |other: &&StoredOperation| {
            let phase = other.record.phase;

            phase != OperationPhase::Pending
                && !phase.is_finished()
                && used(&other.record).iter().any(|one| own.contains(one))
        };

        match self.inputs.operations.iter().find(has_one) {
            Some(other) => Err(NotAdmitted::Wait(format!(
                "waiting for the operation {}",
                other.id
            ))),
            None if !self.has_work() || has_turn(self.record.kind(), self.inputs.operations) => Ok(()),
            None => Err(NotAdmitted::Wait(String::new())),
        }
    }

    /// Containers outlast their agent, so a silent node is not lost while its host answers, unless an administrator says so.
    fn need_host_down(&self, name: &str, node: &CandidateNode) -> Result<(), NotAdmitted> {
        if is_out_of_service(&node.object) {
            return Ok(());
        }

        // The host that has replaced a lost one may have its address.
        let of_others: Vec<IpAddr> = self
            .nodes
            .all()
            .iter()
            .filter(|other| other.is_ready)
            .flat_map(|other| addresses(&other.object))
            .collect();

        let answers: Vec<_> = addresses(&node.object)
            .filter(|address| !of_others.contains(address))
            .map(|address| (address, (self.inputs.host_answers)((address, AGENT_PORT).into())))
            .collect();

        if let Some((address, _)) = answers.iter().find(|(_, answer)| *answer == Some(true)) {
            let command = command_line!("kubectl taint node {} {}:NoExecute", name, OUT_OF_SERVICE);

            return Err(conflict(format!("the node {name} is not lost"))
                .why(format!("its host answers at {address}, so its pods may still write"))
                .fix(format!(
                    "start its service again, or turn the host off; if none of its containers runs, say so with: {command}"
                ))
                .into());
        }

        if answers.iter().any(|(_, answer)| answer.is_none()) {
            return Err(NotAdmitted::Wait(String::new()));
        }

        Ok(())
    }

    /// Whether the operation goes on without the node that has the data.
    fn is_lost(&self, claim: &ClaimEntry) -> Result<bool, NotAdmitted> {
        let original = if let DataOrigin::Clone { original } = &claim.origin {
            Some(original)
        } else {
            None
        };

        let Some(DatasetPlacement { node: name, .. }) = claim.from.as_ref().or(original) else {
            return Ok(false);
        };

        let node = self.nodes.named(name);
        let record = &self.record;

        match (
            node.as_ref().filter(|node| node.is_ready),
            record.kind(),
            record.request.cluster(),
        ) {
            (Some(_), OperationKind::Recover, _) => Err(conflict(format!("the node {name} is Ready"))
                .why("a recovery would lose what was written since the last backup")
                .fix(format!(
                    "use `{}`; if its data is gone, `kontiki restore --volumes`",
                    command_line!("kontiki volume move --from-node {}", name)
                ))
                .into()),
            (Some(node), ..) if node.takes_volume_commands() => Ok(false),
            (Some(_), _, Some(_)) => Err(NotAdmitted::Wait(format!(
                "waiting for the agent of the node {name}"
            ))),
            (Some(_), ..) => Err(Failure::new(
                FailureCode::Skew,
                format!("the agent of the node {name} is too old"),
            )
            .fix("upgrade it, and repeat the command")
            .into()),
            (None, _, Some(_)) if self.nodes.is_alive(name) => Err(NotAdmitted::Wait(format!(
                "waiting until the node {name} is Ready"
            ))),
            (None, OperationKind::Recover, _) if self.nodes.is_alive(name) => {
                let command = command_line!("kubectl taint node {} {}:NoExecute", name, OUT_OF_SERVICE);
                Err(conflict(format!("the node {name} is not lost"))
                    .why("its agent reports that it is not Ready, so its pods may still write")
                    .fix(format!("repair it, or turn the host off and run: {command}"))
                    .into())
            }
            (None, _, Some(cluster)) if self.inputs.now < cluster.wait_until => Err(NotAdmitted::Wait(
                format!("waiting for the node {name} until {:.0}", cluster.wait_until),
            )),
            (None, _, Some(_)) => Ok(true),
            (None, OperationKind::Recover, _) => {
                node.iter().try_for_each(|node| self.need_host_down(name, node))?;
                Ok(true)
            }
            (None, OperationKind::Restore, _) if node.is_none() => Ok(true),
            (None, ..) => Err(Failure::new(
                FailureCode::Unavailable,
                format!("the node {name} is not Ready"),
            )
            .why(format!("it has the data for {}/{}", record.namespace, claim.name))
            .fix(format!(
                "start it; if it is lost, run `{}`",
                command_line!("kontiki volume recover --from-node {}", name)
            ))
            .into()),
        }
    }

    /// A backup goes to the disk of the server that the user has asked.
    fn check_server(&self) -> Result<(), NotAdmitted> {
        let id = &self.record.server;

        if id == self.inputs.own
            || self
                .inputs
                .servers
                .iter()
                .any(|server| server.id == *id && server.is_live)
        {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Unavailable,
            format!("the server {id} does not answer"),
        )
        .fix("repeat the command")
        .into())
    }

    /// A restored cluster waits instead: its nodes may still be joining, and its server may lack the credentials of a bucket.
    fn refuse_or_wait(&self, failure: Failure) -> NotAdmitted {
        if self.record.request.cluster().is_some() {
            NotAdmitted::Wait(failure.summary())
        } else {
            NotAdmitted::Refuse(failure)
        }
    }

    fn warn(&mut self, warning: String) {
        if !self.record.warnings.contains(&warning) {
            self.record.warnings.push(warning);
        }
    }
}

/// Refuses a claim that would be gone when its pods have stopped.
fn check_lasting(claim: &Value, label: &str) -> Result<(), Failure> {
    if objects::is_being_deleted(claim) {
        return Err(conflict(format!("the claim {label} is being deleted")));
    }

    if volumes::goes_with_pod(claim) && !str_at(claim, "spec.volumeName").is_empty() {
        return Err(
            conflict(format!("the claim {label} belongs to an ephemeral volume"))
                .why("it would be deleted together with its pod")
                .fix("delete the pod; its successor gets a new volume"),
        );
    }

    Ok(())
}

fn not_built_in(label: &str) -> Failure {
    conflict(format!("the claim {label} has no built-in volume")).fix("use the tools of its storage driver")
}

/// The internal addresses of a node, or the external ones if its cloud has listed no others.
fn addresses(node: &Value) -> impl Iterator<Item = IpAddr> {
    let all = list_at(node, "status.addresses");
    let has_internal = all.iter().any(|address| address["type"] == "InternalIP");
    let wanted = if has_internal { "InternalIP" } else { "ExternalIP" };

    all.iter()
        .filter(move |address| address["type"] == wanted)
        .filter_map(|address| str_at(address, "address").parse().ok())
}
