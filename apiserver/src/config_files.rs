//! Reads the configuration files of a server, in upstream's formats. The access
//! crate validates their content.
//!
//! Upstream: `pkg/kubeapiserver/options`, `k8s.io/apiserver/pkg/apis/apiserver/load`.

use crate::resources::settings::PodSecurity;
use access::Authorizers;
use access::authn::TokenFile;
use access::authn::configuration::{AuthenticationConfiguration, ConfigurationError};
use access::text_file::{self, TextFileError};
use access::tokens::DEFAULT_ISSUER;
use schema::Tree;
use std::path::{Path, PathBuf};

/// Why a configuration file cannot be used.
#[allow(missing_docs, reason = "the messages describe the fields")]
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// Reading the file failed, or it does not contain text.
    #[error(transparent)]
    Text(#[from] TextFileError),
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
pub fn read_authentication(path: &Path) -> Result<AuthenticationConfiguration, FileError> {
    AuthenticationConfiguration::read(&read_yaml(path)?, &[DEFAULT_ISSUER])
        .map_err(|source| FileError::Refused { path: path.to_owned(), source })
}

/// Reads a token file.
pub fn read_token_file(path: &Path) -> Result<TokenFile, FileError> {
    let content = |why: String| FileError::Content { path: path.to_owned(), why };
    TokenFile::read(&text_file::read(path)?).map_err(content)
}

/// Reads an `AuthorizationConfiguration`.
pub fn read_authorizers(path: &Path) -> Result<Authorizers, FileError> {
    access::authorizers(&read_yaml(path)?)
        .map_err(|source| FileError::Refused { path: path.to_owned(), source })
}

/// Reads an `AdmissionConfiguration`, or a `PodSecurityConfiguration` alone. Returns the value of the setting `pod-security`.
pub fn read_admission(path: &Path) -> Result<String, FileError> {
    let content = |why: String| FileError::Content { path: path.to_owned(), why };
    let mut tree = read_yaml(path)?;
    if tree["kind"] != "PodSecurityConfiguration" {
        if tree["kind"] != "AdmissionConfiguration" || tree["apiVersion"] != "apiserver.config.k8s.io/v1" {
            return Err(content(
                "apiVersion and kind must be apiserver.config.k8s.io/v1 and AdmissionConfiguration".into(),
            ));
        }
        let mut unknown =
            values::keys::unknown(&tree, "apiVersion kind plugins{name path configuration}", "");
        let plugins = tree["plugins"].as_array().map(Vec::as_slice).unwrap_or_default();
        let others = plugins.iter().filter(|plugin| plugin["name"] != "PodSecurity");
        unknown.extend(others.map(|plugin| format!("the plugin {} cannot be configured", plugin["name"])));
        if !unknown.is_empty() {
            let inner = plugins
                .iter()
                .find(|plugin| plugin["name"] == "PodSecurity" && plugin["configuration"].is_object());
            unknown.extend(inner.and_then(|plugin| PodSecurity::read(&plugin["configuration"]).err()));
            return Err(content(unknown.join("; ")));
        }
        let [plugin] = plugins else {
            return Err(content("plugins must have one entry, PodSecurity".into()));
        };
        tree = match plugin["path"].as_str().filter(|_| plugin["configuration"].is_null()) {
            Some(other) => read_yaml(&path.with_file_name("").join(other))?,
            None => plugin["configuration"].clone(),
        };
    }
    PodSecurity::read(&tree).map_err(content)?;
    tree.as_object_mut()
        .into_iter()
        .for_each(|keys| keys.retain(|key, _| key != "apiVersion" && key != "kind"));
    Ok(tree.to_string())
}

/// Reads one YAML or JSON document. Duplicate keys are an error.
///
/// # Errors
/// The file cannot be read or is invalid.
pub fn read_yaml(path: &Path) -> Result<Tree, FileError> {
    let content = |why: String| FileError::Content { path: path.to_owned(), why };
    let (tree, duplicates) = schema::decode::yaml(text_file::read(path)?.as_bytes())
        .map_err(|error| content(error.to_string()))?;
    match duplicates.is_empty() {
        true => Ok(tree),
        false => Err(content(duplicates.join(", "))),
    }
}
