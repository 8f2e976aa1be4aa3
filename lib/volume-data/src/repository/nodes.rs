//! Converts between the entries of a volume and the nodes of restic's directories.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};

use crate::failure::{ErrorContext as _, Result};
use crate::tree::{FileEntry, FileEntryKind, FileTime, InodeStamp};

/// The bits for setuid, setgid and sticky: in the kernel, and in the file modes of Go, which restic stores.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// The years 1 to 9998, which both restic and rustic can write and read.
const SECONDS: (i64, i64) = (-62_135_510_400, 253_370_764_799);

/// The time of the last access is stored as that of the last modification. Otherwise reading a file would change its directory.
pub(super) fn node(name: &OsStr, entry: &FileEntry) -> Result<Node> {
    let (node_type, type_bits) = match &entry.kind {
        FileEntryKind::File => (NodeType::File, 0),
        FileEntryKind::Directory => (NodeType::Dir, 1 << 31),
        FileEntryKind::Symlink(target) => (NodeType::from_link(OsStr::from_bytes(target).as_ref()), 1 << 27),
        FileEntryKind::Fifo => (NodeType::Fifo, 1 << 25),
        FileEntryKind::Socket => (NodeType::Socket, 1 << 24),
        FileEntryKind::BlockDevice(device) => (NodeType::Dev { device: *device }, 1 << 26),
        FileEntryKind::CharacterDevice(device) => {
            (NodeType::Chardev { device: *device }, (1 << 26) | (1 << 21))
        }
    };

    let stamp = &entry.stamp;

    let special: u32 = SPECIAL_BITS
        .iter()
        .filter(|(kernel, _)| stamp.mode & kernel != 0)
        .map(|(_, go)| go)
        .sum();

    let mut metadata = Metadata {
        mode: Some(type_bits | special | (stamp.mode & 0o777)),
        mtime: Some(timestamp(stamp.modified)),
        atime: Some(timestamp(stamp.modified)),
        ctime: Some(timestamp(stamp.changed)),
        uid: Some(stamp.user),
        gid: Some(stamp.group),
        inode: stamp.inode,
        device_id: stamp.device,
        size: entry.bytes(),
        links: if entry.is_directory() { 0 } else { stamp.links },
        ..Metadata::default()
    };

    for (name, value) in &entry.attributes {
        let name = str::from_utf8(name)
            .map_err(|_| "a name is not UTF-8")
            .cannot_at("store the extended attributes of", &entry.path)?;

        // rustic does not export the type of an attribute.
        let attribute = serde_json::json!({ "name": name, "value": STANDARD.encode(value) });

        metadata
            .extended_attributes
            .push(serde_json::from_value(attribute).cannot("encode an extended attribute")?);
    }

    Ok(Node::new_node(name, node_type, metadata))
}

pub(super) fn entry(path: Bytes, node: &Node) -> FileEntry {
    let kind = match node.node_type {
        NodeType::File => FileEntryKind::File,
        NodeType::Dir => FileEntryKind::Directory,
        NodeType::Symlink { .. } => FileEntryKind::Symlink(Bytes::copy_from_slice(
            node.node_type.to_link().as_os_str().as_bytes(),
        )),
        NodeType::Fifo => FileEntryKind::Fifo,
        NodeType::Socket => FileEntryKind::Socket,
        NodeType::Dev { device } => FileEntryKind::BlockDevice(device),
        NodeType::Chardev { device } => FileEntryKind::CharacterDevice(device),
    };

    let metadata = &node.meta;
    let mode = metadata.mode.unwrap_or(0);

    let special: u32 = SPECIAL_BITS
        .iter()
        .filter(|(_, go)| mode & go != 0)
        .map(|(kernel, _)| kernel)
        .sum();

    let stamp = InodeStamp {
        device: metadata.device_id,
        inode: metadata.inode,
        links: metadata.links,
        mode: special | (mode & 0o777),
        user: metadata.uid.unwrap_or(0),
        group: metadata.gid.unwrap_or(0),
        bytes: metadata.size,
        modified: metadata.mtime.unwrap_or_default().into(),
        changed: FileTime::default(),
    };

    let attributes = metadata.extended_attributes.iter().cloned();

    let attributes =
        attributes.map(|attribute| (attribute.name.into(), attribute.value.unwrap_or_default().into()));

    FileEntry {
        path,
        kind,
        stamp,
        attributes: attributes.collect(),
    }
}

fn timestamp(FileTime(seconds, nanoseconds): FileTime) -> Timestamp {
    Timestamp::new(seconds.clamp(SECONDS.0, SECONDS.1), nanoseconds.cast_signed()).unwrap_or_default()
}
