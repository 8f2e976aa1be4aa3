//! How objects of a custom resource change their version if only a webhook can convert them. The webhook itself is called
//! by the module `custom`.

use super::{ServedKind, prefix};
use crate::resources::status::ApiResult;
use futures::future::BoxFuture;
use mvcc::StoredObject;
use schema::Tree;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

/// Converts objects of one custom resource.
pub trait CustomResourceConverter: Send + Sync {
    /// Converts objects to `api_version`, all in one request. The result has the same order.
    fn translate<'a>(
        &'a self,
        objects: Vec<Tree>,
        api_version: &'a str,
    ) -> BoxFuture<'a, ApiResult<Vec<Tree>>>;
}

/// The webhook of a version of a custom resource.
pub struct WebhookConversion {
    pub translator: Arc<dyn CustomResourceConverter>,
    /// The version in which objects are stored; `None` in that version itself.
    pub storage: Option<Arc<ServedKind>>,
    /// The start of the JSON of an object in this version.
    prefix: String,
}

impl ServedKind {
    /// The same kind, whose objects are converted by a webhook. `storage` is the version in which they are stored.
    pub fn translated(
        self,
        translator: Arc<dyn CustomResourceConverter>,
        storage: Option<Arc<ServedKind>>,
    ) -> Self {
        let prefix = prefix(&self.resource.kind, &self.api_version);

        Self {
            translation: Some(WebhookConversion {
                translator,
                storage,
                prefix,
            }),
            ..self
        }
    }

    /// Whether a webhook has to convert a stored object before it can be read in this version.
    pub fn is_foreign(&self, object: &StoredObject) -> bool {
        let Some(translation) = &self.translation else {
            return false;
        };

        let start = || {
            object
                .bytes
                .read_part(0..translation.prefix.len().min(object.bytes.len()))
        };

        *object.version != *self.api_version && *start() != *translation.prefix.as_bytes()
    }

    /// Brings an object that a webhook has returned into the form of this version.
    pub fn fit(&self, tree: &mut Tree) {
        if let Some(custom) = &self.custom {
            custom.fit(tree);
        }
    }
}

/// Answers of a conversion webhook for one request. A calculation that cannot wait, such as that of field managers, looks
/// up what it needs here, and runs again after the webhook was asked about what was missing.
#[derive(Clone, Default)]
pub struct ConversionCache(OnceLock<Arc<Mutex<Conversions>>>);

#[derive(Default)]
struct Conversions {
    answers: Vec<(Tree, String, Tree)>,
    missing: Vec<(Tree, Arc<str>)>,
}

/// Number of times that a calculation can run. Each run finds the conversions that depend on those of the previous one.
const RUNS_MAX: usize = 16;

impl ConversionCache {
    /// An object of one version in another. `None` if it is not known yet; then the result of the calculation is not used.
    pub fn in_version(&self, from: &ServedKind, to: &ServedKind, object: &Tree) -> Option<Tree> {
        if from.translation.is_none() {
            return Some(from.in_version(to, object));
        }

        let mut known = self.known();

        let found = known
            .answers
            .iter()
            .find(|(seen, version, _)| *version == to.api_version && seen == object);

        if let Some((_, _, answer)) = found {
            return Some(answer.clone());
        }

        known
            .missing
            .push((object.clone(), to.api_version.as_str().into()));

        None
    }

    /// Runs a calculation until the webhook has answered all that it needs.
    pub async fn complete<T>(
        &self,
        kind: &ServedKind,
        mut calculate: impl FnMut() -> ApiResult<T>,
    ) -> ApiResult<T> {
        let Some(translation) = &kind.translation else {
            return calculate();
        };

        for _ in 0..RUNS_MAX {
            let missing = {
                let outcome = calculate();
                let missing = std::mem::take(&mut self.known().missing);

                if missing.is_empty() {
                    return outcome;
                }

                missing
            };

            for (object, version) in missing {
                let answer = translation
                    .translator
                    .translate(vec![object.clone()], &version)
                    .await?;

                let answers = answer
                    .into_iter()
                    .map(|answer| (object.clone(), version.to_string(), answer));

                self.known().answers.extend(answers);
            }
        }

        calculate()
    }

    fn known(&self) -> MutexGuard<'_, Conversions> {
        self.0.get_or_init(Arc::default).lock()
    }
}
