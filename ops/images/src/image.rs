//! Collects the blobs of an image from the files of an archive, and verifies each against its digest.
//!
//! An archive often has only some of the platforms that its index names. An absent platform is therefore reported as
//! omitted, and the index stays unchanged so that the image keeps its digest. A missing layer of a platform whose
//! configuration is present counts as damage.
//!
//! Upstream: `github.com/containerd/containerd/v2/core/images/archive`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::PathBuf;

use api_objects::images::BLOBS_MAX;
use api_objects::images::manifest::{
    BYTES_MAX, ImageConfig, ImageManifest, MEDIA_TYPES, OciDescriptor, Platform,
};
use json_tree::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::compression::{BoxedReader, Compression};
use crate::error::{ArchiveError, shown};
use crate::files::{ArchiveFiles, EntryContent};
use crate::scan;

/// Number of indexes above a manifest. Builders write one.
const DEPTH_MAX: usize = 4;
/// Size of all manifests, indexes and configurations that are read from one archive, where each counts as at least 64 KiB. It
/// bounds the work for indexes that name each other many times.
const DOCUMENT_BYTES_MAX: u64 = 256 << 20;
/// Number of omitted platforms that are named. Official images have about ten.
const OMITTED_MAX: usize = 32;

const CONFIG_TYPES: [&str; 2] = [
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
];

const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// A verified image, whose blobs stay in its archive.
#[derive(Debug)]
pub struct VerifiedImage {
    /// The name under which it is pushed, with its registry and its tag.
    pub name: String,
    /// The platforms that its index names, and that are not pushed because they are absent or not Linux.
    pub omitted: Vec<String>,
    /// The digest of its manifest or index.
    pub(crate) digest: String,
    pub(crate) blobs: BTreeMap<String, ArchiveBlob>,
}

#[derive(Clone, Debug)]
pub(crate) struct ArchiveBlob {
    pub(crate) content: EntryContent,
    pub(crate) is_layer: bool,
}

/// What has been found of one image.
#[derive(Default)]
pub(crate) struct CollectedParts {
    blobs: BTreeMap<String, ArchiveBlob>,
    /// The complete manifests for Linux, with their platforms.
    manifests: Vec<OciDescriptor>,
    omitted: BTreeSet<String>,
    /// The last index that was read.
    index: Option<(String, EntryContent)>,
    /// Whether a manifest was found elsewhere than in that index.
    is_nested: bool,
}

/// Reads the images of one archive.
pub(crate) struct ImageReader<'a> {
    pub(crate) files: &'a ArchiveFiles,
    /// Manifests that are not among the files, by their digests.
    added: BTreeMap<String, EntryContent>,
    /// The digests of the files that have been read, as they are and without compression.
    digests: BTreeMap<(Option<(PathBuf, u64)>, bool), String>,
    document_bytes: u64,
    verified_bytes: u64,
    progress: &'a mut dyn FnMut(u64),
}

impl VerifiedImage {
    /// Asserts what the verification guarantees, whatever the archive contains.
    fn check(&self) {
        assert!(
            self.blobs.contains_key(&self.digest),
            "the manifest or index is one of the blobs"
        );
        assert!(
            self.omitted.len() <= OMITTED_MAX,
            "the omitted platforms are bounded"
        );

        for digest in self.blobs.keys() {
            assert!(
                api_objects::images::is_digest(digest),
                "a blob has the invalid digest {digest}"
            );
        }
    }
}

impl<'a> ImageReader<'a> {
    pub(crate) fn new(files: &'a ArchiveFiles, progress: &'a mut dyn FnMut(u64)) -> Self {
        Self {
            files,
            added: BTreeMap::new(),
            digests: BTreeMap::new(),
            document_bytes: 0,
            verified_bytes: 0,
            progress,
        }
    }

    /// Reads a file that is parsed in memory.
    pub(crate) fn document(&mut self, name: &str, content: &EntryContent) -> Result<Vec<u8>, ArchiveError> {
        if content.size > BYTES_MAX {
            return Err(ArchiveError::limit(format!(
                "{name} has more than {} MiB",
                BYTES_MAX >> 20
            )));
        }

        self.document_bytes += content.size.max(64 << 10);

        if self.document_bytes > DOCUMENT_BYTES_MAX {
            return Err(ArchiveError::limit("it has too many manifests".to_owned()));
        }

        let mut bytes = Vec::new();

        content
            .open()
            .and_then(|mut stream| stream.read_to_end(&mut bytes))
            .map_err(ArchiveError::Read)?;

        Ok(bytes)
    }

    /// Makes a manifest or index known that has no file with the name of its digest.
    pub(crate) fn add(&mut self, bytes: Vec<u8>) -> OciDescriptor {
        let digest = digest_of(&bytes);
        let size = bytes.len() as u64;
        self.added.insert(digest.clone(), EntryContent::in_memory(bytes));

        OciDescriptor {
            media_type: MEDIA_TYPES[2].to_owned(),
            digest,
            size,
            platform: None,
        }
    }

    /// Collects an image that has no manifest, from the names of its files.
    pub(crate) fn collect_files(
        &mut self,
        config: &str,
        layers: &[String],
        parts: &mut CollectedParts,
    ) -> Result<(), ArchiveError> {
        let files = self.files;

        let find = |name: &str| {
            files
                .find(name)?
                .ok_or_else(|| ArchiveError::Damaged(format!("{} is missing", shown(name))))
        };

        let content = find(config)?;
        let bytes = self.document(&shown(config), &content)?;
        let digest = digest_of(&bytes);

        // All writers name the file by its digest, but readers do not require that.
        let named = config
            .trim_end_matches(".json")
            .rsplit(['/', ':'])
            .next()
            .unwrap_or_default();

        if api_objects::images::is_digest(&format!("sha256:{named}")) && !digest.ends_with(named) {
            return Err(ArchiveError::Damaged(format!(
                "{} has the digest {digest}",
                shown(config)
            )));
        }

        let parsed = ImageConfig::parse(&bytes, layers.len())
            .map_err(|why| invalid(&shown(config), &why.to_string()))?;
        let config = json!({"mediaType": CONFIG_TYPES[0], "digest": digest, "size": content.size});
        self.added.insert(digest, content);
        let mut described = Vec::new();

        for (name, expected) in layers.iter().zip(&parsed.diff_ids).take(BLOBS_MAX + 1) {
            let content = find(name)?;

            let suffix = match compression_of(&content)? {
                Compression::None => "",
                Compression::Gzip => "+gzip",
                Compression::Zstd => "+zstd",
                Compression::Program(program) => {
                    return Err(unusable(&format!("a layer that is compressed with {program}")));
                }
            };

            let unpacked = self.digest(&content, !suffix.is_empty())?;

            if unpacked != *expected {
                return Err(ArchiveError::Damaged(format!(
                    "the layer {} has the digest {unpacked} instead of {expected}",
                    shown(name)
                )));
            }

            let digest = self.digest(&content, false)?;

            described.push(
                json!({"mediaType": format!("{LAYER_TYPE}{suffix}"), "digest": digest, "size": content.size}),
            );

            self.added.insert(digest, content);
        }

        let manifest =
            json!({"schemaVersion": 2, "mediaType": MEDIA_TYPES[2], "config": config, "layers": described});

        let manifest = self.add(manifest.to_string().into_bytes());
        self.collect(&manifest, 0, parts)
    }

    /// Collects a manifest, or those of an index. Only what is below an index may be absent.
    pub(crate) fn collect(
        &mut self,
        descriptor: &OciDescriptor,
        depth: usize,
        parts: &mut CollectedParts,
    ) -> Result<(), ArchiveError> {
        let platform = descriptor.platform.as_ref().map(Platform::name);

        // BuildKit gives this platform to attestations.
        if platform.as_deref() == Some("unknown/unknown") || !MEDIA_TYPES.contains(&&*descriptor.media_type) {
            return Ok(());
        }

        let platform = platform.as_deref().unwrap_or(&descriptor.digest);

        let Some((content, bytes)) = self.verified_document("manifest", descriptor)? else {
            parts.omit(platform);

            return if depth == 0 {
                Err(missing("manifest", descriptor))
            } else {
                Ok(())
            };
        };

        let manifest = ImageManifest::parse(&bytes)
            .map_err(|why| invalid(&format!("the manifest {}", descriptor.digest), &why.to_string()))?;

        let Some(config) = &manifest.config else {
            if depth == DEPTH_MAX {
                return Err(ArchiveError::Damaged(format!(
                    "its indexes are nested more than {DEPTH_MAX} deep"
                )));
            }

            parts.is_nested |= parts
                .index
                .replace((descriptor.digest.clone(), content))
                .is_some();

            return manifest
                .parts
                .iter()
                .try_for_each(|child| self.collect(child, depth + 1, parts));
        };

        // Signatures, charts and other artifacts have manifests, too.
        if !CONFIG_TYPES.contains(&&*config.media_type)
            || !manifest.parts.iter().all(|part| part.media_type.contains(".tar"))
        {
            return Ok(());
        }

        // containerd exports only the manifest of a platform that it has not pulled.
        let Some((config_content, bytes)) = self.verified_document("configuration", config)? else {
            parts.omit(platform);

            return if depth == 0 {
                Err(missing("configuration", config))
            } else {
                Ok(())
            };
        };

        let parsed = ImageConfig::parse(&bytes, manifest.parts.len());
        let parsed = parsed
            .map_err(|why| invalid(&format!("the configuration {}", config.digest), &why.to_string()))?;

        if parsed.platform.os != "linux" {
            parts.omit(&parsed.platform.name());
            return Ok(());
        }

        for layer in &manifest.parts {
            parts.blobs.insert(
                layer.digest.clone(),
                ArchiveBlob {
                    content: self.verified_layer(layer)?,
                    is_layer: true,
                },
            );
        }

        for (digest, content) in [(&config.digest, config_content), (&descriptor.digest, content)] {
            parts.blobs.insert(
                digest.clone(),
                ArchiveBlob {
                    content,
                    is_layer: false,
                },
            );
        }

        if parts.blobs.len() >= BLOBS_MAX {
            return Err(ArchiveError::limit(format!(
                "an image has more than {} layers and manifests",
                BLOBS_MAX - 1
            )));
        }

        parts.is_nested |= depth == 0;

        if parts
            .manifests
            .iter()
            .all(|known| known.digest != descriptor.digest)
        {
            let platform = descriptor.platform.clone().or(Some(parsed.platform));

            parts.manifests.push(OciDescriptor {
                media_type: manifest.media_type,
                platform,
                ..descriptor.clone()
            });
        }

        Ok(())
    }

    fn verified_document(
        &mut self,
        kind: &str,
        descriptor: &OciDescriptor,
    ) -> Result<Option<(EntryContent, Vec<u8>)>, ArchiveError> {
        let Some(content) = self.find(kind, descriptor)? else {
            return Ok(None);
        };

        let bytes = self.document(&format!("the {kind} {}", descriptor.digest), &content)?;
        compare(kind, descriptor, &digest_of(&bytes))?;
        Ok(Some((content, bytes)))
    }

    fn verified_layer(&mut self, layer: &OciDescriptor) -> Result<EntryContent, ArchiveError> {
        if layer.media_type.ends_with("+encrypted") {
            return Err(unusable("an encrypted layer"));
        }

        let content = self
            .find("layer", layer)?
            .ok_or_else(|| missing("layer", layer))?;

        compare("layer", layer, &self.digest(&content, false)?)?;
        Ok(content)
    }

    /// Looks in the place of an OCI layout, and in those of the transport `dir` of Podman and Skopeo.
    fn find(&self, kind: &str, descriptor: &OciDescriptor) -> Result<Option<EntryContent>, ArchiveError> {
        let digest = &descriptor.digest;

        if !api_objects::images::is_digest(digest) {
            return Err(ArchiveError::Damaged(format!(
                "the digest {} is not sha256: and 64 hexadecimal digits",
                shown(digest)
            )));
        }

        let hex = &digest["sha256:".len()..];
        let mut found = self.added.get(digest).cloned();

        for name in [
            format!("blobs/sha256/{hex}"),
            hex.to_owned(),
            format!("{hex}.manifest.json"),
        ] {
            if found.is_none() {
                found = self.files.find(&name)?;
            }
        }

        match found {
            Some(EntryContent { size, .. }) if size != descriptor.size => {
                Err(ArchiveError::Damaged(format!(
                    "the {kind} {digest} has {size} bytes instead of {}",
                    descriptor.size
                )))
            }
            found => Ok(found),
        }
    }

    /// Reads each file once, however many names and images it has.
    fn digest(&mut self, content: &EntryContent, is_decompressed: bool) -> Result<String, ArchiveError> {
        let key = (content.identity(), is_decompressed);

        if let Some(known) = self.digests.get(&key).filter(|_| key.0.is_some()) {
            return Ok(known.clone());
        }

        let mut stream: BoxedReader = content.open().map_err(ArchiveError::Read)?;

        if is_decompressed {
            stream = compression_of(content)?.decompress(stream)?;
        }

        let mut hash = Sha256::new();
        let mut buffer = vec![0; 256 << 10];
        let before = self.verified_bytes;

        loop {
            let count = stream
                .read(&mut buffer)
                .map_err(|error| match error.raw_os_error() {
                    None if is_decompressed => {
                        ArchiveError::Damaged(format!("a layer cannot be decompressed: {error}"))
                    }
                    _ => ArchiveError::Read(error),
                })?;

            if count == 0 {
                break;
            }

            hash.update(&buffer[..count]);
            self.verified_bytes += count as u64;

            if self.verified_bytes - before > scan::BYTES_MAX {
                return Err(ArchiveError::limit(format!(
                    "a layer has more than {} GiB",
                    scan::BYTES_MAX >> 30
                )));
            }

            (self.progress)(self.verified_bytes);
        }

        let digest = format!("sha256:{}", hex::encode(hash.finalize()));
        self.digests.insert(key, digest.clone());
        Ok(digest)
    }
}

impl CollectedParts {
    /// The image keeps the digest of its index or manifest. Only manifests that no single index names get a new one.
    pub(crate) fn into_image(mut self, name: String) -> Result<VerifiedImage, ArchiveError> {
        let omitted: Vec<_> = self.omitted.into_iter().collect();

        let digest = match (self.index.filter(|_| !self.is_nested), &self.manifests[..]) {
            (_, []) => {
                let platforms = match omitted.is_empty() {
                    true => String::new(),
                    false => format!(", but only names {}", shown(&omitted.join(", "))),
                };

                let why = format!("{} contains no image for Linux{platforms}", shown(&name));

                return Err(ArchiveError::refused(
                    why,
                    "build or pull the image with --platform linux/ARCHITECTURE, and save it again",
                ));
            }
            (None, [only]) => only.digest.clone(),
            (own, manifests) => {
                let (digest, content) = own.map_or_else(|| index(&name, manifests), Ok)?;

                self.blobs.insert(
                    digest.clone(),
                    ArchiveBlob {
                        content,
                        is_layer: false,
                    },
                );

                digest
            }
        };

        let image = VerifiedImage {
            name,
            omitted,
            digest,
            blobs: self.blobs,
        };

        if cfg!(debug_assertions) {
            image.check();
        }

        Ok(image)
    }

    fn omit(&mut self, platform: &str) {
        if self.omitted.len() < OMITTED_MAX {
            self.omitted.insert(platform.chars().take(80).collect());
        }
    }
}

fn index(name: &str, manifests: &[OciDescriptor]) -> Result<(String, EntryContent), ArchiveError> {
    let mut entries: BTreeMap<String, Value> = BTreeMap::new();

    for OciDescriptor {
        media_type,
        digest,
        size,
        platform,
    } in manifests
    {
        let platform = platform.clone().unwrap_or_default();
        let mut fields = json!({"architecture": platform.architecture, "os": platform.os});

        if let Some(variant) = &platform.variant {
            fields["variant"] = json!(variant);
        }

        let entry = json!({"mediaType": media_type, "digest": digest, "size": size, "platform": fields});

        if entries.insert(platform.name(), entry).is_some() {
            let why = format!(
                "several of its images for {} would get the name {}",
                shown(&platform.name()),
                shown(name)
            );

            return Err(ArchiveError::refused(
                why,
                "save each image with a name of its own, or in an archive of its own",
            ));
        }
    }

    let entries: Vec<_> = entries.into_values().collect();

    let bytes = json!({"schemaVersion": 2, "mediaType": MEDIA_TYPES[0], "manifests": entries})
        .to_string()
        .into_bytes();

    Ok((digest_of(&bytes), EntryContent::in_memory(bytes)))
}

pub(crate) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

fn compression_of(content: &EntryContent) -> Result<Compression, ArchiveError> {
    Ok(Compression::detect(content.open().map_err(ArchiveError::Read)?)?.0)
}

fn compare(kind: &str, descriptor: &OciDescriptor, digest: &str) -> Result<(), ArchiveError> {
    match descriptor.digest == digest {
        true => Ok(()),
        false => Err(ArchiveError::Damaged(format!(
            "the {kind} {} has the digest {digest}",
            descriptor.digest
        ))),
    }
}

fn missing(kind: &str, descriptor: &OciDescriptor) -> ArchiveError {
    ArchiveError::Damaged(format!("the {kind} {} is missing", descriptor.digest))
}

pub(crate) fn invalid(name: &str, why: &str) -> ArchiveError {
    // The errors of the parser quote the input.
    ArchiveError::Damaged(format!(
        "{name} is invalid: {}",
        why.chars().take(300).collect::<String>()
    ))
}

fn unusable(what: &str) -> ArchiveError {
    ArchiveError::refused(
        format!("it has {what}"),
        "save the image with plain layers, or with gzip or zstd",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the manifest or index is one of the blobs")]
    fn the_check_finds_an_image_without_its_manifest() {
        let image = VerifiedImage {
            name: "web".to_owned(),
            omitted: Vec::new(),
            digest: digest_of(b"{}"),
            blobs: BTreeMap::new(),
        };

        image.check();
    }
}
