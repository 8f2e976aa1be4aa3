//! Reads the configuration files of a server, in upstream's formats. The access
//! crate validates their content.
//!
//! Upstream: `pkg/kubeapiserver/options`, `k8s.io/apiserver/pkg/apis/apiserver/load`.

mod admission_manifests;

use crate::resources::settings::{PodSecuritySettings, read_required_quotas};
use access::AuthorizerSettings;
use access::authn::TokenFile;
use access::authn::configuration::{AuthenticationConfiguration, ConfigurationError};
use access::text_file::{self, TextFileError};
use access::tokens::DEFAULT_ISSUER;
pub use admission_manifests::AdmissionManifests;
pub(crate) use admission_manifests::ManifestFolder;
use schema::Tree;
use schema::decode::{YamlNumbers, yaml_file};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Why a configuration file cannot be used.
#[allow(missing_docs, reason = "the messages describe the fields")]
#[derive(Debug, thiserror::Error)]
pub enum ConfigFileError {
    /// Reading the file failed, or it does not contain text.
    #[error(transparent)]
    Text(#[from] TextFileError),
    /// Listing a folder failed.
    #[error("cannot read the folder {}", path.display())]
    Folder {
        /// The folder.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The content has the wrong format.
    #[error("invalid file {}: {why}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The configuration is invalid.
    #[error("invalid configuration in {}", path.display())]
    Refused {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: ConfigurationError,
    },
}

/// Reads an `AuthenticationConfiguration`.
pub fn read_authentication(path: &Path) -> Result<AuthenticationConfiguration, ConfigFileError> {
    AuthenticationConfiguration::read(&read_yaml(path)?, &[DEFAULT_ISSUER]).map_err(|source| {
        ConfigFileError::Refused {
            path: path.to_owned(),
            source,
        }
    })
}

/// Reads a token file.
pub fn read_token_file(path: &Path) -> Result<TokenFile, ConfigFileError> {
    let content = |why: String| ConfigFileError::Content {
        path: path.to_owned(),
        why,
    };

    TokenFile::read(&text_file::read(path)?).map_err(content)
}

/// Reads an `AuthorizationConfiguration`.
pub fn read_authorizers(path: &Path) -> Result<AuthorizerSettings, ConfigFileError> {
    access::authorizers(&read_yaml(path)?).map_err(|source| ConfigFileError::Refused {
        path: path.to_owned(),
        source,
    })
}

/// What an `AdmissionConfiguration` says.
#[derive(Debug, Default)]
pub struct AdmissionFile {
    /// Settings of the cluster by name: `pod-security` and `required-quotas`.
    pub settings: BTreeMap<String, String>,
    /// The webhooks and admission policies in the folders that it names.
    pub manifests: AdmissionManifests,
    /// The kubeconfig with the credentials for mutating webhooks.
    pub(crate) mutating: Option<PathBuf>,
    /// The same for validating webhooks.
    pub(crate) validating: Option<PathBuf>,
}

/// Reads an `AdmissionConfiguration`, or a `PodSecurityConfiguration` alone.
pub fn read_admission(path: &Path) -> Result<AdmissionFile, ConfigFileError> {
    let content = |why: String| ConfigFileError::Content {
        path: path.to_owned(),
        why,
    };

    let tree = read_yaml(path)?;
    let mut file = AdmissionFile::default();

    if tree["kind"] == "PodSecurityConfiguration" {
        file.add("PodSecurity", tree, path).map_err(content)?;
        return Ok(file);
    }

    if tree["kind"] != "AdmissionConfiguration" || tree["apiVersion"] != "apiserver.config.k8s.io/v1" {
        return Err(content(
            "apiVersion and kind must be apiserver.config.k8s.io/v1 and AdmissionConfiguration".into(),
        ));
    }

    let mut errors = values::keys::unknown(&tree, "apiVersion kind plugins{name path configuration}", "");
    let plugins = kinds::tree::list_at(&tree, "plugins");
    let mut seen = BTreeSet::new();

    for plugin in plugins {
        let name = kinds::tree::str_at(plugin, "name");

        if !seen.insert(name) {
            errors.push(format!("the plugin {name:?} is listed twice"));
        }

        let configuration = match plugin["path"]
            .as_str()
            .filter(|_| plugin["configuration"].is_null())
        {
            Some(other) => read_yaml(&path.with_file_name("").join(other))?,
            None => plugin["configuration"].clone(),
        };

        let folder = configuration["staticManifestsDir"].as_str().map(PathBuf::from);

        match (file.add(name, configuration, path), folder) {
            (Err(why), _) => errors.push(why),
            (Ok(()), Some(folder)) if !folder.as_os_str().is_empty() => file.manifests.add(name, &folder)?,
            (Ok(()), _) => {}
        }
    }

    if errors.is_empty() && plugins.is_empty() {
        errors.push("plugins must not be empty".into());
    }

    if errors.is_empty() {
        Ok(file)
    } else {
        Err(content(errors.join("; ")))
    }
}

impl AdmissionFile {
    /// Adds the configuration of a plugin. Its paths are relative to the file at `path`.
    fn add(&mut self, plugin: &str, mut tree: Tree, path: &Path) -> Result<(), String> {
        let kubeconfig = || -> Result<Option<PathBuf>, String> {
            values::keys::check(&tree, "apiVersion kind kubeConfigFile staticManifestsDir")
                .map_err(|error| error.to_string())?;

            let values = [&tree["kubeConfigFile"], &tree["staticManifestsDir"]];

            let has_paths = values.iter().any(|value| value.is_string())
                && values.iter().all(|value| value.is_string() || value.is_null());

            if tree["kind"] != "WebhookAdmissionConfiguration" || !has_paths {
                return Err(format!(
                    "{plugin} needs a WebhookAdmissionConfiguration with kubeConfigFile or staticManifestsDir"
                ));
            }

            let name = kinds::tree::str_at(&tree, "kubeConfigFile");
            Ok((!name.is_empty()).then(|| path.with_file_name("").join(name)))
        };

        let setting = match plugin {
            "PodSecurity" => PodSecuritySettings::read(&tree).map(|_| "pod-security")?,
            "ResourceQuota" => read_required_quotas(&tree).map(|_| "required-quotas")?,
            "MutatingAdmissionWebhook" => return kubeconfig().map(|found| self.mutating = found),
            "ValidatingAdmissionWebhook" => return kubeconfig().map(|found| self.validating = found),
            "MutatingAdmissionPolicy" | "ValidatingAdmissionPolicy" => {
                return check_policy_plugin(plugin, &tree);
            }
            _ => return Err(format!("the plugin {plugin:?} cannot be configured")),
        };

        if let Some(keys) = tree.as_object_mut() {
            keys.retain(|key, _| key != "apiVersion" && key != "kind");
        }

        self.settings.insert(setting.to_owned(), tree.to_string());
        Ok(())
    }
}

/// Checks the configuration of a plugin for admission policies.
fn check_policy_plugin(plugin: &str, tree: &Tree) -> Result<(), String> {
    values::keys::check(tree, "apiVersion kind staticManifestsDir").map_err(|error| error.to_string())?;
    let kind = format!("{plugin}Configuration");

    if tree["kind"] == kind.as_str() && tree["staticManifestsDir"].is_string() {
        Ok(())
    } else {
        Err(format!("{plugin} needs a {kind} with staticManifestsDir"))
    }
}

/// Reads a file with one document of YAML or JSON.
///
/// # Errors
/// The file cannot be read or is invalid.
pub fn read_yaml(path: &Path) -> Result<Tree, ConfigFileError> {
    read_document(path, YamlNumbers::Resolved)
}

/// Like [`read_yaml`], for a file whose values are the arguments of flags. Its numbers stay as they are written.
///
/// # Errors
/// The file cannot be read or is invalid.
pub fn read_flags(path: &Path) -> Result<Tree, ConfigFileError> {
    read_document(path, YamlNumbers::AsText)
}

fn read_document(path: &Path, numbers: YamlNumbers) -> Result<Tree, ConfigFileError> {
    yaml_file(&text_file::read(path)?, numbers).map_err(|error| ConfigFileError::Content {
        path: path.to_owned(),
        why: error.to_string(),
    })
}
