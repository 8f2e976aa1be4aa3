//! Archives in each format, damaged and hostile ones, and pushes to a cluster that fails.

mod archives;
mod pushes;

use std::io::Write as _;

use command::failure::Failure;
use json_tree::{Value, json};
use tar::{EntryType, Header};

use crate::image::digest_of;
use crate::{ImageArchive, VerifiedImage};

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

/// The entries of an archive. The content of a link is its target.
#[derive(Clone, Default)]
struct Sample(Vec<(String, EntryType, Vec<u8>)>);

impl Sample {
    /// An OCI layout with the image `r.io/a:1` of these layers.
    fn layout(layers: &[&str]) -> Self {
        let mut sample = Self::default();
        let image = sample.image("linux/amd64", layers);
        sample.listing(&[named(&image, "r.io/a:1")])
    }

    fn entry(mut self, name: &str, kind: EntryType, content: impl AsRef<[u8]>) -> Self {
        self.0.push((name.to_owned(), kind, content.as_ref().to_vec()));
        self
    }

    fn file(self, name: &str, content: impl AsRef<[u8]>) -> Self {
        self.entry(name, EntryType::Regular, content)
    }

    fn without(mut self, name: &str) -> Self {
        self.0.retain(|(own, ..)| own != name);
        self
    }

    fn listing(self, entries: &[Value]) -> Self {
        self.file(
            "index.json",
            json!({"schemaVersion": 2, "manifests": entries}).to_string(),
        )
    }

    fn blob(&mut self, media_type: &str, content: &str) -> Value {
        self.0
            .push((blob_name(content), EntryType::Regular, content.into()));

        json!({"mediaType": media_type, "digest": digest_of(content.as_bytes()), "size": content.len()})
    }

    fn image(&mut self, platform: &str, layers: &[&str]) -> Value {
        let config = self.blob(CONFIG, &config(platform, layers));
        let layers: Vec<_> = layers.iter().map(|layer| self.blob(LAYER, layer)).collect();
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers});
        let mut descriptor = self.blob(MANIFEST, &manifest.to_string());
        let (os, architecture) = platform.split_once('/').unwrap();
        descriptor["platform"] = json!({"os": os, "architecture": architecture});
        descriptor
    }

    fn index(&mut self, entries: &[Value]) -> Value {
        self.blob(
            INDEX,
            &json!({"schemaVersion": 2, "manifests": entries}).to_string(),
        )
    }

    /// The names are written without the checks of the library.
    fn tar(&self) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());

        for (name, kind, content) in &self.0 {
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            let is_link = kind.is_symlink() || kind.is_hard_link();

            if is_link {
                header.as_old_mut().linkname[..content.len()].copy_from_slice(content);
            }

            let content = if is_link { &[][..] } else { content };
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, content).unwrap();
        }

        builder.into_inner().unwrap()
    }
}

fn blob_name(content: &str) -> String {
    format!("blobs/{}", digest_of(content.as_bytes()).replace(':', "/"))
}

fn config(platform: &str, layers: &[&str]) -> String {
    let (os, architecture) = platform.split_once('/').unwrap();
    let digests: Vec<_> = layers.iter().map(|layer| digest_of(layer.as_bytes())).collect();

    json!({"os": os, "architecture": architecture, "rootfs": {"type": "layers", "diff_ids": digests}})
        .to_string()
}

fn named(descriptor: &Value, name: &str) -> Value {
    let mut descriptor = descriptor.clone();
    descriptor["annotations"] = json!({"org.opencontainers.image.ref.name": name});
    descriptor
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn read_path(
    path: &std::path::Path,
    name: Option<&str>,
) -> Result<(Vec<VerifiedImage>, Vec<String>), Failure> {
    ImageArchive::open(path.to_str().unwrap(), None, &mut |_| {})?.images(name, &mut |_| {})
}

fn read(archive: &[u8], name: Option<&str>) -> Result<(Vec<VerifiedImage>, Vec<String>), Failure> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, archive).unwrap();
    read_path(file.path(), name)
}
