//! The files that say where a node gets its images.

use std::path::{Path, PathBuf};

use super::hosts;
use super::providers::CredentialProviders;
use super::registries::RegistriesConfig;
use super::registries::endpoints::{ImageName, ManifestSource};
use crate::settings::SettingsError;

/// The folder from which containerd usually reads the files `HOST/hosts.toml`.
pub const HOSTS_DIR: &str = "/etc/containerd/certs.d";
/// The default folder of the credential providers.
pub const PROVIDERS_DIR: &str = "/var/lib/kontiki/credential-providers";

/// The paths of the settings for images. The default has none.
#[derive(Debug, Clone, Default)]
pub struct ImageFiles {
    /// A file in the format of k3s's registries.yaml.
    pub registries: Option<PathBuf>,
    /// The folder from which containerd reads the files `HOST/hosts.toml`.
    pub hosts: Option<PathBuf>,
    /// The folder of image archives. It may be missing.
    pub archives: Option<PathBuf>,
    /// A CredentialProviderConfig or a folder of them, and the folder of the providers.
    pub providers: Option<(PathBuf, PathBuf)>,
}

/// The content of [`ImageFiles`].
#[derive(Clone, Default)]
pub struct ImageSources {
    pub(super) files: ImageFiles,
    pub(super) registries: Option<RegistriesConfig>,
    pub(super) providers: CredentialProviders,
}

impl std::fmt::Debug for ImageSources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.files.fmt(f)
    }
}

impl ImageSources {
    /// The registries and mirrors that registries.yaml names, each with its port if it has one.
    pub fn named_hosts(&self) -> Vec<String> {
        self.registries
            .as_ref()
            .map(RegistriesConfig::named_hosts)
            .unwrap_or_default()
    }

    /// The mirrors of an image, and then its registry.
    pub fn manifest_sources(&self, name: &ImageName) -> Vec<ManifestSource> {
        self.registries
            .as_ref()
            .unwrap_or(&RegistriesConfig::default())
            .manifest_sources(name)
    }
}

impl ImageFiles {
    /// Reads and checks the files.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub fn read(&self) -> Result<ImageSources, SettingsError> {
        let mut sources = ImageSources {
            files: self.clone(),
            ..ImageSources::default()
        };

        if let Some(path) = &self.registries {
            let unreadable = |source| SettingsError::Read {
                path: path.clone(),
                source,
            };

            let text = text_file::read_to_string(path).map_err(unreadable)?;
            let whole = std::path::absolute(path).map_err(unreadable)?;
            let registries = RegistriesConfig::parse(&text, whole.parent().unwrap_or(Path::new("/")));
            sources.registries = Some(registries.map_err(|why| invalid(path, why))?);
        }

        if let Some((path, programs)) = &self.providers {
            sources.providers =
                CredentialProviders::read(path, programs).map_err(|why| invalid(path, why))?;
        }

        Ok(sources)
    }

    /// Reads the files, and writes those for containerd. Without a file of registries, it removes those of an earlier call.
    ///
    /// # Errors
    /// As [`ImageFiles::read`]; or the folder of containerd cannot be written, or has other settings for a registry.
    pub fn apply(&self) -> Result<ImageSources, SettingsError> {
        let sources = self.read()?;

        if let Some(folder) = &self.hosts {
            let wanted = sources
                .registries
                .as_ref()
                .map(RegistriesConfig::hosts)
                .unwrap_or_default();

            hosts::write(folder, &wanted).map_err(|error| invalid(folder, error.to_string()))?;
        }

        Ok(sources)
    }
}

fn invalid(path: &Path, why: String) -> SettingsError {
    SettingsError::Content {
        path: path.to_owned(),
        why,
    }
}
