//! Webhooks and admission policies in folders of a server, which an AdmissionConfiguration names as `staticManifestsDir`.
//!
//! They exist before the first request, and no request can change them. For that reason they do not depend on the feature gate
//! either, which is a setting in the API.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/manifest`.

use super::ConfigFileError;
use crate::resources::manifests;
use access::text_file;
use arc_swap::ArcSwap;
use kinds::admissionregistration::RESERVED_SUFFIX;
use kinds::tree::{at, list_at, str_at};
use kinds::{field, write};
use schema::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

const GROUP: &str = "admissionregistration.k8s.io";

/// The folders of the four plugins that can have one. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct AdmissionManifests {
    pub(crate) mutating_webhooks: Option<Arc<ManifestFolder>>,
    pub(crate) validating_webhooks: Option<Arc<ManifestFolder>>,
    pub(crate) mutating_policies: Option<Arc<ManifestFolder>>,
    pub(crate) validating_policies: Option<Arc<ManifestFolder>>,
}

/// The folder of one plugin.
#[derive(Debug)]
pub(crate) struct ManifestFolder {
    path: PathBuf,
    /// The resources that it may contain.
    plurals: &'static [&'static str],
    /// The last valid content, in the order of the names.
    objects: ArcSwap<Vec<Tree>>,
    /// The files as they were last read, whether they were valid or not.
    texts: Mutex<FileTexts>,
}

type FileTexts = BTreeMap<PathBuf, String>;

impl AdmissionManifests {
    /// Reads the folder of a plugin.
    pub(super) fn add(&mut self, plugin: &str, path: &Path) -> Result<(), ConfigFileError> {
        let (folder, plurals): (_, &'static [&'static str]) = match plugin {
            "MutatingAdmissionWebhook" => (&mut self.mutating_webhooks, &["mutatingwebhookconfigurations"]),
            "ValidatingAdmissionWebhook" => (
                &mut self.validating_webhooks,
                &["validatingwebhookconfigurations"],
            ),
            "MutatingAdmissionPolicy" => (
                &mut self.mutating_policies,
                &["mutatingadmissionpolicies", "mutatingadmissionpolicybindings"],
            ),
            "ValidatingAdmissionPolicy" => (
                &mut self.validating_policies,
                &["validatingadmissionpolicies", "validatingadmissionpolicybindings"],
            ),
            _ => {
                return Err(invalid(
                    path,
                    format!("the plugin {plugin:?} has no staticManifestsDir"),
                ));
            }
        };

        if !path.is_absolute() {
            return Err(invalid(
                path,
                "staticManifestsDir must be an absolute path".to_owned(),
            ));
        }

        let opened = ManifestFolder {
            path: path.to_owned(),
            plurals,
            objects: ArcSwap::default(),
            texts: Mutex::default(),
        };

        opened.reload()?;
        *folder = Some(Arc::new(opened));
        Ok(())
    }

    /// The folders that are configured.
    pub(crate) fn folders(&self) -> impl Iterator<Item = &Arc<ManifestFolder>> {
        [
            &self.mutating_webhooks,
            &self.validating_webhooks,
            &self.mutating_policies,
            &self.validating_policies,
        ]
        .into_iter()
        .flatten()
    }
}

impl ManifestFolder {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The objects with their defaults. The result is the same allocation until they change.
    pub(crate) fn objects(&self) -> Arc<Vec<Tree>> {
        self.objects.load_full()
    }

    /// Reads the files again, and returns whether they have changed. After an error, all objects stay as they were.
    pub(crate) fn reload(&self) -> Result<bool, ConfigFileError> {
        let texts = read_files(&self.path)?;
        let mut known = self.texts.lock();

        if *known == texts {
            return Ok(false);
        }

        *known = texts;
        self.objects.store(Arc::new(self.parse(&known)?));
        Ok(true)
    }

    fn parse(&self, texts: &FileTexts) -> Result<Vec<Tree>, ConfigFileError> {
        // By name and kind, with the file.
        let mut objects: BTreeMap<(String, String), (&Path, Tree)> = BTreeMap::new();

        for (file, text) in texts {
            let file = file.as_path();

            for mut object in manifests::documents(text).map_err(|why| invalid(file, why))? {
                let name = str_at(&object, "metadata.name").to_owned();
                let kind = str_at(&object, "kind").to_owned();
                let refused = |why: String| invalid(file, format!("{kind} {name:?}: {why}"));

                self.complete(&mut object).map_err(refused)?;
                check_independent(&object).map_err(refused)?;

                if let Some((first, _)) = objects.insert((name.clone(), kind.clone()), (file, object)) {
                    return Err(refused(format!("{} has the same name", first.display())));
                }
            }
        }

        let policies: BTreeSet<&str> = objects
            .keys()
            .filter(|(_, kind)| kind.ends_with("Policy"))
            .map(|(name, _)| name.as_str())
            .collect();

        for ((name, kind), (file, object)) in &objects {
            let policy = str_at(object, "spec.policyName");

            if kind.ends_with("Binding") && !policies.contains(policy) {
                return Err(invalid(
                    file,
                    format!("{kind} {name:?}: the folder has no policy {policy:?}"),
                ));
            }
        }

        Ok(objects.into_values().map(|(_, object)| object).collect())
    }

    /// Sets the defaults of an object, and validates it as the API would with strict field validation.
    fn complete(&self, object: &mut Tree) -> Result<(), String> {
        let strategies: Vec<_> = self
            .plurals
            .iter()
            .filter_map(|plural| kinds::strategy(GROUP, "v1", plural))
            .collect();

        let found = strategies.iter().find(|strategy| {
            let resource = strategy.resource();
            str_at(object, "kind") == resource.kind && str_at(object, "apiVersion") == resource.api_version()
        });

        let Some(strategy) = found else {
            let kinds: Vec<&str> = strategies
                .iter()
                .map(|strategy| &*strategy.resource().kind)
                .collect();
            return Err(format!(
                "this folder takes only {} of {GROUP}/v1",
                kinds.join(" and ")
            ));
        };

        let schema = schema::kind(GROUP, "v1", &strategy.resource().kind).expect("a built-in kind");
        let unknown = schema::decode::conform(schema, object).map_err(|error| error.to_string())?;

        if !unknown.is_empty() {
            return Err(format!("unknown fields: {}", unknown.join(", ")));
        }

        schema::default::built_in(schema, object);
        strategy.default(object);
        let errors = write::validate_create(*strategy, object);

        if errors.is_empty() {
            Ok(())
        } else {
            Err(field::summary(&errors))
        }
    }
}

/// Checks that an object can neither be confused with objects of the API nor depends on them.
fn check_independent(object: &Tree) -> Result<(), String> {
    if !str_at(object, "metadata.name").ends_with(RESERVED_SUFFIX) {
        return Err(format!("the name must end with {RESERVED_SUFFIX}"));
    }

    for path in ["spec.paramKind", "spec.paramRef"] {
        if at(object, path).is_some() {
            return Err(format!(
                "{path} is not supported in a file; put the values into the expressions"
            ));
        }
    }

    let has_service = |hook: &Tree| at(hook, "clientConfig.service").is_some();

    if list_at(object, "webhooks").iter().any(has_service) {
        return Err("clientConfig.service is not supported in a file; use clientConfig.url".to_owned());
    }

    Ok(())
}

/// Reads the files of YAML and JSON that are directly in a folder.
fn read_files(folder: &Path) -> Result<FileTexts, ConfigFileError> {
    let unreadable = |source| ConfigFileError::Folder {
        path: folder.to_owned(),
        source,
    };

    let mut texts = FileTexts::new();

    for path in text_file::in_folder(folder, text_file::YAML_OR_JSON).map_err(unreadable)? {
        let text = text_file::read(&path)?;
        texts.insert(path, text);
    }

    Ok(texts)
}

fn invalid(path: &Path, why: String) -> ConfigFileError {
    ConfigFileError::Content {
        path: path.to_owned(),
        why,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_keeps_its_objects_while_it_is_invalid_or_gone() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("a.yaml");
        let valid = format!(
            "{{apiVersion: {GROUP}/v1, kind: MutatingWebhookConfiguration, metadata: {{name: a.static.k8s.io}}}}"
        );
        std::fs::write(&file, valid).unwrap();

        let mut manifests = AdmissionManifests::default();
        manifests.add("MutatingAdmissionWebhook", root.path()).unwrap();
        let folder = manifests.folders().next().unwrap();
        assert!(!folder.reload().unwrap());

        // The attributes that macOS has copied, and the lock of Emacs.
        std::fs::write(root.path().join("._a.yaml"), b"\0\x05\x16\x07").unwrap();
        std::os::unix::fs::symlink("root@host.1", root.path().join(".#a.yaml")).unwrap();
        assert!(!folder.reload().unwrap());

        std::fs::write(&file, "kind: [").unwrap();
        assert!(folder.reload().is_err());
        assert_eq!(folder.objects().len(), 1);

        root.close().unwrap();
        assert!(folder.reload().is_err());
        assert_eq!(folder.objects().len(), 1);
    }
}
