//! Computes the state with which a lost cluster starts: an earlier one, with the access and the revocations of the latest one.

use std::sync::Arc;

use access::seal::Keyring;
use api_objects::credentials;
use command::failure::{Failure, FailureCode};
use raft_store::backup::FrozenState;
use raft_store::{StoredObject, Transaction, View, WriteOperation};
use restoration::{ObjectDecision, StateAtRevision};

use super::codec::RestoreEncoder;
use super::{KeptAccess, RestoreStates, new_uid, open, refused};
use crate::folder::cluster_of;
use crate::moment::RestoreTarget;
use crate::progress::ProgressSink;
use crate::reader::BackupReader;

/// The state of a restored cluster, and what its report says.
pub struct RestoredState {
    /// The objects.
    pub state: FrozenState,
    /// What the user must know.
    pub warnings: Vec<String>,
    /// The objects that are as in the latest state.
    pub kept_access: Vec<KeptAccess>,
}

/// `reader` has loaded the state `then` for the moment `at`.
///
/// # Errors
/// Reading the latest state fails, or one of its objects cannot be written to the earlier one.
pub fn restored_cluster(
    reader: &BackupReader,
    at: RestoreTarget,
    then: &FrozenState,
    keyring: Keyring,
    progress: ProgressSink<'_>,
) -> Result<RestoredState, Failure> {
    let mut since = "the last backup";

    let mut restore = RestoredState {
        state: then.clone(),
        warnings: Vec::new(),
        kept_access: Vec::new(),
    };

    if at != RestoreTarget::Latest || reader.names_one() {
        match reader.load_latest(progress) {
            Ok(latest) if cluster_of(latest.state.view()) == cluster_of(then.view()) => {
                restore = with_access_of(latest.state.view(), then, &Arc::new(keyring))?;
            }
            // An error of the network or the disk may pass.
            Err(failure) if failure.is(FailureCode::Other) => {
                return Err(Failure::new(
                    FailureCode::Other,
                    "cannot read the revocations in the latest backup",
                )
                .why(failure.summary())
                .fix("try again; if that file is lost, restore from a copy of the backups without it"));
            }
            // A damaged latest state is a reason to restore an earlier one.
            Ok(_) | Err(_) => since = "the restored state",
        }
    }

    restore.warnings.push(format!(
        "secrets/* and other objects are as they were: tokens and permissions that were revoked after {since} are valid again, and Jobs that have ended since then run again"
    ));

    Ok(restore)
}

fn with_access_of(
    latest: &View,
    then: &FrozenState,
    keyring: &Arc<Keyring>,
) -> Result<RestoredState, Failure> {
    let open = |object: &StoredObject| open(object, Some(keyring));
    let at = |view| StateAtRevision { view, open: &open };
    let plan = restoration::later_access(at(then.view()), at(latest), &new_uid);

    // The definitions are those of the restored state. An object is encrypted if either state has it so.
    let states = RestoreStates {
        now: then.view(),
        then: latest,
        open: &open,
    };

    let mut encoder = RestoreEncoder::new(keyring, states);
    let mut transaction = Transaction::default();

    for (key, decision) in plan.decisions {
        if then.view().entry(&key).is_some() {
            transaction.operations.push(WriteOperation::Delete(key.clone()));
        }

        if let ObjectDecision::Write(Some(object)) = decision {
            let object = encoder.encode(&key, object)?;
            transaction.operations.push(WriteOperation::Put(object));
        }
    }

    for resource in credentials::RESOURCES {
        for record in latest.list(resource, None, None) {
            transaction
                .operations
                .push(WriteOperation::Put(record.object.clone()));
        }
    }

    let state = then.with(transaction).ok_or_else(|| {
        refused(
            "cannot give the restored state the access of the latest one".to_owned(),
            "restore the cluster with --at latest, and then take its namespaces back",
        )
    })?;

    let revived = restoration::revived(at(state.view()), at(latest));

    Ok(RestoredState {
        warnings: plan
            .warnings
            .iter()
            .chain(&revived)
            .map(ToString::to_string)
            .collect(),
        kept_access: plan.kept_access.iter().map(KeptAccess::from).collect(),
        state,
    })
}
