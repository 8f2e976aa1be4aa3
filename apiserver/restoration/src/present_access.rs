//! Keeps who may do what, and what may connect to what, as it is now. A later change of a binding or a policy may have been a
//! revocation, and a warning would come after the access is back. The user gets such an object back by naming it.

use std::collections::BTreeSet;

use api_objects::tree::{carry_over, entries_at, list_at, str_at};
use json_tree::Value;
use mvcc::Key;
use values::command_line;

use crate::permissions::{self, ADMISSION, POLICIES};
use crate::records::settings_key;
use crate::state::{NAMESPACES, StateAtRevision, arguments, retain};
use crate::{KeptAccess, ObjectDraft, RestorationPlanner, RestoreMode};

const POD_SECURITY: &str = "pod-security.kubernetes.io/";
/// The setting with the levels of the namespaces that have no such labels.
const DEFAULT_LEVELS: &str = "data.pod-security";

impl RestorationPlanner<'_> {
    /// Whether an object of an existing namespace stays as it is, or absent. It is then listed.
    pub(crate) fn keeps_access(&mut self, key: &Key) -> bool {
        let now = self.request.now;
        let is_gone = !now.has(&Key::new(NAMESPACES, "", key.namespace.clone()));

        if self.is_named(key) || is_gone || !is_access(now, key) {
            return false;
        }

        if self.request.mode == RestoreMode::Restore {
            self.plan.kept_access.push(KeptAccess::of(self.request.then, key));
        } else {
            let command = command_line!(
                "kontiki undelete {} --at rev:{}",
                arguments(key),
                self.request.then.view.revision().0
            );

            self.warn(
                key,
                format!("is left out, because it controls access; to bring it back, run: {command}"),
            );
        }

        true
    }

    /// Keeps the fields that control access in an object which goes back otherwise.
    pub(crate) fn keep_access_fields(&mut self, draft: &mut ObjectDraft<'_>) {
        let Some(present) = &draft.present else { return };

        if self.is_named(draft.key) {
            return;
        }

        let has_kept = if &*draft.key.resource == NAMESPACES {
            keep_labels(&mut draft.object, present, &selected_labels(self.request.now))
        } else {
            *draft.key == settings_key() && keep_default_levels(&mut draft.object, present)
        };

        if has_kept {
            self.plan
                .kept_access
                .push(KeptAccess::of(self.request.then, draft.key));
        }
    }
}

impl KeptAccess {
    pub(crate) fn of(then: StateAtRevision<'_>, key: &Key) -> Self {
        Self {
            key: key.clone(),
            is_new: !then.has(key),
        }
    }
}

/// Whether an earlier version of an object could allow more than the present state does.
pub(crate) fn is_access(now: StateAtRevision<'_>, key: &Key) -> bool {
    // A namespace without policies is open. Its pods must not come back without the ones that they had.
    if &*key.resource == POLICIES {
        return now.objects(POLICIES, Some(&key.namespace)).next().is_some();
    }

    permissions::is_rbac(&key.resource)
}

/// Gives a namespace its present labels for Pod Security, and those that are `selected`. Returns whether that has changed it.
pub(crate) fn keep_labels(namespace: &mut Value, present: &Value, selected: &BTreeSet<String>) -> bool {
    let is_kept = |name: &str| name.starts_with(POD_SECURITY) || selected.contains(name);

    let [earlier, later] = [&*namespace, present].map(|version| {
        let mut labels = entries_at(version, "metadata.labels");
        labels.retain(|(name, _)| is_kept(name));
        labels
    });

    if earlier == later {
        return false;
    }

    retain(namespace, "metadata.labels", |name| !is_kept(name));

    for (name, value) in entries_at(present, "metadata.labels") {
        if is_kept(name) {
            namespace["metadata"]["labels"][name] = value.into();
        }
    }

    true
}

/// Gives the settings of the cluster their present defaults for Pod Security. Returns whether that has changed them.
pub(crate) fn keep_default_levels(settings: &mut Value, present: &Value) -> bool {
    let differs = str_at(settings, DEFAULT_LEVELS) != str_at(present, DEFAULT_LEVELS);

    if differs {
        carry_over(settings, present, DEFAULT_LEVELS);
    }

    differs
}

/// The labels by which NetworkPolicies, admission policies and webhooks select namespaces.
pub(crate) fn selected_labels(state: StateAtRevision<'_>) -> BTreeSet<String> {
    let mut labels = BTreeSet::new();

    for resource in ADMISSION.into_iter().chain([POLICIES]) {
        for (_, object) in state.list(resource, None) {
            add_selected(&object, &mut labels);
        }
    }

    labels
}

fn add_selected(tree: &Value, labels: &mut BTreeSet<String>) {
    match tree {
        Value::Array(items) => items.iter().for_each(|item| add_selected(item, labels)),
        Value::Object(fields) => {
            let selector = &tree["namespaceSelector"];
            let equal = entries_at(selector, "matchLabels");
            let expressions = list_at(selector, "matchExpressions");

            labels.extend(equal.into_iter().map(|(name, _)| name.to_owned()));
            labels.extend(expressions.iter().map(|one| str_at(one, "key").to_owned()));
            fields.values().for_each(|field| add_selected(field, labels));
        }
        _ => {}
    }
}
