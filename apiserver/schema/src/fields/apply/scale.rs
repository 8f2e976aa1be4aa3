//! Converts the managers of an object to those of its scale subresource, and back.
//!
//! A scale contains one field of the object, which is `spec.replicas` for built-in kinds. The owners of this field in the object own it in the
//! scale, with the API version of the scale. Changes of the ownership in the scale are transferred to the object.

use super::super::managers::{Manager, Operation, decode_managers, encode_managers};
use super::super::set::Set;
use crate::Tree;

/// The API version of the scale subresource.
const SCALE: &str = "autoscaling/v1";
/// The replicas in a scale.
const REPLICAS: &[&str] = &["spec", "replicas"];

/// The field with the replicas in one version of a kind.
#[derive(Debug, Clone)]
pub struct Replicas<'a> {
    /// The `group/version`.
    pub api_version: &'a str,
    /// The path of the field.
    pub field: Vec<&'a str>,
}

/// Returns the `managedFields` of the scale for those of the object. `versions` are the versions that have a scale.
pub fn of_parent(parent: Option<&Tree>, versions: &[Replicas<'_>]) -> Result<Tree, String> {
    let mut managers = decoded(parent)?;
    managers.retain(|manager| owned_replicas(manager, versions).is_some());
    for manager in &mut managers {
        manager.fields = Set::of_fields(&[REPLICAS]);
        manager.api_version = SCALE.to_owned();
    }
    Ok(encode_managers(managers))
}

/// Returns the `managedFields` of the object after those of the scale have changed.
///
/// A manager that is added through the scale has the version `request`. It has no time, because the object has no
/// earlier write by it.
pub fn to_parent(
    parent: Option<&Tree>,
    scale: Option<&Tree>,
    request: &Replicas<'_>,
    versions: &[Replicas<'_>],
) -> Result<Tree, String> {
    let parents = decoded(parent)?;
    let mut scales = decoded(scale)?;
    let mut managers: Vec<Manager> = Vec::with_capacity(parents.len() + 1);
    for manager in parents {
        let Some(field) = owned_replicas(&manager, versions) else {
            managers.push(manager);
            continue;
        };
        // An earlier update of the scale is replaced by one in the version of this request.
        let is_replaced = manager.operation == Operation::Update
            && manager.subresource == "scale"
            && manager.api_version != request.api_version;
        match scales.iter().position(|scale| !is_replaced && is_seen_as(&manager, scale)) {
            Some(at) => {
                scales.remove(at);
                managers.push(manager);
            }
            None => {
                let fields = manager.fields.difference(&Set::of_fields(&[field]));
                managers.push(Manager { fields, ..manager });
            }
        }
    }
    for manager in scales.into_iter().filter(|scale| owns(scale, REPLICAS)) {
        let (fields, api_version) = (Set::of_fields(&[&request.field]), request.api_version.to_owned());
        managers.push(Manager { fields, api_version, time: None, ..manager });
    }
    Ok(encode_managers(managers))
}

/// Returns whether both entries belong to the same manager.
fn is_seen_as(parent: &Manager, scale: &Manager) -> bool {
    parent.operation == scale.operation
        && parent.name == scale.name
        && parent.subresource == scale.subresource
}

/// Returns the path of the replicas in the version of a manager, if the manager owns them.
fn owned_replicas<'a>(manager: &Manager, versions: &'a [Replicas<'a>]) -> Option<&'a [&'a str]> {
    let replicas = versions.iter().find(|replicas| replicas.api_version == manager.api_version)?;
    owns(manager, &replicas.field).then_some(&replicas.field[..])
}

fn owns(manager: &Manager, field: &[&str]) -> bool {
    let path: Vec<Box<str>> = field.iter().map(|name| format!("f:{name}").into()).collect();
    manager.fields.contains(&path)
}

fn decoded(managers: Option<&Tree>) -> Result<Vec<Manager>, String> {
    managers.map_or_else(|| Ok(Vec::new()), decode_managers)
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
        let versions = [Replicas { api_version: "apps/v1", field: REPLICAS.to_vec() }];
        let seen = of_parent(Some(&parent), &versions).expect("managers");
        let expected = json!([
            entry("a", "Apply", "autoscaling/v1", only.clone()),
            entry("c", "Update", "autoscaling/v1", only.clone())
        ]);
        assert_eq!(seen, expected);
        assert_eq!(to_parent(Some(&parent), Some(&seen), &versions[0], &versions), Ok(parent.clone()));

        let stolen = json!([entry("m", "Apply", "autoscaling/v1", only.clone())]);
        let expected = json!([
            entry("a", "Apply", "apps/v1", json!({"f:spec": {"f:paused": {}}})),
            entry("m", "Apply", "apps/v1", only),
            entry("b", "Update", "apps/v1", json!({"f:spec": {"f:paused": {}}})),
            entry("c", "Update", "apps/v1", json!({"f:spec": {"f:paused": {}}})),
        ]);
        assert_eq!(to_parent(Some(&parent), Some(&stolen), &versions[0], &versions), Ok(expected));
    }

    #[test]
    fn managers_of_other_versions_lose_only_their_replicas() {
        let versions = [
            Replicas { api_version: "a.example/v2", field: REPLICAS.to_vec() },
            Replicas { api_version: "a.example/v1", field: vec!["spec", "size"] },
        ];
        let (only, rest) = (json!({"f:spec": {"f:replicas": {}}}), json!({"f:spec": {"f:colour": {}}}));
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
        assert_eq!(to_parent(Some(&parent), Some(&taken), &versions[0], &versions), Ok(expected));
    }
}
