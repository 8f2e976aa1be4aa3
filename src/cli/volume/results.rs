//! Describes operations: their progress in one line, their results, and the exit code.

use command::failure::{Failure, FailureCode};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use kontiki_volumes::operations::record::{
    ClaimEntry, DataOrigin, OperationKind, OperationPhase, OperationRecord, StoredOperation,
};
use kontiki_volumes::operations::restore::OF_OBJECTS;
use restore_plan::{DataChoice, RestoreReportRow};
use values::command_line;
use values::shell::CommandLine;

use crate::cli::table::{safe, size};

/// The operations of one command.
pub(in crate::cli) struct OperationResults {
    operations: Vec<StoredOperation>,
    /// The backups that have ended because their claims were deleted.
    excused: Vec<StoredOperation>,
    /// The claims that were asked for, but have no built-in volume.
    pub(super) foreign: Vec<String>,
    /// Lines about what the command has done or left without an operation.
    pub(in crate::cli) notes: Vec<String>,
}

/// The command that gives one claim the data back that an operation has replaced.
pub(super) struct UndoHint {
    pub(super) command: String,
    /// The node that has this data, if it is away.
    absent: Option<String>,
}

impl UndoHint {
    pub(super) fn line(&self) -> String {
        let when = self.absent.as_ref().map(|node| format!(", once {node} is back"));
        safe(&format!("undo{}: {}", when.unwrap_or_default(), self.command))
    }
}

impl OperationResults {
    pub(super) fn of(operations: Vec<StoredOperation>) -> Self {
        Self {
            operations,
            excused: Vec::new(),
            foreign: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Turns the failure of a backup into a warning if all of its claims are gone. A backup of a moment later would lack them too,
    /// and a tenant that deletes a claim must not fail the backup of the cluster.
    pub(super) fn excuse_deleted(&mut self, is_gone: impl Fn(&str, &str) -> bool) {
        let is_excused = |StoredOperation { record, .. }: &mut StoredOperation| {
            record.phase != OperationPhase::Done
                && !record.claims.is_empty()
                && record
                    .claims
                    .iter()
                    .all(|claim| is_gone(&record.namespace, &claim.name))
        };

        self.excused = self.operations.extract_if(.., is_excused).collect();

        for StoredOperation { record, .. } in &self.excused {
            let line = |claim: &ClaimEntry| {
                format!(
                    "! {}/{} was deleted during the backup, which lacks its data",
                    record.namespace, claim.name
                )
            };

            self.notes.extend(record.claims.iter().map(line));
        }
    }

    /// The records with their ids. A saved pod is only named.
    pub(in crate::cli) fn json(&self) -> Value {
        let shown = |StoredOperation { id, record, .. }: &StoredOperation| {
            let pods = record
                .pods
                .iter()
                .map(|pod| pod["metadata"]["name"].clone())
                .collect();

            let mut shown = json!(OperationRecord {
                pods,
                ..record.clone().without_offers()
            });

            shown["id"] = id.as_str().into();
            shown
        };

        self.operations.iter().chain(&self.excused).map(shown).collect()
    }

    /// A line for each claim and each warning. Names and warnings contain what users wrote.
    pub(in crate::cli) fn text(&self) -> String {
        let own = self
            .operations
            .iter()
            .flat_map(|operation| lines(operation, Timestamp::now()));

        let foreign = self
            .foreign
            .iter()
            .map(|claim| format!("! {claim} has no built-in volume, and stays untouched"));

        own.chain(foreign)
            .chain(self.notes.iter().cloned())
            .map(|line| safe(&line))
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// The rows of the restored and recovered claims.
    pub(in crate::cli) fn parts(&self) -> Vec<RestoreReportRow> {
        let mut parts = Vec::new();

        for record in self.done().filter(|record| record.request.search().is_some()) {
            parts.extend(
                record
                    .claims
                    .iter()
                    .filter_map(|claim| claim.part(&record.namespace)),
            );

            parts.extend(
                record
                    .skipped()
                    .iter()
                    .map(|name| DataChoice::Nothing.part(&record.namespace, name, None)),
            );
        }

        parts
    }

    /// Whether a node keeps data that these operations have replaced.
    pub(in crate::cli) fn has_replaced(&self) -> bool {
        self.done()
            .flat_map(|record| &record.claims)
            .any(|claim| is_replaced(claim) && !claim.is_lost)
    }

    /// A command for each claim, which changes no other object. A restored cluster expects no lost node back.
    pub(super) fn undo_commands(&self, flags: &CommandLine) -> Vec<UndoHint> {
        let mut all = Vec::new();

        for record in self.done().filter(|record| !record.is_dry_run) {
            let Some(revision) = record.undo_revision() else {
                continue;
            };

            let has_way_back = |claim: &&ClaimEntry| {
                is_replaced(claim) && (!claim.is_lost || record.kind() == OperationKind::Recover)
            };

            for claim in record.claims.iter().filter(has_way_back) {
                let command = command_line!(
                    "kontiki restore --volumes -n {} pvc/{} --at rev:{}{}",
                    record.namespace,
                    claim.name,
                    revision,
                    flags
                );

                all.push(UndoHint {
                    command: command.into(),
                    absent: claim.from.clone().filter(|_| claim.is_lost).map(|from| from.node),
                });
            }
        }

        all
    }

    fn done(&self) -> impl Iterator<Item = &OperationRecord> {
        self.operations
            .iter()
            .map(|one| &one.record)
            .filter(|record| record.phase == OperationPhase::Done)
    }

    /// The first failure, or else whether a claim was left out.
    pub(in crate::cli) fn result(&self) -> Result<(), Failure> {
        if let Some(failure) = self.operations.iter().find_map(|one| one.record.failure.clone()) {
            return Err(failure);
        }

        if let Some(cancelled) = self
            .operations
            .iter()
            .find(|one| one.record.phase == OperationPhase::Cancelled)
        {
            return Err(Failure::new(
                FailureCode::Conflict,
                format!("the operation {} was cancelled", cancelled.id),
            ));
        }

        match self.foreign.len()
            + self
                .operations
                .iter()
                .map(|one| one.record.skipped().len())
                .sum::<usize>()
        {
            0 => Ok(()),
            count => Err(Failure::new(FailureCode::Degraded, "the result is incomplete")
                .why(if count == 1 {
                    "1 claim has no backup".to_owned()
                } else {
                    format!("{count} claims have no backup")
                })
                .fix("see which backups exist: kontiki backup list --volumes DIR")),
        }
    }

    pub(super) fn result_of_cancel(&self) -> Result<(), Failure> {
        let is_alone = self.operations.len() == 1;
        let is_done = |one: &&StoredOperation| {
            one.record.phase == OperationPhase::Done && (is_alone || !is_of_objects(one))
        };

        match self.operations.iter().find(is_done) {
            Some(done) => Err(Failure::new(
                FailureCode::Conflict,
                format!("cannot cancel the operation {}", done.id),
            )
            .why("it is done")),
            None => Ok(()),
        }
    }
}

/// Whether this is the part of a restore that loads and writes the objects.
pub(super) fn is_of_objects(operation: &StoredOperation) -> bool {
    operation.record.kind() == OperationKind::Restore && operation.id.ends_with(OF_OBJECTS)
}

fn is_replaced(claim: &ClaimEntry) -> bool {
    claim.from.is_some() && claim.origin.time().is_some()
}

/// How far some operations are.
pub(super) fn state(operations: &[StoredOperation]) -> String {
    let ended = operations
        .iter()
        .filter(|one| one.record.phase.is_finished())
        .count();

    let rank = |one: &&StoredOperation| {
        (
            one.record.phase.is_finished(),
            one.record.phase == OperationPhase::Pending,
        )
    };

    let Some(operation) = operations.iter().min_by_key(rank) else {
        return String::new();
    };

    let StoredOperation { id, record, .. } = operation;

    let bytes = size(&record.progress.bytes.into());
    let total = size(&record.progress.total.into());

    let doing = match record.phase {
        OperationPhase::Pending if record.message.is_empty() => "waiting".to_owned(),
        OperationPhase::Pending => record.message.clone(),
        OperationPhase::Copying if is_of_objects(operation) && record.message.is_empty() => {
            "restoring the objects".to_owned()
        }
        OperationPhase::Copying if is_of_objects(operation) => record.message.clone(),
        OperationPhase::Copying if record.progress.total == 0 => format!("copying, {bytes}"),
        OperationPhase::Copying => format!("copying, {bytes} of {total}"),
        OperationPhase::Stopping => "stopping the pods".to_owned(),
        OperationPhase::Starting => "starting the pods".to_owned(),
        _ if operations.len() > 1 => return format!("{ended} operations have ended"),
        OperationPhase::Done => "done".to_owned(),
        OperationPhase::Failed => "failed".to_owned(),
        OperationPhase::Cancelled => "cancelled".to_owned(),
    };

    let count = if operations.len() > 1 {
        format!(" ({ended} of {} ended)", operations.len())
    } else {
        String::new()
    };

    format!("operation {id}{count}: {doing}")
}

fn lines(operation: &StoredOperation, now: Timestamp) -> Vec<String> {
    let StoredOperation { id, record, .. } = operation;
    let label = |name: &str| format!("{}/{name}", record.namespace);

    let all = record
        .claims
        .iter()
        .map(|claim| label(&claim.name))
        .collect::<Vec<_>>()
        .join(", ");

    let mut lines = match record.phase {
        OperationPhase::Done if is_of_objects(operation) => {
            vec![format!("the objects in {} are restored", record.namespace)]
        }
        OperationPhase::Failed | OperationPhase::Cancelled if is_of_objects(operation) => {
            vec![format!(
                "! the restore in {} has ended before its objects were complete, and has changed no volume",
                record.namespace
            )]
        }
        OperationPhase::Done => record
            .claims
            .iter()
            .map(|claim| done(record, claim, now))
            .collect(),
        OperationPhase::Failed => vec![format!("! {all}: nothing was changed: {}", record.message)],
        OperationPhase::Cancelled => vec![format!("{all}: cancelled, nothing was changed")],
        _ => vec![format!(
            "{all}: follow it with `{}`",
            command_line!("kontiki volume wait {}", id.as_str())
        )],
    };

    let until = record
        .request
        .moment()
        .at
        .map(|at| format!(" at or before {at:.0}"))
        .unwrap_or_default();

    let stays = if record.kind() == OperationKind::Recover {
        "stays on the lost node"
    } else {
        "stays untouched"
    };

    lines.extend(
        record
            .skipped()
            .iter()
            .map(|name| format!("! {} has no backup{until}, and {stays}", label(name))),
    );

    let pods = record
        .pods
        .iter()
        .map(|pod| label(pod["metadata"]["name"].as_str().unwrap_or("")));

    let missing = pods.map(|pod| format!("the pod {pod} is not back yet; the servers will create it"));

    lines.extend(
        missing
            .chain(record.warnings.iter().cloned())
            .map(|warning| format!("! {warning}")),
    );

    lines
}

fn done(record: &OperationRecord, claim: &ClaimEntry, now: Timestamp) -> String {
    let [from, to] =
        [&claim.from, &claim.to].map(|location| location.as_ref().map_or("", |location| &location.node));

    if let DataOrigin::Unchanged { unchanged } = claim.origin {
        return format!(
            "{}/{} keeps its data, in which no file has changed since {unchanged:.0}",
            record.namespace, claim.name
        );
    }

    let time = claim.origin.time().unwrap_or(now);
    let age = SignedDuration::from_secs(now.duration_since(time).as_secs().max(0));
    let is = if record.is_dry_run { "would be" } else { "is" };

    let what = match record.kind() {
        OperationKind::Move if from == to => format!("converted on {to}"),
        OperationKind::Move => format!("moved from {from} to {to}"),
        OperationKind::Clone => format!("cloned to {to}"),
        OperationKind::Backup => format!("backed up as of {time:.0}"),
        OperationKind::Restore | OperationKind::Recover => {
            let node = if to.is_empty() {
                String::new()
            } else {
                format!(" on {to}")
            };

            let kept = if claim.is_lost && from != kontiki_cluster::rehearsal::GONE {
                format!("; its data on {from} is kept and never served")
            } else if matches!(claim.origin, DataOrigin::Kept { .. }) {
                ", which the node has kept".to_owned()
            } else {
                String::new()
            };

            format!("restored{node} with its data of {time:.0} ({age:#} ago){kept}")
        }
    };

    format!("{}/{} {is} {what}", record.namespace, claim.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the text and the exit code for a record of the claim `a/data`.
    #[track_caller]
    fn check(mut record: Value, text: &str, code: u8) {
        record["namespace"] = "a".into();

        let claim = json!({
            "name": "data", "from": {"node": "n", "host": "n"}, "to": {"node": "m", "host": "m"},
            "snapshot": "s", "time": "1970-01-01T00:00:30Z", "isLost": record["kind"] == "recover",
        });

        record["claims"] = json!([claim]);
        let record: OperationRecord = json_tree::from_value(record).expect("a record");
        let operation = StoredOperation::of(record.config_map("x")).expect("an operation");
        assert_eq!(lines(&operation, Timestamp::constant(120, 0)).join("\n"), text);

        assert_eq!(
            OperationResults::of(vec![operation])
                .result()
                .err()
                .map_or(0, |failure| failure.code()),
            code
        );
    }

    #[test]
    fn the_result_names_each_claim_and_the_time_of_its_data() {
        let restored = "restored on m with its data of 1970-01-01T00:00:30Z (1m 30s ago)";

        check(
            json!({"kind": "move", "phase": "done"}),
            "a/data is moved from n to m",
            0,
        );

        check(
            json!({"kind": "move", "phase": "cancelled"}),
            "a/data: cancelled, nothing was changed",
            7,
        );

        check(
            json!({"kind": "restore", "phase": "done", "isDryRun": true}),
            &format!("a/data would be {restored}"),
            0,
        );

        check(
            json!({"kind": "recover", "lost": "n", "phase": "done", "skipped": ["cache"]}),
            &format!(
                "a/data is {restored}; its data on n is kept and never served\n{}",
                "! a/cache has no backup, and stays on the lost node"
            ),
            3,
        );

        let failure = json!(Failure::new(FailureCode::Unavailable, "cut"));

        check(
            json!({"kind": "move", "phase": "failed", "message": "cut", "failure": failure}),
            "! a/data: nothing was changed: cut",
            9,
        );
    }
}
