//! The parameters of policies.

use crate::resources::catalog::{Catalog, Kind};
use crate::state::reviewers::WriteTarget;
use kinds::tree;
use mvcc::Entry;
use schema::Tree;
use schema::selectors::labels::Selector;
use std::sync::{Arc, OnceLock};

/// The kind of a policy's parameters.
pub(super) struct ParamKind {
    pub(super) api_version: String,
    pub(super) kind: String,
    /// The plural name, once it is known.
    plural: OnceLock<String>,
}

impl ParamKind {
    pub(super) fn read(kind: &Tree) -> Self {
        Self {
            api_version: tree::str_at(kind, "apiVersion").to_owned(),
            kind: tree::str_at(kind, "kind").to_owned(),
            plural: OnceLock::new(),
        }
    }

    /// Group and version.
    pub(super) fn version(&self) -> (&str, &str) {
        self.api_version.split_once('/').unwrap_or(("", &self.api_version))
    }

    /// The served kind; `None` if there is none.
    pub(super) fn find<'a>(&self, catalog: &'a Catalog) -> Option<&'a Arc<Kind>> {
        let is_same = |kind: &&Arc<Kind>| {
            kind.api_version == self.api_version && kind.resource.kind == self.kind && kind.is_stored()
        };
        let (group, version) = self.version();
        let known = self.plural.get().and_then(|plural| catalog.find(group, version, plural));
        known.filter(is_same).or_else(|| {
            let found = catalog.kinds().iter().find(is_same)?;
            self.plural.get_or_init(|| found.resource.plural.clone());
            Some(found)
        })
    }
}

/// Which objects a binding uses as parameters.
pub(super) struct ParamRef {
    name: String,
    namespace: String,
    selector: Option<Selector>,
    /// Whether a request is refused if there are none.
    are_required: bool,
}

impl ParamRef {
    pub(super) fn read(reference: &Tree) -> Self {
        let selector = tree::at(reference, "selector");
        let selector = selector.map(|selector| Selector::from_tree(Some(selector)));
        Self {
            name: tree::str_at(reference, "name").to_owned(),
            namespace: tree::str_at(reference, "namespace").to_owned(),
            selector: selector.map(|selector| selector.unwrap_or_else(|_| Selector::nothing())),
            are_required: tree::str_at(reference, "parameterNotFoundAction") == "Deny",
        }
    }

    /// Finds the parameters for a request. The error is upstream's message.
    fn find(&self, kind: &Kind, target: &WriteTarget<'_>) -> Result<Vec<Tree>, String> {
        let namespace = match (kind.resource.namespaced, self.namespace.as_str(), target.namespace) {
            (false, "", _) => "",
            (false, ..) => {
                return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".into());
            }
            (true, "", "") => {
                return Err(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources"
                        .into(),
                );
            }
            (true, "", own) => own,
            (true, other, _) => other,
        };
        let view = target.cluster.view();
        let entries: Vec<&Arc<Entry>> = match &self.selector {
            None => view.find(&kind.stored_as, namespace, &self.name).into_iter().collect(),
            Some(selector) => {
                let matches = |entry: &&Arc<Entry>| {
                    selector.matches(|key| entry.object.label(key).map(|value| &**value))
                };
                view.list(&kind.stored_as, Some(namespace), None).filter(matches).collect()
            }
        };
        if entries.is_empty() && self.are_required {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction".into());
        }
        let read = |entry: &Arc<Entry>| {
            let tree = target.cluster.codec.tree(kind, entry, entry.revision);
            tree.map_err(|error| error.to_string())
        };
        entries.into_iter().map(read).collect()
    }
}

/// The parameters with which a policy runs for a binding: one run for each object, or one without parameters.
pub(super) fn collect(
    kind: Option<&Arc<Kind>>,
    reference: Option<&ParamRef>,
    target: &WriteTarget<'_>,
) -> Result<Vec<Option<Tree>>, String> {
    match (kind, reference) {
        (Some(kind), Some(reference)) => Ok(reference.find(kind, target)?.into_iter().map(Some).collect()),
        _ => Ok(vec![None]),
    }
}
