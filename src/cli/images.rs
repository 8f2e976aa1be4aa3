//! Flags that say where a node gets its images. Their names are those of k3s and of the kubelet.

use std::path::{Path, PathBuf};

use clap::Args;
use nodeagent::ImageFiles;

pub(super) const REGISTRIES: &str = "/etc/kontiki/registries.yaml";

#[derive(Debug, Args)]
pub(super) struct ImageFlags {
    /// Mirrors, certificates and credentials for registries, in the format of k3s's registries.yaml; by default
    /// /etc/kontiki/registries.yaml if it exists.
    #[arg(long, value_name = "FILE")]
    private_registry: Option<PathBuf>,
    /// Directory with image archives, which are imported at the start and whose images are never removed.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kontiki/images")]
    image_dir: PathBuf,
    /// Programs that return credentials for registries: a file of upstream's kind CredentialProviderConfig, or a directory of them.
    #[arg(long, value_name = "FILE")]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory with these programs.
    #[arg(long, value_name = "DIR", default_value = nodeagent::PROVIDERS_DIR)]
    image_credential_provider_bin_dir: PathBuf,
}

impl ImageFlags {
    pub(super) fn files(&self) -> ImageFiles {
        // A link whose target is missing is an error, too.
        let standard = Path::new(REGISTRIES)
            .symlink_metadata()
            .is_ok()
            .then(|| REGISTRIES.into());

        let programs = self.image_credential_provider_bin_dir.clone();

        ImageFiles {
            registries: self.private_registry.clone().or(standard),
            hosts: Some(nodeagent::HOSTS_DIR.into()),
            archives: Some(self.image_dir.clone()),
            providers: self
                .image_credential_provider_config
                .clone()
                .map(|config| (config, programs)),
        }
    }
}
