//! Reads files of upstream's kind CredentialProviderConfig.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use jiff::SignedDuration;
use schema::decode::{YamlNumbers, yaml_file};
use serde::Deserialize;

const KEYS: &str = "apiVersion kind providers{name matchImages defaultCacheDuration apiVersion args env{name value} \
     tokenAttributes{serviceAccountTokenAudience cacheType requireServiceAccount requiredServiceAccountAnnotationKeys \
     optionalServiceAccountAnnotationKeys}}";

const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];

/// A program that returns logins.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CredentialProvider {
    pub name: String,
    pub match_images: Vec<String>,
    default_cache_duration: String,
    pub api_version: String,
    pub args: Option<Vec<String>>,
    pub env: Option<Vec<ExecEnvVar>>,
    pub token_attributes: Option<TokenAttributes>,
    #[serde(skip)]
    pub program: PathBuf,
    /// How long an answer is used that names no time itself.
    #[serde(skip)]
    pub lifetime: SignedDuration,
}

#[derive(Clone, Deserialize)]
pub struct ExecEnvVar {
    pub name: String,
    #[serde(default)]
    pub value: String,
}

/// What a provider learns about the service account of the pod.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenAttributes {
    pub service_account_token_audience: String,
    pub cache_type: TokenCacheType,
    pub require_service_account: bool,
    #[serde(default, rename = "requiredServiceAccountAnnotationKeys")]
    pub required: Vec<String>,
    #[serde(default, rename = "optionalServiceAccountAnnotationKeys")]
    pub optional: Vec<String>,
}

/// What an answer is valid for.
#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
pub enum TokenCacheType {
    Token,
    ServiceAccount,
}

/// Reads a file, or the files of a folder in the order of their names. `programs` is the folder of the providers.
pub fn read(path: &Path, programs: &Path) -> Result<Vec<CredentialProvider>, String> {
    let mut files = vec![path.to_owned()];

    if path.is_dir() {
        files = text_file::in_folder(path, text_file::YAML_OR_JSON).map_err(|error| error.to_string())?;
    }

    let mut providers: Vec<CredentialProvider> = Vec::new();

    for file in files {
        let place = if file == path {
            String::new()
        } else {
            format!("{}: ", file.display())
        };

        let text = text_file::read_to_string(&file).map_err(|error| format!("{place}{error}"))?;

        for provider in parse(&text, programs).map_err(|why| format!("{place}{why}"))? {
            if providers.iter().any(|known| known.name == provider.name) {
                return Err(format!(
                    "{place}there are two providers named {:?}",
                    provider.name
                ));
            }

            providers.push(provider);
        }
    }

    if providers.is_empty() {
        Err("it names no provider".to_owned())
    } else {
        Ok(providers)
    }
}

fn parse(text: &str, programs: &Path) -> Result<Vec<CredentialProvider>, String> {
    let tree = yaml_file(text, YamlNumbers::Resolved).map_err(|error| error.to_string())?;

    let version = tree["apiVersion"]
        .as_str()
        .and_then(|text| text.strip_prefix("kubelet.config.k8s.io/"));

    if tree["kind"] != "CredentialProviderConfig"
        || !version.is_some_and(|version| VERSIONS.contains(&version))
    {
        return Err(
            "it must begin with apiVersion: kubelet.config.k8s.io/v1 and kind: CredentialProviderConfig"
                .into(),
        );
    }

    values::keys::check(&tree, KEYS).map_err(|error| error.to_string())?;

    let read = |(index, entry): (usize, &json_tree::Value)| {
        let provider = CredentialProvider::deserialize(entry).map_err(|error| error.to_string());

        provider
            .and_then(|provider| provider.checked(programs))
            .map_err(|why| format!("providers[{index}]: {why}"))
    };

    tree["providers"]
        .as_array()
        .into_iter()
        .flatten()
        .enumerate()
        .map(read)
        .collect()
}

impl CredentialProvider {
    fn checked(mut self, programs: &Path) -> Result<Self, String> {
        if self.name.contains(['/', ' ']) || matches!(&*self.name, "" | "." | "..") {
            return Err("name must be the name of a file, without spaces".to_owned());
        }

        let version = self
            .api_version
            .strip_prefix("credentialprovider.kubelet.k8s.io/")
            .unwrap_or_default();

        if !VERSIONS.contains(&version) {
            return Err(
                "apiVersion must be credentialprovider.kubelet.k8s.io/v1, v1beta1 or v1alpha1".to_owned(),
            );
        }

        if self.match_images.is_empty()
            || self
                .match_images
                .iter()
                .any(|pattern| pattern.is_empty() || pattern.contains(' '))
        {
            return Err("matchImages must be a list of hosts such as *.registry.example".to_owned());
        }

        let lifetime = values::duration::parse(&self.default_cache_duration).ok();
        let lifetime = lifetime.filter(|lifetime| !lifetime.is_negative());
        self.lifetime = lifetime.ok_or("defaultCacheDuration must be a duration such as 10m")?;

        if let Some(token) = &self.token_attributes {
            token
                .check(version)
                .map_err(|why| format!("tokenAttributes: {why}"))?;
        }

        self.program = programs.join(&self.name);

        match std::fs::metadata(&self.program) {
            Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => Ok(self),
            _ => Err(format!("there is no executable file {}", self.program.display())),
        }
    }
}

impl TokenAttributes {
    fn check(&self, version: &str) -> Result<(), &'static str> {
        if version != "v1" {
            Err("it needs apiVersion: credentialprovider.kubelet.k8s.io/v1")
        } else if self.service_account_token_audience.is_empty() {
            Err("serviceAccountTokenAudience is empty")
        } else if !self.require_service_account && !self.required.is_empty() {
            Err("requiredServiceAccountAnnotationKeys needs requireServiceAccount: true")
        } else if self.required.iter().any(|key| self.optional.contains(key)) {
            Err("an annotation cannot be both required and optional")
        } else {
            Ok(())
        }
    }
}
