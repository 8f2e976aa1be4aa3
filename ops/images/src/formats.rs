//! Finds the images of an archive, and their names.
//!
//! | File | Written by |
//! |---|---|
//! | `index.json` | all writers of OCI layouts, and `docker save` from version 25 |
//! | `manifest.json` with a list | `docker save` before that, `podman save`, and `apko build` |
//! | `manifest.json` with a manifest | the transport `dir` of Podman and Skopeo |
//!
//! Upstream: `github.com/moby/moby/image/tarexport`, `github.com/containers/image/v5/docker/internal/tarfile`.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::images::manifest::{OciDescriptor, Platform};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::{ArchiveError, shown};
use crate::files::ArchiveFiles;
use crate::image::{CollectedParts, ImageReader, VerifiedImage, invalid};
use crate::names::{self, ImageLabel};

/// An entry of the list of an archive.
enum ListedImage {
    Manifest(OciDescriptor),
    Files { config: String, layers: Vec<String> },
}

/// The entries, and the positions of those that have each label.
#[derive(Default)]
struct ImageListing {
    entries: Vec<ListedImage>,
    labels: BTreeMap<ImageLabel, BTreeSet<usize>>,
}

#[derive(Deserialize)]
struct OciIndex {
    manifests: Option<Vec<IndexEntry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct IndexEntry {
    media_type: String,
    digest: String,
    size: u64,
    platform: Option<Platform>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

/// The verified images, and warnings about entries that are left out. `progress` gets the number of verified bytes.
pub(crate) fn images(
    files: &ArchiveFiles,
    name: Option<&str>,
    progress: &mut dyn FnMut(u64),
) -> Result<(Vec<VerifiedImage>, Vec<String>), ArchiveError> {
    let mut reader = ImageReader::new(files, progress);
    let ImageListing { entries, mut labels } = list(&mut reader)?;
    let mut warnings = Vec::new();

    if labels.len() > 1
        && let Some(unnamed) = labels.remove(&ImageLabel::None)
        && !unnamed.is_subset(&labels.values().flatten().copied().collect())
    {
        warnings.push("entries without a name are not pushed".to_owned());
    }

    let (labels, groups): (Vec<&ImageLabel>, Vec<&BTreeSet<usize>>) = labels.iter().unzip();
    let is_one_image = groups.iter().all(|group| *group == groups[0]);
    let mut images = Vec::new();

    for (name, label) in names::assign(&labels, is_one_image, name)? {
        let mut parts = CollectedParts::default();

        for at in groups[label] {
            match &entries[*at] {
                ListedImage::Manifest(descriptor) => reader.collect(descriptor, 0, &mut parts)?,
                ListedImage::Files { config, layers } => reader.collect_files(config, layers, &mut parts)?,
            }
        }

        images.push(parts.into_image(name)?);
    }

    Ok((images, warnings))
}

/// The index comes first, because only it has all platforms and the digests of the registry. The result is not empty.
fn list(reader: &mut ImageReader<'_>) -> Result<ImageListing, ArchiveError> {
    let index = read(reader, "index.json")?;
    let manifest = read(reader, "manifest.json")?;

    // apko adds an index to the list of Docker, without the names and directories of a layout. containerd ignores it, too.
    let is_list = manifest
        .as_ref()
        .is_some_and(|bytes| bytes.trim_ascii_start().starts_with(b"["));

    let is_layout = !is_list || reader.files.find("oci-layout")?.is_some();

    let mut listing = index
        .as_deref()
        .filter(|_| is_layout)
        .map(of_index)
        .transpose()?
        .unwrap_or_default();

    match &manifest {
        _ if !listing.labels.is_empty() => {}
        Some(bytes) if bytes.trim_ascii_start().starts_with(b"{") => {
            listing.entries = vec![ListedImage::Manifest(reader.add(bytes.clone()))];
            listing.labels.entry(ImageLabel::None).or_default().insert(0);
        }
        Some(bytes) => listing = of_saved(bytes)?,
        None => {}
    }

    if !listing.labels.is_empty() {
        return Ok(listing);
    }

    let save = "write it with `docker save` or `podman save`; `docker export` writes no image";

    Err(match reader.files.inner_archive() {
        _ if index.is_some() || manifest.is_some() => {
            ArchiveError::refused("its list of images is empty", save)
        }
        Some(inner) => ArchiveError::refused(
            format!("it contains no image, but the archive {}", shown(inner)),
            "unpack it, and push the archive in it",
        ),
        None => ArchiveError::refused("it has neither index.json nor manifest.json at its top", save),
    })
}

fn of_index(bytes: &[u8]) -> Result<ImageListing, ArchiveError> {
    let mut listing = ImageListing::default();
    let mut positions = BTreeMap::new();

    for entry in parse::<OciIndex>("index.json", bytes)?
        .manifests
        .unwrap_or_default()
    {
        let IndexEntry {
            media_type,
            digest,
            size,
            platform,
            annotations,
        } = entry;

        let annotation = |key: &str| annotations.as_ref()?.get(key);

        // containerd lists the signatures and attestations that refer to an image beside it.
        if annotation("io.containerd.manifest.subject").is_some() {
            continue;
        }

        let label = match (
            annotation("io.containerd.image.name"),
            annotation("org.opencontainers.image.ref.name"),
        ) {
            (Some(name), _) => ImageLabel::of_name(name),
            (None, Some(reference)) => ImageLabel::of_reference(reference),
            (None, None) => ImageLabel::None,
        };

        let position = *positions.entry(digest.clone()).or_insert_with(|| {
            listing.entries.push(ListedImage::Manifest(OciDescriptor {
                media_type,
                digest,
                size,
                platform,
            }));

            listing.entries.len() - 1
        });

        listing.labels.entry(label).or_default().insert(position);
    }

    Ok(listing)
}

fn of_saved(bytes: &[u8]) -> Result<ImageListing, ArchiveError> {
    let mut listing = ImageListing::default();
    let mut positions = BTreeMap::new();

    for SavedImage {
        config,
        repo_tags,
        layers,
    } in parse::<Option<Vec<_>>>("manifest.json", bytes)?.unwrap_or_default()
    {
        let position = *positions.entry(config.clone()).or_insert_with(|| {
            listing.entries.push(ListedImage::Files {
                config,
                layers: layers.unwrap_or_default(),
            });

            listing.entries.len() - 1
        });

        let names = repo_tags.unwrap_or_default();

        for label in names
            .iter()
            .map(|name| ImageLabel::of_name(name))
            .chain(names.is_empty().then_some(ImageLabel::None))
        {
            listing.labels.entry(label).or_default().insert(position);
        }
    }

    Ok(listing)
}

fn read(reader: &mut ImageReader<'_>, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
    reader
        .files
        .find(name)?
        .map(|content| reader.document(name, &content))
        .transpose()
}

fn parse<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T, ArchiveError> {
    serde_json::from_slice(bytes).map_err(|error| invalid(name, &error.to_string()))
}
