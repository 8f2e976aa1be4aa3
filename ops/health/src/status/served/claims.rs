//! Finds the claims that get no volume, and those that have lost theirs.

use controller_runtime::ResourceType;
use json_tree::Value;
use netproxy::views::{UntypedObject, text};

use super::outcome::{CheckOutput, FindingObject, GRACE, SHORT_GRACE, quoted};
use super::sources::{CheckError, CheckSources, has_lasted};
use crate::status::catalog::FindingName;

pub(super) const CLAIMS: ResourceType =
    ResourceType::namespaced("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim");

pub(super) const VOLUMES: ResourceType =
    ResourceType::cluster("", "v1", "persistentvolumes", "PersistentVolume");

const CLASSES: ResourceType = ResourceType::cluster("storage.k8s.io", "v1", "storageclasses", "StorageClass");
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const K3S_CLASS: &str = "local-path";
const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let unbound = |claim: UntypedObject| {
        (claim.status["phase"] != "Bound" && !claim.metadata.deleting()).then_some(claim)
    };

    let claims = sources.list_rare(&CLAIMS, "", unbound).await?;

    if claims.is_empty() {
        return Ok(CheckOutput::default());
    }

    let classes = sources.list(&CLASSES, "", "", Some::<Value>).await?;
    let mut findings = Vec::new();

    for claim @ UntypedObject {
        metadata,
        spec,
        status,
        ..
    } in &claims
    {
        let about = FindingObject::new("persistentvolumeclaim", metadata);

        if status["phase"] == "Lost" {
            let state = format!("has lost its volume {}", quoted(text(&spec["volumeName"])));

            findings.push(about.finding(
                FindingName::ClaimLost,
                state,
                format!("restore the volume, or delete the claim; {}", about.describe()),
            ));

            continue;
        }

        let Some((why, is_certain)) = cause(claim, &classes) else {
            continue;
        };

        if !has_lasted(
            metadata.creation_timestamp,
            if is_certain { SHORT_GRACE } else { GRACE },
            sources.now(),
        ) {
            continue;
        }

        let warning = sources.warning(&metadata.uid, &[]).await.filter(|_| !is_certain);
        let why = warning.map_or(why.clone(), |warning| format!("{why}: {}", warning.message));

        let fix = match class_name(claim) {
            K3S_CLASS if is_certain => {
                "add the classes of k3s: kontiki config set k3s-classes=true".to_owned()
            }
            _ => about.describe(),
        };

        findings.push(about.finding(
            FindingName::ClaimPending,
            format!("is pending: {}", quoted(&why)),
            fix,
        ));
    }

    Ok(CheckOutput::of(findings))
}

fn class_name(UntypedObject { metadata, spec, .. }: &UntypedObject) -> &str {
    metadata
        .annotations
        .get(OLD_CLASS)
        .map_or(text(&spec["storageClassName"]), String::as_str)
}

/// Why a claim is pending, and whether waiting cannot help. `None` if it only waits for its first pod.
fn cause(claim: &UntypedObject, classes: &[Value]) -> Option<(String, bool)> {
    let UntypedObject { metadata, spec, .. } = claim;

    if let Some(volume) = spec["volumeName"].as_str().filter(|name| !name.is_empty()) {
        return Some((format!("it cannot be bound to the volume {volume}"), false));
    }

    let name = class_name(claim);

    if name.is_empty() {
        return Some(("it has no StorageClass, and no volume fits".to_owned(), false));
    }

    let Some(class) = classes.iter().find(|class| class["metadata"]["name"] == name) else {
        return Some((
            format!("its StorageClass {name} does not exist, and no volume fits"),
            true,
        ));
    };

    let waits = class["volumeBindingMode"] == "WaitForFirstConsumer"
        && !metadata.annotations.contains_key(SELECTED_NODE);

    (!waits).then(|| {
        (
            format!(
                "the provisioner {} has created no volume",
                text(&class["provisioner"])
            ),
            false,
        )
    })
}
