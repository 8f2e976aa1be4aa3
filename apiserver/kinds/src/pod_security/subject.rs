//! Accessors for the parts of a pod or pod template that the checks use.

use json_tree::Value;

use crate::tree::{at, bool_at, entries_at, list_at, str_at};

/// A pod or a pod template.
pub struct CheckedPod<'a> {
    owner: &'a Value,
}

impl<'a> CheckedPod<'a> {
    /// Wraps a pod, or a pod template, which has the same structure.
    pub fn of(pod: &'a Value) -> Self {
        Self { owner: pod }
    }

    pub(super) fn spec(&self) -> &'a Value {
        &self.owner["spec"]
    }

    pub(super) fn annotations(&self) -> Vec<(&'a str, &'a str)> {
        entries_at(self.owner, "metadata.annotations")
    }

    pub(super) fn is_for_windows(&self) -> bool {
        str_at(self.owner, "spec.os.name") == "windows"
    }

    /// Whether the pod has a separate user namespace, in which root has no privileges on the host.
    pub(super) fn has_user_namespace(&self) -> bool {
        bool_at(self.owner, "spec.hostUsers") == Some(false)
    }

    pub(super) fn volumes(&self) -> &'a [Value] {
        list_at(self.owner, "spec.volumes")
    }

    /// All containers: init containers, containers, ephemeral containers.
    pub(super) fn containers(&self) -> impl Iterator<Item = &'a Value> {
        [
            "spec.initContainers",
            "spec.containers",
            "spec.ephemeralContainers",
        ]
        .into_iter()
        .flat_map(|path| list_at(self.owner, path))
    }

    /// A field of the pod's security context.
    pub(super) fn setting(&self, path: &str) -> Option<&'a Value> {
        at(self.owner, "spec.securityContext").and_then(|context| at(context, path))
    }

    /// The names of the containers for which `is_bad` returns true.
    pub(super) fn bad_containers(&self, is_bad: impl FnMut(&'a Value) -> bool) -> Vec<&'a str> {
        let mut is_bad = is_bad;

        self.containers()
            .filter(|container| is_bad(container))
            .map(|container| str_at(container, "name"))
            .collect()
    }

    /// Describes the pod and the containers whose security context has a field for which `is_bad` returns
    /// true.
    pub(super) fn bad_setters(&self, path: &str, is_bad: impl FnMut(&'a Value) -> bool) -> Vec<String> {
        let mut is_bad = is_bad;
        let mut setters = Vec::new();

        if self.setting(path).is_some_and(&mut is_bad) {
            setters.push("pod".to_owned());
        }

        let names = self.bad_containers(|container| own_setting(container, path).is_some_and(&mut is_bad));

        if !names.is_empty() {
            setters.push(counted("container", &names));
        }

        setters
    }
}

/// A field of a container's security context.
pub(super) fn own_setting<'a>(container: &'a Value, path: &str) -> Option<&'a Value> {
    at(container, "securityContext").and_then(|context| at(context, path))
}

/// `container "a"` or `containers "a", "b"`.
pub(super) fn counted(what: &str, names: &[&str]) -> String {
    format!("{} {}", plural(what, names.len()), quoted(names))
}

/// The noun with an `s` unless the count is one.
pub(super) fn plural(what: &str, count: usize) -> String {
    if count == 1 {
        what.to_owned()
    } else {
        format!("{what}s")
    }
}

/// Formats texts as `"a", "b"`.
pub(super) fn quoted<T: AsRef<str>>(texts: &[T]) -> String {
    texts
        .iter()
        .map(|text| format!("\"{}\"", text.as_ref()))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Sorts the texts and removes duplicates.
pub(super) fn sorted<T: Ord>(mut texts: Vec<T>) -> Vec<T> {
    texts.sort();
    texts.dedup();
    texts
}
