//! Converts the managers of an object to those of its scale subresource, and back.

use super::super::managers::{Manager, decode_managers, encode_managers};
use super::super::set::Set;
use schema::Tree;
use schema::fields::Operation;
use schema::fields::apply::scale::Replicas;

const SCALE: &str = "autoscaling/v1";
const REPLICAS: &[&str] = &["spec", "replicas"];

pub fn of_parent(parent: Option<&Tree>, versions: &[Replicas<'_>]) -> Result<Tree, String> {
    let mut managers = decoded(parent)?;
    managers.retain(|manager| owned_replicas(manager, versions).is_some());
    for manager in &mut managers {
        manager.fields = Set::of_fields(&[REPLICAS]);
        manager.api_version = SCALE.to_owned();
    }
    Ok(encode_managers(managers))
}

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

fn is_seen_as(parent: &Manager, scale: &Manager) -> bool {
    parent.operation == scale.operation
        && parent.name == scale.name
        && parent.subresource == scale.subresource
}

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
