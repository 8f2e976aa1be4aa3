//! Decides whether a pending operation begins an attempt, waits or is refused. It changes nothing but the record.

mod placement;

use std::time::Duration;

use api_objects::copies::{self, FILE_SYSTEM, LOCK, Place};
use api_objects::directories::{self, PROVISIONER, annotation};
use api_objects::provisioning;
use api_objects::tree::str_at;
use api_objects::volume_backups::{Completed, Status};
use command::failure::{Code, Failure};
use jiff::Timestamp;
use json_tree::Value;
use volume_data::orders::Progress;

use super::nodes::{Nodes, OUT_OF_SERVICE};
use super::{offers, pods, volumes};
use crate::context::{Filters, Server};
use crate::operations::objects::{self, CLAIMS, Objects, VOLUMES};
use crate::operations::record::{Claim, Kind, Location, Operation, Phase, Record};

/// Attempts that copy at a time in a cluster. Backups and clones have as many of their own, so that they delay no recovery. A node runs a
/// worker for each volume of an attempt.
const RUNNING_MAX: usize = 2;
/// Moves that wait for their pods at a time. Unlike the other kinds, they keep their workers for the last pass.
const STOPPING_MOVES_MAX: usize = 16;
/// The volumes that a node receives at a time. Those of a move must all be received together.
const MOVED_MAX: usize = 16;
/// How long a live server may take to list its backups.
const OFFER_WAIT: Duration = Duration::from_mins(2);

/// What a decision depends on, besides the objects.
pub(crate) struct Inputs<'a> {
    pub(crate) now: Timestamp,
    /// The id of the leader, and all servers.
    pub(crate) own: &'a str,
    pub(crate) servers: &'a [Server],
    pub(crate) is_enabled: bool,
    pub(crate) operations: &'a [Operation],
    /// The id for the new copies.
    pub(crate) copy: &'a str,
    /// For how long the record has not changed.
    pub(crate) unchanged: Duration,
    pub(crate) filters: &'a Filters<'a>,
}

/// Why no attempt begins.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The text says for what. If it is empty, the wait is short and not worth a write.
    Wait(String),
    Refuse(Failure),
}

struct Admission<'a> {
    objects: &'a dyn Objects,
    nodes: Nodes<'a>,
    inputs: &'a Inputs<'a>,
    record: Record,
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
        Self::Refuse(failure)
    }
}

/// The next version of a pending record; `None` if it stays as it is.
pub(crate) fn next(objects: &dyn Objects, operation: &Operation, inputs: &Inputs<'_>) -> Option<Record> {
    let (record, now) = (operation.record.clone(), inputs.now);
    if operation.is_cancelled() {
        return Some(record.ended(Phase::Cancelled, None, now));
    }
    let mut admission =
        Admission { objects, nodes: Nodes::of(objects, &record), inputs, record: record.clone() };
    match admission.decide() {
        Ok(()) if record.is_dry_run || admission.record.claims.is_empty() => {
            Some(admission.record.ended(Phase::Done, None, now))
        }
        Ok(()) => Some(Record {
            phase: Phase::Copying,
            attempt: record.attempt.saturating_add(1),
            beat: 0,
            progress: Progress::default(),
            message: String::new(),
            offers: Default::default(),
            ..admission.record
        }),
        Err(Halt::Wait(message)) if message.is_empty() || message == record.message => None,
        Err(Halt::Wait(message)) => Some(Record { message, ..record }),
        Err(Halt::Refuse(failure)) => Some(record.ended(Phase::Failed, Some(failure), now)),
    }
}

/// Whether another attempt of this kind may begin. One that waits for its pods has no turn, because a tenant chooses how long
/// that takes.
pub(crate) fn has_turn(kind: Kind, operations: &[Operation]) -> bool {
    let pool = |kind| matches!(kind, Kind::Backup | Kind::Clone).then_some(kind);
    let is_rival =
        |other: &&Operation| other.record.phase == Phase::Copying && pool(other.record.kind) == pool(kind);
    let has_workers =
        |other: &&Operation| (other.record.kind, other.record.phase) == (Kind::Move, Phase::Stopping);
    operations.iter().filter(is_rival).count() < RUNNING_MAX
        && (kind != Kind::Move || operations.iter().filter(has_workers).count() < STOPPING_MOVES_MAX)
}

/// The volume that a claim is a clone of.
pub(crate) fn original(objects: &dyn Objects, claim: &Value) -> Result<Value, Halt> {
    let name = provisioning::clone_source(claim)
        .ok_or_else(|| conflict("the claim names no claim of its namespace as its data source".to_owned()))?;
    let volume = volumes::bound(objects, objects::namespace(claim), name)
        .ok_or_else(|| conflict(format!("the claim {name} has no built-in volume")))?;
    let needed = copies::bytes(&volume);
    if volumes::requested(claim) < needed {
        let failure = conflict(format!("the claim is smaller than the claim {name}"));
        return Err(failure.fix(format!("create it again with at least {}", volumes::size(needed))).into());
    }
    Ok(volume)
}

/// The refusal below the feature level of copies.
pub(crate) fn disabled() -> Failure {
    Failure::new(Code::Skew, "the cluster cannot copy volumes yet")
        .why("that needs feature level 4")
        .fix("upgrade all servers, and run `kontiki upgrade commit`")
}

fn conflict(what: String) -> Failure {
    Failure::new(Code::Conflict, what)
}

impl Admission<'_> {
    fn decide(&mut self) -> Result<(), Halt> {
        if !self.inputs.is_enabled {
            return Err(disabled().into());
        }
        if !self.record.pods.is_empty() {
            return Err(Halt::Wait("waiting until the pods of the last attempt are back".to_owned()));
        }
        let (kind, is_dry_run) = (self.record.kind, self.record.is_dry_run);
        self.complete_group()?;
        if kind != Kind::Backup {
            self.inputs.own.clone_into(&mut self.record.server);
        }
        let claims =
            self.record.claims.iter().map(|claim| self.resolve(claim)).collect::<Result<Vec<_>, _>>()?;
        self.record.claims = claims.into_iter().flatten().collect();
        let lost =
            self.record.claims.iter().map(|claim| self.is_lost(claim)).collect::<Result<Vec<_>, _>>()?;
        self.record.claims.iter_mut().zip(lost).for_each(|(claim, is_lost)| claim.is_lost = is_lost);
        if self.record.reads_backups() {
            self.take_offer()?;
        }
        if !is_dry_run {
            self.wait_for_others()?;
        }
        match kind {
            Kind::Backup => self.check_server(),
            _ => self.place(),
        }
    }

    /// Removes repeated claims, and adds to a move the other volumes of its pods.
    fn complete_group(&mut self) -> Result<(), Failure> {
        let Record { kind, namespace, claims, .. } = &mut self.record;
        claims.sort_by(|one, other| one.name.cmp(&other.name));
        claims.dedup_by(|one, other| one.name == other.name);
        if *kind != Kind::Move {
            return Ok(());
        }
        let is_movable = &mut |name: &str| {
            let claim = self.objects.get(CLAIMS, namespace, name);
            claim.is_some_and(|claim| !volumes::is_ephemeral(&claim))
                && volumes::bound(self.objects, namespace, name).is_some()
        };
        let named = claims.iter().map(|claim| claim.name.clone()).collect();
        let all = pods::linked(&pods::unfinished(self.objects, namespace), named, is_movable);
        *claims = all.into_iter().map(|name| Claim { name, ..Claim::default() }).collect();
        if claims.len() > MOVED_MAX {
            return Err(conflict(format!("cannot move {} volumes at once", claims.len()))
                .why(format!("the volumes of a pod move together, and a node receives at most {MOVED_MAX}"))
                .fix("stop the pods, and move the claims one by one"));
        }
        Ok(())
    }

    /// The claim with what it has now. `None` if nothing is left to do for it.
    fn resolve(&self, asked: &Claim) -> Result<Option<Claim>, Halt> {
        let Record { kind, namespace, is_dry_run, .. } = &self.record;
        let (label, source) = (format!("{namespace}/{}", asked.name), asked.source.clone());
        let kept = asked.kept.clone().filter(|_| *kind == Kind::Restore && !self.record.reads_backups());
        let time = kept.as_ref().map(|kept| kept.changed);
        let mut claim = Claim { name: asked.name.clone(), source, kept, time, ..Claim::default() };
        let Some(object) = self.objects.get(CLAIMS, namespace, &claim.name) else {
            let missing = Failure::new(Code::NotFound, format!("no such claim: {label}"))
                .fix("see `kontiki volume list`");
            // A dry run has not brought the claim back.
            return if *is_dry_run && *kind == Kind::Restore { Ok(Some(claim)) } else { Err(missing.into()) };
        };
        if *kind != Kind::Backup {
            check_lasting(&object, &label)?;
        }
        objects::uid(&object).clone_into(&mut claim.uid);
        claim.volume = match str_at(&object, "spec.volumeName") {
            "" => provisioning::volume_name(&object),
            // A tenant may have written that name, and a volume gets the backups of its name.
            _ if *kind == Kind::Clone => return Ok(None),
            name => name.to_owned(),
        };
        match (self.objects.get(VOLUMES, "", &claim.volume), kind) {
            (Some(_), Kind::Clone) => return Ok(None),
            (Some(volume), _) => self.resolve_present(&mut claim, &volume, &label)?,
            (None, Kind::Clone | Kind::Restore) => self.resolve_absent(&mut claim, &object, &label)?,
            (None, _) => return Err(conflict(format!("the claim {label} has no volume")).into()),
        }
        let is_on =
            |node: &String| claim.from.as_ref().is_some_and(|from| [&from.node, &from.host].contains(&node));
        let is_copy = claim.from.as_ref().is_some_and(|from| from.copy.is_some());
        let is_done = match kind {
            Kind::Move => is_copy && self.record.to.as_ref().is_some_and(is_on),
            Kind::Recover => !self.record.lost.as_ref().is_none_or(is_on),
            _ => false,
        };
        Ok((!is_done).then_some(claim))
    }

    fn resolve_present(&self, claim: &mut Claim, volume: &Value, label: &str) -> Result<(), Halt> {
        claim.from = Some(self.nodes.location(volume).ok_or_else(|| not_built_in(label))?);
        if directories::claim_uid(volume) != claim.uid || objects::is_being_deleted(volume) {
            return Err(conflict(format!(
                "the volume {} no longer belongs to the claim {label}",
                claim.volume
            ))
            .fix("restore its backup into a new claim, with `kontiki restore --volumes --into`")
            .into());
        }
        if let Some(other) = annotation(volume, LOCK).filter(|_| !self.record.is_dry_run) {
            return Err(Halt::Wait(format!("waiting for the operation {other}")));
        }
        claim.bytes = copies::bytes(volume);
        claim.file_system = annotation(volume, FILE_SYSTEM.1).map(str::to_owned);
        Ok(())
    }

    fn resolve_absent(&self, claim: &mut Claim, object: &Value, label: &str) -> Result<(), Halt> {
        let class = volumes::class(self.objects, object).unwrap_or_default();
        if !directories::is_name(&claim.volume) || !["", PROVISIONER].contains(&str_at(&class, "provisioner"))
        {
            return Err(not_built_in(label).into());
        }
        let is_its_own = claim.volume == claim.source || claim.volume == provisioning::volume_name(object);
        if !claim.source.is_empty() && !is_its_own {
            return Err(conflict(format!(
                "the claim {label} names the volume {}, which does not exist",
                claim.volume
            ))
            .fix("delete the claim, and repeat the command")
            .into());
        }
        if let Some(why) = provisioning::refusal(object, &class) {
            return Err(conflict(format!("cannot create a volume for the claim {label}")).why(why).into());
        }
        claim.bytes = volumes::requested(object);
        claim.file_system = class["parameters"][FILE_SYSTEM.0].as_str().map(str::to_owned);
        if self.record.kind == Kind::Clone {
            let original = original(self.objects, object)?;
            objects::name(&original).clone_into(&mut claim.source);
            claim.original = self.nodes.location(&original);
        }
        Ok(())
    }

    /// Gives each claim its backup, and the attempt the server that has them.
    fn take_offer(&mut self) -> Result<(), Halt> {
        let Inputs { servers, own, unchanged, .. } = self.inputs;
        let silent =
            Vec::from_iter(servers.iter().filter(|server| !self.record.offers.contains_key(&server.id)));
        let is_awaited = silent.iter().any(|server| server.is_live) && *unchanged < OFFER_WAIT;
        let is_live = |id: &str| id == *own || servers.iter().any(|server| server.id == id && server.is_live);
        let usable = self.record.offers.iter().filter(|(id, _)| is_live(id));
        let best = usable.max_by_key(|(id, offer)| (offers::rank(offer), id.as_str() == *own));
        let Some((server, offer)) =
            best.filter(|_| !is_awaited).map(|(id, offer)| (id.clone(), offer.clone()))
        else {
            return Err(Halt::Wait(String::new()));
        };
        if let Some(failure) = offer.failure {
            return Err(self.refuse_or_wait(failure));
        }
        let has_listed =
            |id: &str| is_live(id) && self.record.offers.get(id).is_some_and(|offer| offer.failure.is_none());
        let unknown = Vec::from_iter(
            servers.iter().filter(|server| !has_listed(&server.id)).map(|server| &*server.name),
        );
        if !unknown.is_empty() && offer.destination.is_absolute() {
            self.warn(format!(
                "the backups on the disks of these servers could not be read: {}",
                unknown.join(", ")
            ));
        }
        for mut claim in std::mem::take(&mut self.record.claims) {
            let Some((snapshot, time)) = offer.snapshots.get(&claim.name) else {
                self.record.skipped.push(claim.name);
                continue;
            };
            (claim.snapshot, claim.time) = (snapshot.clone(), Some(*time));
            claim.source = offers::source(self.objects, &self.record, &claim);
            self.compare_with_source(&mut claim, *time)?;
            self.record.claims.push(claim);
        }
        if let Some(name) = self.record.skipped.first().filter(|_| self.record.is_automatic) {
            return Err(
                Failure::new(Code::NotFound, format!("no backup of the claim {name} was found")).into()
            );
        }
        if !self.record.claims.iter().all(|claim| claim.time == self.record.claims[0].time) {
            self.warn("these volumes share a pod, but their backups do not show one instant".to_owned());
        }
        (self.record.server, self.record.destination) = (server, Some(offer.destination));
        Ok(())
    }

    fn compare_with_source(&mut self, claim: &mut Claim, time: Timestamp) -> Result<(), Failure> {
        let Some(source) = self.objects.get(VOLUMES, "", &claim.source) else { return Ok(()) };
        // An old directory may hold more than its size. Only a move, which can refuse, gives it a limit.
        if Place::of(&source).is_some_and(|place| place.copy.is_none()) {
            claim.file_system = Some("directory".to_owned());
        }
        let Some(Completed { time: last, server, is_on_same_host, .. }) = Status::of(&source).last else {
            return Ok(());
        };
        let (name, at) =
            (&claim.name, self.record.at.into_iter().chain(self.record.named.map(|named| named.end)).min());
        if last > time && self.record.is_automatic {
            let node = self.record.lost.as_deref().unwrap_or_default();
            let place = if is_on_same_host { "it is on the host" } else { "it was written by the server" };
            // The event of the claim shows no fix.
            return Err(Failure::new(Code::Unavailable, format!("the newest backup of {name}, of {last:.0}, was not found"))
                .why(format!(
                    "{place} {server}; to accept the data of {time:.0}, run `kontiki volume recover --from-node {node}`"
                )));
        }
        if last > time && at.is_none_or(|at| last <= at) {
            self.warn(format!(
                "{name} has a newer backup of {last:.0}, which was not found or lacks other volumes of its pods"
            ));
        } else if last < time && at.is_none() {
            self.warn(format!(
                "the backup of {name} is newer than the last one that its volume records, of {last:.0}; check that no other cluster writes to the destination"
            ));
        }
        Ok(())
    }

    /// One operation at a time has a volume, also as the source of a clone.
    fn wait_for_others(&self) -> Result<(), Halt> {
        let used = |record: &Record| -> Vec<String> {
            let own = record.claims.iter().map(|claim| claim.volume.clone());
            let originals = record.claims.iter().filter(|claim| claim.original.is_some());
            own.chain(originals.map(|claim| claim.source.clone())).collect()
        };
        let own = used(&self.record);
        let has_one = |other: &&Operation| {
            let phase = other.record.phase;
            phase != Phase::Pending
                && !phase.is_finished()
                && used(&other.record).iter().any(|one| own.contains(one))
        };
        match self.inputs.operations.iter().find(has_one) {
            Some(other) => Err(Halt::Wait(format!("waiting for the operation {}", other.id))),
            None if own.is_empty() || has_turn(self.record.kind, self.inputs.operations) => Ok(()),
            None => Err(Halt::Wait(String::new())),
        }
    }

    /// Whether the operation goes on without the node that has the data.
    fn is_lost(&self, claim: &Claim) -> Result<bool, Halt> {
        let Some(Location { node: name, .. }) = claim.from.as_ref().or(claim.original.as_ref()) else {
            return Ok(false);
        };
        let (node, record) = (self.nodes.named(name), &self.record);
        match (node.as_ref().filter(|node| node.is_ready), record.kind, record.cluster) {
            (Some(_), Kind::Recover, _) => Err(conflict(format!("the node {name} is Ready"))
                .why("a recovery would lose what was written since the last backup")
                .fix(format!("use `kontiki volume move --from-node {name}`; if its data is gone, `kontiki restore --volumes`"))
                .into()),
            (Some(node), ..) if node.takes_orders() => Ok(false),
            (Some(_), _, Some(_)) => Err(Halt::Wait(format!("waiting for the agent of the node {name}"))),
            (Some(_), ..) => Err(Failure::new(Code::Skew, format!("the agent of the node {name} is too old"))
                .fix("upgrade it, and repeat the command")
                .into()),
            (None, _, Some(_)) if self.nodes.is_alive(name) => {
                Err(Halt::Wait(format!("waiting until the node {name} is Ready")))
            }
            (None, Kind::Recover, _) if self.nodes.is_alive(name) => Err(conflict(format!("the node {name} is not lost"))
                .why("its agent reports that it is not Ready, so its pods may still write")
                .fix(format!("repair it, or turn the host off and run: kubectl taint node {name} {OUT_OF_SERVICE}:NoExecute"))
                .into()),
            (None, _, Some(cluster)) if self.inputs.now < cluster.wait_until => {
                Err(Halt::Wait(format!("waiting for the node {name} until {:.0}", cluster.wait_until)))
            }
            (None, Kind::Recover, _) | (None, _, Some(_)) => Ok(true),
            (None, Kind::Restore, _) if node.is_none() => Ok(true),
            (None, ..) => Err(Failure::new(Code::Unavailable, format!("the node {name} is not Ready"))
                .why(format!("it has the data for {}/{}", record.namespace, claim.name))
                .fix(format!("start it; if it is lost, run `kontiki volume recover --from-node {name}`"))
                .into()),
        }
    }

    /// A backup goes to the disk of the server that the user has asked.
    fn check_server(&self) -> Result<(), Halt> {
        let id = &self.record.server;
        if id == self.inputs.own
            || self.inputs.servers.iter().any(|server| server.id == *id && server.is_live)
        {
            return Ok(());
        }
        Err(Failure::new(Code::Unavailable, format!("the server {id} does not answer"))
            .fix("repeat the command")
            .into())
    }

    /// A restored cluster waits instead: its nodes may still be joining, and its server may lack the credentials of a bucket.
    fn refuse_or_wait(&self, failure: Failure) -> Halt {
        if self.record.cluster.is_some() { Halt::Wait(failure.summary()) } else { Halt::Refuse(failure) }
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
    if volumes::is_ephemeral(claim) && !str_at(claim, "spec.volumeName").is_empty() {
        return Err(conflict(format!("the claim {label} belongs to an ephemeral volume"))
            .why("it would be deleted together with its pod")
            .fix("delete the pod; its successor gets a new volume"));
    }
    Ok(())
}

fn not_built_in(label: &str) -> Failure {
    conflict(format!("the claim {label} has no built-in volume")).fix("use the tools of its storage driver")
}
