//! The options of a request as reviewers see them: an object of the group meta.k8s.io.

use super::{AdmissionOperation, WriteAttributes};
use crate::resources::request::options::DeleteOptions;
use json_tree::json;
use kinds::deletion::PropagationPolicy;
use schema::Tree;

pub(super) fn of(subject: &WriteAttributes<'_>) -> Tree {
    let kind = match subject.operation {
        AdmissionOperation::Create => "CreateOptions",
        AdmissionOperation::Update => "UpdateOptions",
        AdmissionOperation::Delete => "DeleteOptions",
        AdmissionOperation::Connect => return Tree::Null,
    };

    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});

    if subject.dry_run {
        options["dryRun"] = json!(["All"]);
    }

    if let Some(delete) = subject.delete {
        add_deletion(delete, &mut options);
        return options;
    }

    for name in ["fieldManager", "fieldValidation"] {
        match subject.context.query.text(name) {
            "" => {}
            text => options[name] = json!(text),
        }
    }

    options
}

fn add_deletion(delete: &DeleteOptions, options: &mut Tree) {
    if let Some(seconds) = delete.grace {
        options["gracePeriodSeconds"] = json!(seconds);
    }

    if let Some(orphans) = delete.orphan_dependents {
        options["orphanDependents"] = json!(orphans);
    }

    if let Some(propagation) = delete.propagation {
        options["propagationPolicy"] = json!(match propagation {
            PropagationPolicy::Foreground => "Foreground",
            PropagationPolicy::Background => "Background",
            PropagationPolicy::Orphan => "Orphan",
        });
    }

    for (name, value) in [("uid", &delete.uid), ("resourceVersion", &delete.revision)] {
        if let Some(value) = value {
            options["preconditions"][name] = json!(value);
        }
    }
}
