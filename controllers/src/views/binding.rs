//! The references between claims and volumes, by which their caches find them.

use controller_runtime::{ObjectKey, ObjectMetadata, ObjectView};
use serde::{Deserialize, Deserializer};

/// Annotation of a claim: the references of both sides have been written.
pub(crate) const COMPLETED: &str = "pv.kubernetes.io/bind-completed";

/// A claim, or a volume. Only claims have a namespace.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StorageBinding {
    pub(crate) metadata: ObjectMetadata,
    spec: StorageBindingSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StorageBindingSpec {
    claim_ref: Option<ClaimReference>,
    volume_name: String,
    #[serde(rename = "nodeAffinity", deserialize_with = "host")]
    host: String,
}

fn host<'de, D: Deserializer<'de>>(affinity: D) -> Result<String, D::Error> {
    let volume = json_tree::json!({ "spec": { "nodeAffinity": json_tree::Value::deserialize(affinity)? } });
    Ok(api_objects::directories::hostname(&volume).to_owned())
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ClaimReference {
    namespace: String,
    name: String,
}

impl StorageBinding {
    /// Cache group of the volumes that refer to no claim, and of the claims whose binding is not complete.
    pub(crate) const UNBOUND: &str = "unbound";

    /// Cache group of the volumes that refer to a claim, or of the claims that name a volume.
    pub(crate) fn referring_to(other: &ObjectKey) -> String {
        format!("to={other}")
    }

    /// Cache group of the volumes whose node affinity begins with this value, as that of built-in volumes does.
    pub(crate) fn on_host(host: &str) -> String {
        format!("host={host}")
    }
}

impl ObjectView for StorageBinding {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        let (other, is_unbound) = if self.metadata.namespace.is_empty() {
            let claim = self.spec.claim_ref.as_ref();

            (
                claim.map(|claim| ObjectKey::new(&*claim.namespace, &*claim.name)),
                claim.is_none(),
            )
        } else {
            let volume = Some(&self.spec.volume_name).filter(|name| !name.is_empty());

            (
                volume.map(|name| ObjectKey::new("", name)),
                !self.metadata.annotations.contains_key(COMPLETED),
            )
        };

        let host = (!self.spec.host.is_empty()).then(|| Self::on_host(&self.spec.host));
        let unbound = is_unbound.then(|| Self::UNBOUND.to_owned());

        other
            .iter()
            .map(Self::referring_to)
            .chain(unbound)
            .chain(host)
            .collect()
    }
}

#[test]
fn claims_and_volumes_are_found_by_their_references() {
    let groups = |object| json_tree::from_value::<StorageBinding>(object).unwrap().groups();
    let claim = json_tree::json!({ "namespace": "a", "name": "data" });

    assert_eq!(
        groups(json_tree::json!({ "metadata": { "name": "disk" } })),
        [StorageBinding::UNBOUND]
    );

    assert_eq!(
        groups(json_tree::json!({ "spec": { "claimRef": claim } })),
        ["to=a/data"]
    );

    assert_eq!(
        groups(json_tree::json!({ "metadata": claim })),
        [StorageBinding::UNBOUND]
    );

    let mut naming = json_tree::json!({ "metadata": claim, "spec": { "volumeName": "disk" } });
    assert_eq!(groups(naming.clone()), ["to=disk", StorageBinding::UNBOUND]);
    naming["metadata"]["annotations"] = json_tree::json!({ COMPLETED: "yes" });
    assert_eq!(groups(naming), ["to=disk"]);
}
