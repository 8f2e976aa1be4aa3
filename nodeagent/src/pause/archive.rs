//! Packs a program as a container image: a tar archive in OCI layout with one uncompressed layer.

use json_tree::{Value, json};
use sha2::{Digest as _, Sha256};

/// The user and the group of the process, as in upstream's pause image.
const USER: &str = "65535:65535";

const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") {
    "arm64"
} else {
    "amd64"
};

const BLOCK: usize = 512;

/// Returns an image named `name` that contains only `program`.
pub fn image(name: &str, program: &[u8]) -> Vec<u8> {
    of_files(name, &[("pause", 0o755, program)], &["/pause"])
}

/// Returns the id that runtimes give that image, whatever its name is.
pub fn id(program: &[u8]) -> String {
    digest(config(&tar(&[("pause", 0o755, program)]), &["/pause"]).as_bytes())
}

fn config(layer: &[u8], entrypoint: &[&str]) -> String {
    json!({
        "architecture": ARCHITECTURE,
        "os": "linux",
        "config": { "Entrypoint": entrypoint, "User": USER, "WorkingDir": "/" },
        "rootfs": { "type": "layers", "diff_ids": [digest(layer)] },
    })
    .to_string()
}

/// Returns an image with these files in its root, given as name, mode and content.
pub fn of_files(name: &str, files: &[(&str, u32, &[u8])], entrypoint: &[&str]) -> Vec<u8> {
    let layer = tar(files);
    let config = config(&layer, entrypoint);

    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("config.v1+json", config.as_bytes()),
        "layers": [descriptor("layer.v1.tar", &layer)],
    })
    .to_string();

    let mut entry = descriptor("manifest.v1+json", manifest.as_bytes());
    entry["platform"] = json!({ "os": "linux", "architecture": ARCHITECTURE });

    entry["annotations"] =
        json!({ "io.containerd.image.name": name, "org.opencontainers.image.ref.name": name });

    let index = json!({ "schemaVersion": 2, "manifests": [entry] }).to_string();
    let blob = |content: &[u8]| format!("blobs/{}", digest(content).replace(':', "/"));

    tar(&[
        ("oci-layout", 0o644, br#"{"imageLayoutVersion":"1.0.0"}"#),
        ("index.json", 0o644, index.as_bytes()),
        (&blob(config.as_bytes()), 0o644, config.as_bytes()),
        (&blob(&layer), 0o644, &layer),
        (&blob(manifest.as_bytes()), 0o644, manifest.as_bytes()),
    ])
}

fn descriptor(kind: &str, content: &[u8]) -> Value {
    let media_type = format!("application/vnd.oci.image.{kind}");
    json!({ "mediaType": media_type, "digest": digest(content), "size": content.len() })
}

fn digest(content: &[u8]) -> String {
    let hex: String = Sha256::digest(content)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();

    format!("sha256:{hex}")
}

/// Packs files, given as name, mode and content. The names have at most 100 bytes.
fn tar(files: &[(&str, u32, &[u8])]) -> Vec<u8> {
    let mut archive = Vec::new();

    for (name, mode, content) in files {
        archive.extend(header(name, *mode, content.len()));
        archive.extend(*content);
        archive.resize(archive.len().next_multiple_of(BLOCK), 0);
    }

    // Two empty blocks mark the end.
    archive.resize(archive.len() + 2 * BLOCK, 0);
    archive
}

/// The header of a regular file that belongs to root. Numbers are octal text.
fn header(name: &str, mode: u32, size: usize) -> [u8; BLOCK] {
    let mut header = [0; BLOCK];
    let mut put = |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, name);
    put(100, &format!("{mode:07o}"));
    put(108, "0000000");
    put(116, "0000000");
    put(124, &format!("{size:011o}"));
    put(136, "00000000000");
    put(156, "0");
    put(257, "ustar\x0000");

    // The checksum is computed as if its own field contained spaces.
    put(148, "        ");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    header
}
