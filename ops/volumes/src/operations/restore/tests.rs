//! The records of the restore `a1` of two claims, with the leader's answer to a server that has crashed.

use command::failure::Failure;
use jiff::Timestamp;
use json_tree::json;

use super::*;
use crate::operations::objects::{CONFIG_MAPS, InMemoryObjects, WriteEffect};
use crate::operations::plan::attempt::{self, AbortReason};
use crate::operations::record::{OperationRecord, OperationRequest, RestoreParams, StoredOperation};

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

/// The records in the store, with the revision of the last write.
#[derive(Default)]
struct Records {
    objects: InMemoryObjects,
    revision: u64,
}

impl Records {
    fn begun() -> Self {
        let mut records = Self::default();
        assert!(records.commit(of_objects::begin(&records.objects, &request()).unwrap()));
        records
    }

    fn commit(&mut self, writes: Vec<ConditionalWrite>) -> bool {
        let revision = |write: &ConditionalWrite| {
            let present = self.objects.0.get(&write.key);
            present.and_then(crate::operations::objects::revision)
        };

        if writes.iter().any(|write| revision(write) != write.revision) {
            return false;
        }

        for write in writes {
            if let WriteEffect::Put(mut object) = write.change {
                self.revision += 1;
                object["metadata"]["resourceVersion"] = self.revision.to_string().into();
                self.objects.insert(CONFIG_MAPS, object);
            }
        }

        true
    }

    fn final_writes(&self, undo_revision: Option<u64>) -> Result<Vec<ConditionalWrite>, Failure> {
        let mut restore = RestoreParams::default();
        restore.search.undo_revision = undo_revision;

        let record = |claim: &str| {
            OperationRecord::new(
                OperationRequest::Restore(restore.clone()),
                "shop",
                [claim.to_owned()],
            )
        };

        let config_maps = of_objects::numbered(&request(), vec![record("data"), record("logs")])
            .iter()
            .map(|(id, record)| record.config_map(id))
            .collect();

        of_objects::finish(&self.objects, &request(), config_maps, &[], NOW)
    }

    /// The leader gives up the running records.
    fn after_silence(&mut self) {
        for operation in StoredOperation::all(&self.objects) {
            if operation.record.phase.is_running() {
                let silence = AbortReason::Retry(Failure::new(FailureCode::Unavailable, "silent"));
                assert!(self.commit(attempt::roll_back(&self.objects, &operation, silence, NOW)));
            }
        }
    }

    fn shown(&self) -> String {
        let shown = |StoredOperation { id, record, .. }: StoredOperation| match record.undo_revision() {
            Some(revision) => format!("{id} {:?} undo={revision}", record.phase),
            None => format!("{id} {:?}", record.phase),
        };

        let all: Vec<_> = StoredOperation::all(&self.objects)
            .into_iter()
            .map(shown)
            .collect();
        all.join(", ")
    }
}

fn request() -> ServerRestoreRequest {
    json_tree::from_value(json!({"id": "a1", "namespace": "shop", "at": "latest", "volumes": true})).unwrap()
}

#[test]
fn the_operations_exist_as_soon_as_the_objects_are_restored() {
    let mut records = Records::begun();
    assert_eq!(records.shown(), "a1-0 Copying");

    assert!(records.commit(records.final_writes(Some(7)).unwrap()));
    assert_eq!(
        records.shown(),
        "a1-0 Done, a1-1 Pending undo=7, a1-2 Pending undo=7"
    );
    assert!(
        of_objects::begin(&records.objects, &request()).is_err(),
        "a repeated request is refused"
    );
}

#[test]
fn a_restore_that_the_leader_has_given_up_writes_no_objects() {
    let mut records = Records::begun();
    let late = records.final_writes(Some(7)).unwrap();
    records.after_silence();

    assert!(!records.commit(late));
    assert_eq!(records.final_writes(Some(7)).unwrap_err().summary(), "silent");
    assert_eq!(records.shown(), "a1-0 Failed");
}

#[test]
fn a_cancelled_restore_writes_no_objects() {
    let mut records = Records::begun();
    let operation = StoredOperation::read(&records.objects, "a1-0").unwrap();
    assert!(records.commit(vec![operation.cancel()]));
    assert!(records.final_writes(Some(7)).is_err());

    assert!(records.commit(of_objects::beat(&records.objects, "a1", "", NOW)));
    assert_eq!(records.shown(), "a1-0 Cancelled");
}

#[test]
fn operations_that_wait_for_their_undo_begin_also_after_a_crash() {
    let ids = ["a1-1".to_owned(), "a1-2".to_owned()];
    let mut released = Records::begun();
    let mut crashed = Records::begun();

    for records in [&mut released, &mut crashed] {
        assert!(records.commit(records.final_writes(None).unwrap()));
        assert_eq!(records.shown(), "a1-0 Done, a1-1 Copying, a1-2 Copying");
    }

    assert!(released.commit(of_objects::release(&released.objects, &ids, Some(9), NOW)));
    assert_eq!(
        released.shown(),
        "a1-0 Done, a1-1 Pending undo=9, a1-2 Pending undo=9"
    );

    crashed.after_silence();
    assert_eq!(crashed.shown(), "a1-0 Done, a1-1 Pending, a1-2 Pending");
}
