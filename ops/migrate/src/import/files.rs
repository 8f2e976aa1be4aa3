//! Reads the keys of a snapshot of etcd or of the datastore of k3s, and passes on those that are objects.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage/etcd3`.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use apiserver::transfer::{DEFINITIONS_PREFIX, PREFIX};
use command::failure::{Failure, FailureCode};
use prost::Message;

use super::entries::{FOREIGN_KEYS, NO_CHECKSUM, OTHER_ETCD, OTHER_ETCD_OF_EVENTS};
use super::objects::ObjectCollector;
use super::sqlite::{self, SqliteDatastore};
use super::survey::API_SERVER;
use crate::etcd::EtcdRecord;
use crate::etcd::encryption::{EncryptionConfiguration, is_encrypted};
use crate::etcd::snapshot::{self, EtcdSnapshot};

/// The beginnings of keys that belong to the programs of the source, and that no client can read.
const INTERNAL: [&str; 10] = [
    "/bootstrap/",
    "/registry/masterleases/",
    "/registry/peerserverleases/",
    "/registry/ranges/",
    "compact_rev_key",
    "gap-",
    "k3s/",
    "rke2/",
    "/k3s/",
    "/rke2/",
];

/// The envelope of a value, and the record of an allocator in it. Both have what is needed in their field 2.
#[derive(Clone, PartialEq, Message)]
struct SecondField {
    #[prost(bytes = "vec", tag = "2")]
    content: Vec<u8>,
}

/// Reads a file of either format. Returns its last revision.
pub(super) fn read(
    path: &Path,
    encryption: &EncryptionConfiguration,
    objects: &mut ObjectCollector,
) -> Result<u64, Failure> {
    let mut start = Vec::new();
    let failed = |error| unreadable(path, &error);

    File::open(path)
        .and_then(|file| file.take(64).read_to_end(&mut start))
        .map_err(failed)?;

    if sqlite::has_magic(&start) {
        let datastore = SqliteDatastore::open(path).map_err(failed)?;

        if let Some(entry) = sqlite::doubt_about_log(path, &start).map_err(failed)? {
            objects.findings.add(entry, &[], None);
        }

        let get = |key: &str| datastore.get(key).map_err(failed);
        return each(datastore.keys().collect(), &get, encryption, objects).map(|()| datastore.revision);
    }

    if !snapshot::has_magic(&start) {
        return Err(other_format(path, &start));
    }

    let snapshot = EtcdSnapshot::open(path).map_err(failed)?;

    if !snapshot.has_checksum {
        objects.findings.add(NO_CHECKSUM, &[], None);
    }

    let get = |key: &str| snapshot.get(key).map_err(failed);
    each(snapshot.keys().collect(), &get, encryption, objects).map(|()| snapshot.revision)
}

fn each(
    mut keys: Vec<&String>,
    get: &dyn Fn(&str) -> Result<EtcdRecord, Failure>,
    encryption: &EncryptionConfiguration,
    objects: &mut ObjectCollector,
) -> Result<(), Failure> {
    if !keys
        .iter()
        .any(|key| key.starts_with(&format!("{PREFIX}namespaces/")))
    {
        return Err(
            Failure::new(FailureCode::Usage, "the file contains no cluster of Kubernetes")
                .why(format!(
                    "it has {} keys, and no namespace in {PREFIX}",
                    keys.len()
                ))
                .fix(
                    "if the source has another --etcd-prefix, import from its API server: --kubeconfig FILE",
                ),
        );
    }

    keys.sort_by_key(|key| !key.starts_with(DEFINITIONS_PREFIX));

    for key in keys {
        match key.as_str() {
            "/registry/ranges/serviceips" => objects
                .survey
                .allocated_addresses
                .insert(0, range(&get(key)?.value)),
            "/registry/ranges/secondaryserviceips" => {
                objects.survey.allocated_addresses.push(range(&get(key)?.value))
            }
            "/registry/ranges/servicenodeports" => objects.survey.allocated_ports = range(&get(key)?.value),
            // The keys of a group such as health.example.com begin with this key of k3s.
            "/registry/health" => {}
            _ if INTERNAL.iter().any(|start| key.starts_with(start)) => {}
            _ if !key.starts_with(PREFIX) => objects.findings.add(FOREIGN_KEYS, &[], Some(key)),
            _ => {
                let record = get(key)?;
                let was_encrypted = is_encrypted(&record.value);

                objects.add_record(
                    &EtcdRecord {
                        value: encryption.open(key, record.value)?,
                        ..record
                    },
                    was_encrypted,
                );
            }
        }
    }

    report_other_datastores(objects);
    Ok(())
}

/// An API server can keep resources in further clusters of etcd. Each item of its flag is `GROUP/RESOURCE#URLS`.
fn report_other_datastores(ObjectCollector { survey, findings, .. }: &mut ObjectCollector) {
    let overrides = survey.flag(API_SERVER, "etcd-servers-overrides");

    for (resource, _) in overrides.split(',').filter_map(|item| item.split_once('#')) {
        let entry = if resource == "/events" {
            OTHER_ETCD_OF_EVENTS
        } else {
            OTHER_ETCD
        };

        findings.add(entry, &[], Some(resource.trim_start_matches('/')));
    }
}

/// The range in the record of an allocator; empty if it has none.
fn range(value: &[u8]) -> String {
    let second = |bytes: &[u8]| {
        SecondField::decode(bytes)
            .map(|message| message.content)
            .unwrap_or_default()
    };

    match value.strip_prefix(b"k8s\0") {
        Some(envelope) => String::from_utf8(second(&second(envelope))).unwrap_or_default(),
        None => json_tree::parse(value).unwrap_or_default()["range"]
            .as_str()
            .unwrap_or_default()
            .to_owned(),
    }
}

fn other_format(path: &Path, start: &[u8]) -> Failure {
    let (why, fix) = match start {
        [b'P', b'K', ..] => (
            "it is a zip archive",
            "unpack it with unzip, and name the file in it",
        ),
        [0x1f, 0x8b, ..] => (
            "it is compressed with gzip",
            "unpack it; a backup of k0s contains etcd-snapshot.db and pki",
        ),
        [] => ("it is empty", "copy the file again, or take another snapshot"),
        _ => (
            "it is neither a snapshot of etcd nor a database of SQLite",
            "name the file of `etcdctl snapshot save` or server/db/state.db of k3s; for a kubeconfig, use --kubeconfig",
        ),
    };

    Failure::new(FailureCode::Usage, format!("cannot import {}", path.display()))
        .why(why)
        .fix(fix)
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let (code, fix) = match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
            return Failure::new(FailureCode::Damaged, format!("{} is damaged", path.display()))
                .why(error)
                .fix("copy the file again, or take another snapshot");
        }
        ErrorKind::ResourceBusy => (FailureCode::Conflict, "stop that program, or take a snapshot"),
        ErrorKind::PermissionDenied => (FailureCode::Permission, "run the command with sudo"),
        ErrorKind::NotFound => (
            FailureCode::NotFound,
            "name a snapshot of etcd, or server/db/state.db of k3s",
        ),
        _ => (
            FailureCode::Other,
            "name a snapshot of etcd, or server/db/state.db of k3s",
        ),
    };

    Failure::new(code, format!("cannot read {}", path.display()))
        .why(error)
        .fix(fix)
}
