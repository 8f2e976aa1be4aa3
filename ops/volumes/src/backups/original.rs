//! Keeps a former copy of a cluster out of the destination of its original. Their volumes have the same names, and would share
//! their repositories.

use std::path::Path;

use api_objects::directories::annotation;
use api_objects::rehearsal::COPIED_FROM;
use command::failure::{Failure, FailureCode, FailureContext as _};
use kontiki_backup::folder;

use crate::inventory::DecryptingView;

/// Fails if this cluster was made as a copy of one whose backups are in the destination.
pub(super) async fn check_destination(state: DecryptingView, destination: &Path) -> Result<(), Failure> {
    let system = state.object("namespaces", "", "kube-system").unwrap_or_default();
    drop(state);

    let Some(original) = annotation(&system, COPIED_FROM) else {
        return Ok(());
    };

    let dir = destination.to_owned();
    let listed = tasks::spawn_blocking(move || folder::list(&dir)).await;
    let backups = listed.step("cannot list the backups")??;

    if backups.iter().all(|backup| backup.cluster != original) {
        return Ok(());
    }

    Err(Failure::new(
        FailureCode::Conflict,
        format!("cannot back up volumes to {}", destination.display()),
    )
    .why(
        "it has the backups of the cluster from which this one was copied, whose volumes have the same names",
    )
    .fix("choose a new directory"))
}
