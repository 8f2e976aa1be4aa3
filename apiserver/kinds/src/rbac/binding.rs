//! RoleBindings and ClusterRoleBindings: grant one role, which is immutable, to subjects.
//!
//! Upstream: `pkg/registry/rbac/rolebinding`, `pkg/registry/rbac/clusterrolebinding`, `pkg/apis/rbac/validation`.

use json_tree::{Value, json};

use super::{GROUP, name_rule};
use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::names::{path_segment_rule, subdomain_rule};
use crate::tree::{list_at, list_at_mut, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Role", "Kind and name of the granted role."),
    TableColumn::AGE,
    TableColumn::text("Users", "Users to whom the role is granted.").wide(),
    TableColumn::text("Groups", "Groups to which the role is granted.").wide(),
    TableColumn::text(
        "ServiceAccounts",
        "Service accounts to which the role is granted.",
    )
    .wide(),
];

pub(super) struct RoleBindingStrategy;

impl Strategy for RoleBindingStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("rbac.authorization.k8s.io", "v1", "rolebindings")
    }

    fn default(&self, obj: &mut Value) {
        default_groups(obj);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate(obj, true, &["Role", "ClusterRole"])
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = self.validate(new);
        errors.extend(validate_change(new, old));
        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        row(obj, now)
    }

    fn create_on_update(&self) -> bool {
        true
    }
}

pub(super) struct ClusterRoleBindingStrategy;

impl Strategy for ClusterRoleBindingStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("rbac.authorization.k8s.io", "v1", "clusterrolebindings")
    }

    fn default(&self, obj: &mut Value) {
        default_groups(obj);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate(obj, false, &["ClusterRole"])
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = self.validate(new);
        errors.extend(validate_change(new, old));
        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        row(obj, now)
    }

    fn create_on_update(&self) -> bool {
        true
    }
}

fn default_groups(obj: &mut Value) {
    if str_at(obj, "roleRef.apiGroup").is_empty() {
        set(obj, "roleRef.apiGroup", GROUP);
    }

    for subject in list_at_mut(obj, "subjects") {
        let is_group_kind = matches!(str_at(subject, "kind"), "User" | "Group");

        if is_group_kind && str_at(subject, "apiGroup").is_empty() {
            set(subject, "apiGroup", GROUP);
        }
    }
}

fn row(obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
    let role = format!("{}/{}", str_at(obj, "roleRef.kind"), str_at(obj, "roleRef.name"));

    let names = |kind: &str| {
        let of_kind = list_at(obj, "subjects")
            .iter()
            .filter(|subject| str_at(subject, "kind") == kind);

        let names: Vec<String> = of_kind.map(print_subject).collect();
        json!(names.join(", "))
    };

    vec![
        columns::name(obj),
        json!(role),
        columns::age(obj, now),
        names("User"),
        names("Group"),
        names("ServiceAccount"),
    ]
}

fn print_subject(subject: &Value) -> String {
    let name = str_at(subject, "name");

    match str_at(subject, "kind") {
        "ServiceAccount" => format!("{}/{name}", str_at(subject, "namespace")),
        _ => name.to_owned(),
    }
}

fn validate(obj: &Value, namespaced: bool, kinds: &[&str]) -> FieldErrors {
    let mut errors = meta::validate(obj, namespaced, name_rule);
    let path = FieldPath::new("roleRef");
    let group = str_at(obj, "roleRef.apiGroup");
    let kind = str_at(obj, "roleRef.kind");
    let name = str_at(obj, "roleRef.name");

    if group != GROUP {
        errors.push(field::not_supported(&path.child("apiGroup"), group, &[GROUP]));
    }

    if !kinds.contains(&kind) {
        errors.push(field::not_supported(&path.child("kind"), kind, kinds));
    }

    let path = path.child("name");

    if name.is_empty() {
        errors.push(field::required(&path, ""));
    } else {
        errors.extend(field::invalid_each(&path, name, path_segment_rule(name, false)));
    }

    for (index, subject) in list_at(obj, "subjects").iter().enumerate() {
        errors.extend(validate_subject(
            subject,
            namespaced,
            &FieldPath::new("subjects").index(index),
        ));
    }

    errors
}

fn validate_subject(subject: &Value, namespaced: bool, path: &FieldPath) -> FieldErrors {
    let name = str_at(subject, "name");
    let group = str_at(subject, "apiGroup");
    let mut errors = FieldErrors::new();

    if name.is_empty() {
        errors.push(field::required(&path.child("name"), ""));
    }

    match str_at(subject, "kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                let path = path.child("name");
                errors.extend(field::invalid_each(&path, name, subdomain_rule(name, false)));
            }

            if !group.is_empty() {
                errors.push(field::not_supported(&path.child("apiGroup"), group, &[""]));
            }

            if !namespaced && str_at(subject, "namespace").is_empty() {
                errors.push(field::required(&path.child("namespace"), ""));
            }
        }
        "User" | "Group" if group != GROUP => {
            errors.push(field::not_supported(&path.child("apiGroup"), group, &[GROUP]));
        }
        "User" | "Group" => {}
        kind => errors.push(field::not_supported(
            &path.child("kind"),
            kind,
            &["ServiceAccount", "User", "Group"],
        )),
    }

    errors
}

fn validate_change(new: &Value, old: &Value) -> FieldErrors {
    let mut errors = meta::validate_update(new, old);
    let part = |obj: &Value, name: &str| str_at(obj, &format!("roleRef.{name}")).to_owned();

    if ["apiGroup", "kind", "name"]
        .iter()
        .any(|name| part(new, name) != part(old, name))
    {
        let json = |name: &str| field::go_json(&json!(part(new, name)));

        let printed = format!(
            "{{\"APIGroup\":{},\"Kind\":{},\"Name\":{}}}",
            json("apiGroup"),
            json("kind"),
            json("name")
        );

        errors.push(field::invalid(
            &FieldPath::new("roleRef"),
            BadValue::Printed(printed),
            "cannot change roleRef",
        ));
    }

    errors
}
