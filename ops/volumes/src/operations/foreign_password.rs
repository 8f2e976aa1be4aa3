//! The password of another cluster's backups, for the operations of `kontiki restore --keys`.
//!
//! Any server must be able to continue an operation, so the password is in the ConfigMap of its record. It is encrypted with the
//! keys of this cluster, and not in a Secret: no client of the API can read it, and it goes when the record expires.

use std::path::Path;

use access::seal::{AssociatedData, Keyring, OsRandom};
use api_objects::ids::VolumeName;
use api_objects::tree::str_at;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode};
use json_tree::Value;

use super::objects::{CONFIG_MAPS, ObjectLookup};
use super::record::{NAMESPACE, StoredOperation};
use crate::context::VolumeOpsContext;

/// The key in the ConfigMap.
const KEY: &str = "sealed-password";

/// Adds the password to the ConfigMap of an operation.
pub(super) fn attach(config_map: &mut Value, password: &str, keyring: &Keyring) {
    let sealed = keyring.seal(identity(config_map), password.as_bytes(), &mut OsRandom);
    config_map["data"][KEY] = STANDARD.encode(sealed).into();
}

/// The context that can read the backups of a volume in a destination.
pub(super) fn context_for(
    context: &VolumeOpsContext,
    destination: &Path,
    volume: &VolumeName,
) -> Result<VolumeOpsContext, Failure> {
    Ok(
        match find(&context.state(), context.keyring(), destination, volume)? {
            Some(password) => context.with_password(password),
            None => context.clone(),
        },
    )
}

/// The password of an unfinished operation that reads these backups.
fn find(
    objects: &dyn ObjectLookup,
    keyring: &Keyring,
    destination: &Path,
    volume: &VolumeName,
) -> Result<Option<String>, Failure> {
    let reads_them = |StoredOperation { record, .. }: StoredOperation| {
        !record.phase.is_finished()
            && record.request.destination().is_some_and(|own| own == destination)
            && record.claims.iter().any(|claim| claim.source == *volume)
    };

    for config_map in objects.list(CONFIG_MAPS, NAMESPACE, KEY) {
        let Some(text) = config_map["data"][KEY].as_str() else {
            continue;
        };

        if !StoredOperation::of(config_map.clone()).is_some_and(reads_them) {
            continue;
        }

        let sealed = STANDARD.decode(text).unwrap_or_default();

        let password = keyring.open(identity(&config_map), &sealed).map_err(|error| {
            Failure::new(
                FailureCode::Conflict,
                "cannot use the password of the other cluster",
            )
            .why(error)
            .fix("repeat the command")
        })?;

        return Ok(Some(String::from_utf8_lossy(&password).into_owned()));
    }

    Ok(None)
}

/// No object has this resource, so the API server never decrypts the password for a client.
fn identity(config_map: &Value) -> AssociatedData<'_> {
    AssociatedData {
        resource: KEY,
        namespace: NAMESPACE,
        name: str_at(config_map, "metadata.name"),
        uid: "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::objects::InMemoryObjects;
    use crate::operations::record::{OperationPhase, OperationRecord, OperationRequest, RestoreParams};

    #[test]
    fn the_password_is_encrypted_and_opens_only_what_its_operation_reads() {
        let keyring = Keyring::generate(&mut OsRandom);
        let mut restore = RestoreParams::default();
        restore.search.destination = Some("/old".into());
        let mut record =
            OperationRecord::new(OperationRequest::Restore(restore), "shop", ["data".to_owned()]);
        record.claims[0].source = VolumeName::new("pvc-a");

        let found = |record: &OperationRecord, destination: &str, volume: &str| {
            let mut config_map = record.config_map("a1");
            attach(&mut config_map, "hidden", &keyring);
            assert!(!config_map.to_string().contains("hidden"));

            let mut objects = InMemoryObjects::default();
            objects.insert(CONFIG_MAPS, config_map);
            find(
                &objects,
                &keyring,
                Path::new(destination),
                &VolumeName::new(volume),
            )
            .unwrap()
        };

        assert_eq!(found(&record, "/old", "pvc-a").as_deref(), Some("hidden"));
        assert_eq!(found(&record, "/old", "pvc-b"), None);
        assert_eq!(found(&record, "/own", "pvc-a"), None);

        record.phase = OperationPhase::Done;
        assert_eq!(found(&record, "/old", "pvc-a"), None);
    }
}
