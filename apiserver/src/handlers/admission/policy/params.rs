//! The parameters of policies.

use crate::resources::catalog::{Catalog, ServedKind};
use crate::resources::status::ApiResult;
use crate::state::reviewers::WriteTarget;
use kinds::tree;
use mvcc::{Entry, Key, Revision};
use schema::Tree;
use schema::selectors::labels::ParsedLabelSelector;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

/// Number of converted objects that a policy keeps. Policies have few parameters, or one for each namespace.
const CONVERSIONS_MAX: usize = 1024;

/// The parameters of bindings, by the name of the binding. The error is upstream's message.
pub(super) type ConvertedParams = BTreeMap<Arc<str>, Result<Vec<Tree>, String>>;

/// The answer of a conversion webhook about a stored object.
struct ParamConversion {
    stored: Arc<Entry>,
    /// The revision of the definition.
    defined_at: Revision,
    converted: Arc<Entry>,
}

/// The kind of a policy's parameters.
pub(super) struct ParamKind {
    pub(super) api_version: String,
    pub(super) kind: String,
    /// The plural name, once it is known.
    plural: OnceLock<String>,
    conversions: Mutex<BTreeMap<Key, ParamConversion>>,
}

impl ParamKind {
    pub(super) fn read(kind: &Tree) -> Self {
        Self {
            api_version: tree::str_at(kind, "apiVersion").to_owned(),
            kind: tree::str_at(kind, "kind").to_owned(),
            plural: OnceLock::new(),
            conversions: Mutex::default(),
        }
    }

    /// Group and version.
    pub(super) fn version(&self) -> (&str, &str) {
        self.api_version
            .split_once('/')
            .unwrap_or(("", &self.api_version))
    }

    /// The served kind; `None` if there is none.
    pub(super) fn find<'a>(&self, catalog: &'a Catalog) -> Option<&'a Arc<ServedKind>> {
        let is_same = |kind: &&Arc<ServedKind>| {
            kind.api_version == self.api_version && kind.resource.kind == self.kind && kind.is_stored()
        };

        let (group, version) = self.version();

        let known = self
            .plural
            .get()
            .and_then(|plural| catalog.find(group, version, plural));

        known.filter(is_same).or_else(|| {
            let found = catalog.kinds().iter().find(is_same)?;
            self.plural.get_or_init(|| found.resource.plural.clone());
            Some(found)
        })
    }

    /// The parameters of a binding in the version of `kind`, whose objects a webhook converts.
    pub(super) async fn converted(
        &self,
        kind: &ServedKind,
        reference: &ParamRef,
        target: &WriteTarget<'_>,
    ) -> Result<Vec<Tree>, String> {
        let mut params = Vec::new();

        for stored in reference.find(kind, target)? {
            let entry = self
                .convert(kind, stored, target)
                .await
                .map_err(|error| error.to_string())?;

            params.push(decode(kind, &entry, target)?);
        }

        Ok(params)
    }

    async fn convert(
        &self,
        kind: &ServedKind,
        stored: Arc<Entry>,
        target: &WriteTarget<'_>,
    ) -> ApiResult<Arc<Entry>> {
        let (Some(translation), Some(custom), true) =
            (&kind.translation, &kind.custom, kind.is_foreign(&stored.object))
        else {
            return Ok(stored);
        };

        let key = stored.object.key.clone();
        let defined_at = kind.defined_at;
        let codec = target.cluster.codec;

        let is_current =
            |known: &&ParamConversion| Arc::ptr_eq(&known.stored, &stored) && known.defined_at == defined_at;

        let known = self
            .conversions()
            .get(&key)
            .filter(is_current)
            .map(|known| known.converted.clone());

        if let Some(converted) = known {
            return Ok(converted);
        }

        let object = custom.revived(codec.stored_tree(&stored.object)?);

        let answer = translation
            .translator
            .translate(vec![object], &kind.api_version)
            .await?;

        let mut object = answer.into_iter().next().expect("one answer for each object");
        kind.fit(&mut object);
        let converted = Arc::new(codec.converted(kind, &stored, &object));
        let mut conversions = self.conversions();

        if conversions.len() == CONVERSIONS_MAX {
            conversions.pop_first();
        }

        conversions.insert(
            key,
            ParamConversion {
                stored,
                defined_at,
                converted: converted.clone(),
            },
        );

        Ok(converted)
    }

    fn conversions(&self) -> MutexGuard<'_, BTreeMap<Key, ParamConversion>> {
        self.conversions.lock()
    }
}

/// Which objects a binding uses as parameters.
pub(super) struct ParamRef {
    name: String,
    namespace: String,
    selector: Option<ParsedLabelSelector>,
    /// Whether a request is refused if there are none.
    are_required: bool,
}

impl ParamRef {
    pub(super) fn read(reference: &Tree) -> Self {
        let selector = tree::at(reference, "selector");
        let selector = selector.map(|selector| ParsedLabelSelector::from_tree(Some(selector)));

        Self {
            name: tree::str_at(reference, "name").to_owned(),
            namespace: tree::str_at(reference, "namespace").to_owned(),
            selector: selector.map(|selector| selector.unwrap_or_else(|_| ParsedLabelSelector::nothing())),
            are_required: tree::str_at(reference, "parameterNotFoundAction") == "Deny",
        }
    }

    /// Finds the parameters for a request. The error is upstream's message.
    fn find(&self, kind: &ServedKind, target: &WriteTarget<'_>) -> Result<Vec<Arc<Entry>>, String> {
        let namespace = match (
            kind.resource.namespaced,
            self.namespace.as_str(),
            target.namespace,
        ) {
            (false, "", _) => "",
            (false, ..) => {
                return Err(
                    "paramRef.namespace must not be provided for a cluster-scoped `paramKind`".into(),
                );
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
            None => view
                .find(&kind.stored_as, namespace, &self.name)
                .into_iter()
                .collect(),
            Some(selector) => {
                let matches = |entry: &&Arc<Entry>| {
                    selector.matches(|key| entry.object.label(key).map(|value| &**value))
                };

                view.list(&kind.stored_as, Some(namespace), None)
                    .filter(matches)
                    .collect()
            }
        };

        if entries.is_empty() && self.are_required {
            return Err("no params found for policy binding with `Deny` parameterNotFoundAction".into());
        }

        Ok(entries.into_iter().cloned().collect())
    }
}

fn decode(kind: &ServedKind, entry: &Arc<Entry>, target: &WriteTarget<'_>) -> Result<Tree, String> {
    target
        .cluster
        .codec
        .tree(kind, entry, entry.revision)
        .map_err(|error| error.to_string())
}

/// The parameters with which a policy runs for a binding: one run for each object, or one without parameters. `converted`
/// has them if their kind has a conversion webhook.
pub(super) fn collect(
    kind: Option<&Arc<ServedKind>>,
    reference: Option<&ParamRef>,
    converted: Option<&Result<Vec<Tree>, String>>,
    target: &WriteTarget<'_>,
) -> Result<Vec<Option<Tree>>, String> {
    let Some(kind) = kind else {
        return Ok(vec![None]);
    };

    let Some(reference) = reference else {
        return Ok(vec![None]);
    };

    match converted {
        Some(converted) => Ok(converted.clone()?.into_iter().map(Some).collect()),
        None => reference
            .find(kind, target)?
            .iter()
            .map(|entry| decode(kind, entry, target).map(Some))
            .collect(),
    }
}
