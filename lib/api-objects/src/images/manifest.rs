//! Reads the manifests, indexes and configurations of images, in the formats of OCI and of Docker.

use serde::Deserialize;

use super::{BLOBS_MAX, ImageBlob, is_digest};

/// Size of a manifest, an index or a configuration, which are read into memory. containerd has the same limit for manifests.
pub const BYTES_MAX: u64 = 4 << 20;

/// The media types of an index and of a manifest, each in the formats of OCI and of Docker.
pub const MEDIA_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// Why a manifest, an index or a configuration is not valid. The caller names the blob before this text.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The JSON lacks the fields of a manifest and of an index.
    #[error("it is no manifest or index: {0}")]
    DecodeManifest(serde_json::Error),
    /// The JSON lacks the fields of a configuration.
    #[error("it is no configuration of an image: {0}")]
    DecodeConfig(serde_json::Error),
    /// Version 1 is not supported.
    #[error("its schemaVersion is not 2")]
    SchemaVersion,
    /// It has the fields of both a manifest and an index, or of neither.
    #[error("it needs either a config and layers, or manifests")]
    Ambiguous,
    /// The media type contradicts the fields.
    #[error("its mediaType must be {}", .expected.join(" or "))]
    MediaType {
        /// The types that fit the fields.
        expected: &'static [&'static str],
    },
    /// The list of layers or manifests exceeds [`BLOBS_MAX`].
    #[error("it names more than {} blobs", BLOBS_MAX)]
    TooManyBlobs,
    /// Only SHA-256 is supported.
    #[error("it has a digest that is not sha256: and 64 hexadecimal digits")]
    Digest,
    /// The configuration does not fit its manifest.
    #[error("its diff_ids must have a digest for each of the {layer_count} layers")]
    DiffIds {
        /// The number of layers in the manifest.
        layer_count: usize,
    },
    /// The system, the architecture and the variant are too long together.
    #[error("the name of its platform has more than 64 characters")]
    PlatformName,
}

/// A reference to a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OciDescriptor {
    /// The format of the blob.
    pub media_type: String,
    /// `sha256:` and the hash of the blob that it refers to.
    pub digest: String,
    /// Its size in bytes.
    pub size: u64,
    /// What an entry of an index runs on.
    #[serde(default)]
    pub platform: Option<Platform>,
}

/// What an image runs on, with the names of Go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the fields are named as in the specification")]
pub struct Platform {
    pub os: String,
    pub architecture: String,
    pub variant: Option<String>,
}

/// A manifest or an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageManifest {
    /// One of [`MEDIA_TYPES`].
    pub media_type: String,
    /// The configuration of an image; `None` in an index.
    pub config: Option<OciDescriptor>,
    /// The layers of an image, or the manifests of an index.
    pub parts: Vec<OciDescriptor>,
}

/// The configuration of an image, as far as its files and its platform are concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageConfig {
    /// What it runs on.
    pub platform: Platform,
    /// The digests of its layers without compression.
    pub diff_ids: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestFields {
    schema_version: u32,
    media_type: Option<String>,
    config: Option<OciDescriptor>,
    layers: Option<Vec<OciDescriptor>>,
    manifests: Option<Vec<OciDescriptor>>,
}

#[derive(Deserialize)]
struct ConfigFields {
    #[serde(default)]
    os: String,
    #[serde(default)]
    architecture: String,
    variant: Option<String>,
    rootfs: RootFields,
}

#[derive(Deserialize)]
struct RootFields {
    diff_ids: Option<Vec<String>>,
}

impl OciDescriptor {
    /// Its digest and its size.
    pub fn blob(&self) -> ImageBlob {
        ImageBlob {
            digest: self.digest.clone(),
            size: self.size,
        }
    }
}

impl Platform {
    /// Such as `linux/arm/v7`.
    pub fn name(&self) -> String {
        let variant = self.variant.iter().filter(|variant| !variant.is_empty());

        [&self.os, &self.architecture]
            .into_iter()
            .chain(variant)
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join("/")
    }
}

impl ImageManifest {
    /// Reads a manifest or an index.
    ///
    /// # Errors
    /// The content is not valid.
    pub fn parse(bytes: &[u8]) -> Result<Self, ManifestError> {
        let ManifestFields {
            schema_version,
            media_type,
            config,
            layers,
            manifests,
        } = serde_json::from_slice(bytes).map_err(ManifestError::DecodeManifest)?;

        let (types, parts) = match (&config, layers, manifests) {
            _ if schema_version != 2 => return Err(ManifestError::SchemaVersion),
            (None, None, Some(manifests)) => (&MEDIA_TYPES[..2], manifests),
            (Some(_), layers, None) => (&MEDIA_TYPES[2..], layers.unwrap_or_default()),
            _ => return Err(ManifestError::Ambiguous),
        };

        let media_type = media_type.unwrap_or_else(|| types[0].to_owned());

        if !types.contains(&media_type.as_str()) {
            return Err(ManifestError::MediaType { expected: types });
        }

        if parts.len() > BLOBS_MAX {
            return Err(ManifestError::TooManyBlobs);
        }

        if !config.iter().chain(&parts).all(|part| is_digest(&part.digest)) {
            return Err(ManifestError::Digest);
        }

        Ok(Self {
            media_type,
            config,
            parts,
        })
    }

    /// The entry of an index for Linux on an architecture. The variant that all its processors run comes first.
    pub fn for_architecture(&self, architecture: &str) -> Option<&OciDescriptor> {
        let rank = |part: &OciDescriptor| match &part.platform {
            _ if !MEDIA_TYPES.contains(&part.media_type.as_str()) => None,
            None => Some(2),
            Some(platform) if platform.os != "linux" || platform.architecture != architecture => None,
            Some(platform) => match (architecture, platform.variant.as_deref().unwrap_or_default()) {
                (_, "") | ("amd64", "v1") | ("arm64", "v8") | ("arm", "v7") => Some(0),
                ("arm", "v5" | "v6") => Some(1),
                _ => None,
            },
        };

        let ranked = self.parts.iter().filter_map(|part| Some((rank(part)?, part)));
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, part)| part)
    }
}

impl ImageConfig {
    /// Reads the configuration of an image with this number of layers.
    ///
    /// # Errors
    /// The content is not valid.
    pub fn parse(bytes: &[u8], layer_count: usize) -> Result<Self, ManifestError> {
        let ConfigFields {
            os,
            architecture,
            variant,
            rootfs,
        } = serde_json::from_slice(bytes).map_err(ManifestError::DecodeConfig)?;

        let diff_ids = rootfs.diff_ids.unwrap_or_default();

        if diff_ids.len() != layer_count || !diff_ids.iter().all(|id| is_digest(id)) {
            return Err(ManifestError::DiffIds { layer_count });
        }

        let platform = Platform {
            os,
            architecture,
            variant,
        };

        if platform.name().len() > 64 {
            return Err(ManifestError::PlatformName);
        }

        Ok(Self { platform, diff_ids })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(digit: char, more: &str) -> String {
        let digest = String::from(digit).repeat(64);

        format!(
            r#"{{"mediaType": "{}", "digest": "sha256:{digest}", "size": 1{more}}}"#,
            MEDIA_TYPES[2]
        )
    }

    #[test]
    fn what_is_ambiguous_is_refused() {
        let good = part('a', "");
        let bad = part('A', "");

        for (fields, expected) in [
            (
                format!(r#""config": {good}, "layers": [{good}]"#),
                Ok(MEDIA_TYPES[2]),
            ),
            (format!(r#""manifests": [{good}]"#), Ok(MEDIA_TYPES[0])),
            (format!(r#""config": {good}, "manifests": []"#), Err("either")),
            (
                format!(r#""mediaType": "{}", "config": {good}"#, MEDIA_TYPES[0]),
                Err("mediaType"),
            ),
            (
                format!(r#""config": {good}, "layers": [{bad}]"#),
                Err("hexadecimal"),
            ),
            (
                format!(
                    r#""manifests": [{}]"#,
                    vec![good.as_str(); BLOBS_MAX + 1].join(",")
                ),
                Err("more than"),
            ),
        ] {
            match (
                ImageManifest::parse(format!(r#"{{"schemaVersion": 2, {fields}}}"#).as_bytes()),
                expected,
            ) {
                (Ok(manifest), Ok(media_type)) => assert_eq!(manifest.media_type, media_type),
                (Err(why), Err(word)) => assert!(why.to_string().contains(word), "{why}"),
                (parsed, _) => panic!("{fields}: {parsed:?}"),
            }
        }
    }

    #[test]
    fn an_architecture_gets_the_variant_that_runs_everywhere() {
        let on = |digit, os: &str, architecture: &str, variant: &str| {
            let platform =
                format!(r#"{{"os": "{os}", "architecture": "{architecture}", "variant": "{variant}"}}"#);

            part(digit, &format!(r#", "platform": {platform}"#))
        };

        let parts = [
            on('0', "windows", "amd64", ""),
            on('1', "linux", "amd64", "v3"),
            on('2', "linux", "amd64", ""),
            on('3', "linux", "arm", "v6"),
            on('4', "linux", "arm", "v7"),
        ];

        let index = format!(r#"{{"schemaVersion": 2, "manifests": [{}]}}"#, parts.join(","));
        let index = ImageManifest::parse(index.as_bytes()).unwrap();
        let chosen = ["amd64", "arm", "arm64"].map(|name| Some(&index.for_architecture(name)?.digest[7..8]));
        assert_eq!(chosen, [Some("2"), Some("4"), None]);
    }
}
