//! Keeps users who can only write ConfigMaps, Secrets or Leases in `kube-system` away from the records of the servers.
//!
//! The servers act on these objects with all their permissions: they delete what a record of a manifest names, and write
//! backups to where the schedule says. Aggregated servers trust the authorities in one of them. A change therefore needs
//! every permission on every resource of the cluster.

use super::PluginRequest;
use crate::resources::status::{ApiError, ApiResult};
use crate::signing::SERVERS;
use access::rbac::RequestAttributes;
use api_objects::{datasets, images, volume_backups};
use kinds::tree;
use schema::Tree;

/// The label of the ConfigMaps with the records of the folder of manifests.
const MANIFEST_LABEL: &str = "kontiki.local/manifest";

const CONFIG_MAPS: [&str; 8] = [
    "extension-apiserver-authentication",
    "kube-apiserver-legacy-service-account-token-tracking",
    "kontiki-backup",
    "kontiki-cluster",
    "kontiki-encryption",
    "kontiki-encryption-removal",
    "kontiki-signing-keys",
    SERVERS,
];

const INVITATION: &str = "kontiki-invitation-";

const REFUSAL: &str = "it is a record that the servers act on, so a change needs all permissions in the cluster; \
    use the command of kontiki that writes it, as an administrator";

/// Velero puts this label on what it restores.
const RESTORED_LABEL: &str = "velero.io/restore-name";

const FOREIGN: &str = "it is a record of the servers of the cluster that was backed up, and would make these servers use its \
    backups, tokens or operations; restore with --exclude-namespaces kube-system";

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let context = request.context;

    if context.namespace() != "kube-system" {
        return Ok(());
    }

    let resource = &request.kind.resource;
    let is_it = |object: &&Tree| is_record((&resource.group, &resource.plural), object);
    let is_restored = |record: &Tree| !record["metadata"]["labels"][RESTORED_LABEL].is_null();

    // The token for the worker nodes of the other cluster never expires.
    let is_token = request.is_core("secrets") && object["type"] == "bootstrap.kubernetes.io/token";

    if is_restored(object) && !old.is_some_and(is_restored) && (is_token || is_it(&object)) {
        let name = tree::str_at(object, "metadata.name");

        return Err(ApiError::forbidden(
            &request.kind.group_resource,
            name,
            FOREIGN.to_owned(),
        ));
    }

    let Some(record) = [object].into_iter().chain(old).find(is_it) else {
        return Ok(());
    };

    let name = tree::str_at(record, "metadata.name");

    // The garbage collector deletes the Lease of an invitation after its Secret. Without the Lease, the token ends.
    let is_collected = object.is_null() && !tree::list_at(record, "metadata.ownerReferences").is_empty();

    if (is_collected && resource.plural == "leases" && name.starts_with(INVITATION))
        || old.is_some_and(|old| content(old) == content(object) && has_same_end(object, old))
    {
        return Ok(());
    }

    let everything = RequestAttributes::resource("*", "*", "*");

    match context
        .server
        .permissions()
        .authorizer()
        .authorize(&context.user, &everything)
        .is_allowed()
    {
        true => Ok(()),
        false => Err(ApiError::forbidden(
            &request.kind.group_resource,
            name,
            REFUSAL.to_owned(),
        )),
    }
}

fn is_record(resource: (&str, &str), object: &Tree) -> bool {
    let name = tree::str_at(object, "metadata.name");

    match resource {
        ("", "configmaps") => {
            CONFIG_MAPS.contains(&name)
                || !object["metadata"]["labels"][MANIFEST_LABEL].is_null()
                || is_of_manifest(name)
                || name.starts_with(datasets::OPERATION)
                || name.starts_with(images::PUSHED)
        }
        ("", "secrets") => {
            ["kontiki-server-token", volume_backups::SECRET].contains(&name)
                || name.starts_with(INVITATION)
                || name.starts_with(images::SHARED)
        }
        ("coordination.k8s.io", "leases") => {
            name.starts_with("kontiki-token-") || name.starts_with(INVITATION)
        }
        _ => false,
    }
}

/// Whether a name has the form `manifest-FILE-HASH`. Another object of that name would keep the record from being created.
fn is_of_manifest(name: &str) -> bool {
    let hash = name
        .strip_prefix("manifest-")
        .and_then(|rest| rest.rsplit_once('-'));

    hash.is_some_and(|(_, hash)| hash.len() == 12 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// What a write changes. A migration of the storage writes every object again without a change.
fn content(object: &Tree) -> impl PartialEq {
    let metadata = ["name", "labels", "annotations", "ownerReferences"];
    let fields = ["data", "binaryData", "immutable", "spec"];

    (
        metadata.map(|field| &object["metadata"][field]),
        fields.map(|field| &object[field]),
    )
}

/// Whether the finalizers stay as they are, except for those that the garbage collector removes during a deletion.
fn has_same_end(object: &Tree, old: &Tree) -> bool {
    let is_deleting = !old["metadata"]["deletionTimestamp"].is_null();

    let others = |record: &Tree| {
        let mut names = tree::list_at(record, "metadata.finalizers").to_vec();
        names.retain(|name| !(is_deleting && (*name == "foregroundDeletion" || *name == "orphan")));
        names
    };

    others(object) == others(old)
}
