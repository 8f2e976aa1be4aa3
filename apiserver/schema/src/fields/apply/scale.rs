//! Converts the managers of an object to those of its scale subresource, and back.
//!
//! A scale contains one field of the object, which is `spec.replicas` for built-in kinds. The owners of this field in the object own it in the
//! scale, with the API version of the scale. Changes of the ownership in the scale are transferred to the object.

use super::super::record::{self, ManagerHeader, ManagerOperation, ManagerRecord};
use super::super::set::FieldSet;
use crate::Tree;

/// The API version of the scale subresource.
const SCALE: &str = "autoscaling/v1";
/// The replicas in a scale.
const REPLICAS: &[&str] = &["spec", "replicas"];

/// The field with the replicas in one version of a kind.
#[derive(Debug, Clone)]
pub struct ReplicasField<'a> {
    /// The `group/version`.
    pub api_version: &'a str,
    /// The path of the field.
    pub field: Vec<&'a str>,
}

/// Returns the `managedFields` of the scale for those of the object. `versions` are the versions that have a scale.
pub fn of_parent(parent: Option<&Tree>, versions: &[ReplicasField<'_>]) -> Result<Tree, String> {
    let mut owners = Vec::new();

    for mut manager in decoded(parent)? {
        if owned_replicas(&mut manager, versions).is_some() {
            owners.push(ManagerRecord::new(
                ManagerHeader {
                    api_version: SCALE,
                    ..manager.head()
                },
                FieldSet::of_fields(&[REPLICAS]),
            ));
        }
    }

    Ok(record::encode(owners))
}

/// Returns the `managedFields` of the object after those of the scale have changed.
///
/// A manager that is added through the scale has the version `request`. It has no time, because the object has no
/// earlier write by it.
pub fn to_parent(
    parent: Option<&Tree>,
    scale: Option<&Tree>,
    request: &ReplicasField<'_>,
    versions: &[ReplicasField<'_>],
) -> Result<Tree, String> {
    let mut managers = decoded(parent)?;
    let mut scales = decoded(scale)?;

    for manager in &mut managers {
        let Some(field) = owned_replicas(manager, versions) else {
            continue;
        };

        let head = manager.head();

        // An earlier update of the scale is replaced by one in the version of this request.
        let is_replaced = head.operation == ManagerOperation::Update
            && head.subresource == "scale"
            && head.api_version != request.api_version;

        match scales
            .iter()
            .position(|scale| !is_replaced && is_seen_as(head, scale.head()))
        {
            Some(at) => drop(scales.remove(at)),
            None => manager.lose(&FieldSet::of_fields(&[field])),
        }
    }

    for mut scale in scales {
        if scale.fields().contains_field(REPLICAS) {
            let head = ManagerHeader {
                api_version: request.api_version,
                time: None,
                ..scale.head()
            };

            managers.push(ManagerRecord::new(head, FieldSet::of_fields(&[&request.field])));
        }
    }

    Ok(record::encode(managers))
}

/// Returns whether both entries belong to the same manager.
fn is_seen_as(parent: ManagerHeader<'_>, scale: ManagerHeader<'_>) -> bool {
    parent.operation == scale.operation
        && parent.name == scale.name
        && parent.subresource == scale.subresource
}

/// Returns the path of the replicas in the version of a manager, if the manager owns them.
fn owned_replicas<'a>(
    manager: &mut ManagerRecord<'_>,
    versions: &'a [ReplicasField<'a>],
) -> Option<&'a [&'a str]> {
    let replicas = versions
        .iter()
        .find(|replicas| replicas.api_version == manager.head().api_version)?;

    manager
        .fields()
        .contains_field(&replicas.field)
        .then_some(&replicas.field[..])
}

fn decoded(managers: Option<&Tree>) -> Result<Vec<ManagerRecord<'_>>, String> {
    managers.map_or_else(|| Ok(Vec::new()), record::decode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn entry(name: &str, operation: &str, version: &str, fields: Tree) -> Tree {
        json!({"apiVersion": version, "fieldsType": "FieldsV1", "manager": name, "operation": operation, "fieldsV1": fields})
    }

    #[test]
    fn the_scale_has_the_owners_of_the_replicas() {
        let both = json!({"f:spec": {"f:replicas": {}, "f:paused": {}}});
        let only = json!({"f:spec": {"f:replicas": {}}});

        let parent = json!([
            entry("a", "Apply", "apps/v1", both.clone()),
            entry("b", "Update", "apps/v1", json!({"f:spec": {"f:paused": {}}})),
            entry("c", "Update", "apps/v1", both.clone()),
        ]);

        let versions = [ReplicasField {
            api_version: "apps/v1",
            field: REPLICAS.to_vec(),
        }];

        let seen = of_parent(Some(&parent), &versions).expect("managers");

        let expected = json!([
            entry("a", "Apply", "autoscaling/v1", only.clone()),
            entry("c", "Update", "autoscaling/v1", only.clone())
        ]);

        assert_eq!(seen, expected);

        assert_eq!(
            to_parent(Some(&parent), Some(&seen), &versions[0], &versions),
            Ok(parent.clone())
        );

        let stolen = json!([entry("m", "Apply", "autoscaling/v1", only.clone())]);

        let expected = json!([
            entry("a", "Apply", "apps/v1", json!({"f:spec": {"f:paused": {}}})),
            entry("m", "Apply", "apps/v1", only),
            entry("b", "Update", "apps/v1", json!({"f:spec": {"f:paused": {}}})),
            entry("c", "Update", "apps/v1", json!({"f:spec": {"f:paused": {}}})),
        ]);

        assert_eq!(
            to_parent(Some(&parent), Some(&stolen), &versions[0], &versions),
            Ok(expected)
        );
    }

    #[test]
    fn managers_of_other_versions_lose_only_their_replicas() {
        let versions = [
            ReplicasField {
                api_version: "a.example/v2",
                field: REPLICAS.to_vec(),
            },
            ReplicasField {
                api_version: "a.example/v1",
                field: vec!["spec", "size"],
            },
        ];

        let only = json!({"f:spec": {"f:replicas": {}}});
        let rest = json!({"f:spec": {"f:colour": {}}});
        let unscaled = entry("b", "Apply", "a.example/v0", only.clone());
        let both = json!({"f:spec": {"f:size": {}, "f:colour": {}}});
        let parent = json!([entry("a", "Apply", "a.example/v1", both), unscaled]);
        let seen = json!([entry("a", "Apply", "autoscaling/v1", only.clone())]);
        assert_eq!(of_parent(Some(&parent), &versions), Ok(seen));

        let taken = json!([entry("m", "Update", "autoscaling/v1", only.clone())]);

        let expected = json!([
            entry("a", "Apply", "a.example/v1", rest),
            unscaled,
            entry("m", "Update", "a.example/v2", only)
        ]);

        assert_eq!(
            to_parent(Some(&parent), Some(&taken), &versions[0], &versions),
            Ok(expected)
        );
    }
}
