//! Writes a cluster in the forms that upstream's programs read: a snapshot of etcd with the keys, or [`manifests`].
//!
//! A running etcd cannot be given revisions. A snapshot can, so objects keep their resourceVersion, and clients that watch from
//! an earlier revision list again instead of waiting for one that etcd reaches much later. A running etcd gets a copy
//! of the snapshot, and the user must restart those clients.

pub mod manifests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use access::pki::{KeyGeneration, KeyLineage, SigningLineages};
use access::tokens::{ECDSA_SETTING, TokenAlgorithm, TokenSigningKey};
use api_objects::tree::{at, entries_at, str_at};
use apiserver::transfer::StorageConverter;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use json_tree::Value;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::data_dir;
use kontiki_cluster::keys::file::KeyFile;
use raft_store::{Entry, Key, StoppedMember, View};
use serde::Serialize;

use crate::etcd::client::EmptyEtcd;
use crate::etcd::encryption::EncryptionConfiguration;
use crate::etcd::{EtcdRecord, snapshot};

/// The name of the snapshot in the directory of an export.
pub const SNAPSHOT: &str = "snapshot.db";
/// The Secret in kube-system with the authority of the front proxy.
pub(crate) const FRONT_PROXY: &str = "front-proxy-ca";
/// The distance from the last revision of this server to the first of etcd. Another server may have been ahead.
const REVISION_GAP: u64 = 1_000_000_000;

/// The settings of a running cluster that kube-apiserver has as flags.
const FLAGS: [(&str, &str); 6] = [
    ("api-audiences", "api-audiences"),
    (
        "extend-token-expiration",
        "service-account-extend-token-expiration",
    ),
    ("service-account-jwks-uri", "service-account-jwks-uri"),
    ("service-node-port-range", "service-node-port-range"),
    ("tolerate-not-ready", "default-not-ready-toleration-seconds"),
    ("tolerate-unreachable", "default-unreachable-toleration-seconds"),
];

/// What an export has written.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExportReport {
    /// The number of objects.
    pub objects: usize,
    /// The last revision of the server.
    pub revision: u64,
    /// The URL of the running etcd that has the objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The flags with which kube-apiserver behaves as the cluster did.
    pub api_server_flags: Vec<String>,
    /// The same for kube-controller-manager.
    pub controller_manager_flags: Vec<String>,
    /// What the user has to know before upstream's control plane starts.
    pub warnings: Vec<String>,
}

/// Whether an object of kube-system holds the addresses, keys, tokens or work of the present servers. Other servers must not use it.
pub(crate) fn is_of_servers(key: &Key, tree: &Value) -> bool {
    let groups = STANDARD
        .decode(tree["data"]["auth-extra-groups"].as_str().unwrap_or_default())
        .unwrap_or_default();

    let is_token = apiserver::signing::TOKEN_GROUPS
        .iter()
        .any(|group| group.as_bytes() == groups);

    restoration::is_of_servers(key) || (&*key.resource == "secrets" && is_token)
}

/// Exports the data in the directory of a stopped server into a new folder, which gets its name only when it is complete.
pub async fn to_etcd(
    server: &Path,
    to: &Path,
    encryption: &EncryptionConfiguration,
    running: Option<EmptyEtcd>,
) -> Result<ExportReport, Failure> {
    if to.symlink_metadata().is_ok() {
        return Err(
            Failure::new(FailureCode::Conflict, format!("{} exists", to.display()))
                .fix("name a new directory"),
        );
    }

    let member = StoppedMember::open(server).map_err(|error| {
        let failure = data_dir::explained(server, "cannot read the data of the server", &error);

        match error.kind() {
            io::ErrorKind::ResourceBusy => {
                failure.fix("stop all servers first, so that no write is left behind")
            }
            io::ErrorKind::NotFound => Failure::new(
                FailureCode::NotFound,
                format!("{} contains no server", server.display()),
            )
            .fix("name the directory that the server was started with: --data-dir DIR"),
            _ => failure,
        }
    })?;

    let converter = StorageConverter::new(Arc::new(KeyFile::read(server)?.keyring));
    let unfinished = to.with_added_extension("unfinished");
    let what = format!("cannot write {}", to.display());

    DirBuilder::new()
        .mode(0o700)
        .create(&unfinished)
        .step(&format!("cannot create {}", unfinished.display()))
        .map_err(|failure| {
            failure.fix("create its parent directory, or remove what an interrupted export has left")
        })?;

    let fill = async {
        let mut report = ExportReport {
            revision: member.revision().0,
            ..ExportReport::default()
        };

        write_snapshot(
            member.view(),
            &converter,
            (encryption, &unfinished.join(SNAPSHOT)),
            &mut report,
        )?;

        write_keys(
            server,
            member.view(),
            front_proxy(member.view(), &converter)?,
            &unfinished.join("pki"),
            &mut report,
        )?;

        note_settings(server, &member, &mut report)?;
        let stored = member.view().list("persistentvolumes", None, None);

        // The snapshot has been written, so each can be read.
        report.warnings.extend(volumes::warnings(
            stored.filter_map(|entry| converter.tree(&entry.object).ok()),
        ));

        let written = read_back(&unfinished.join(SNAPSHOT), report.objects).step(&what)?;

        if let Some(etcd) = running {
            etcd.fill(&written).await?;
            report.endpoint = Some(etcd.url);

            let text = "The objects have new resourceVersions in etcd. Restart the kubelets and all other clients that watch, \
                        or they miss changes.";

            report.warnings.push(text.to_owned());
        }

        rename_durably(&unfinished, to).step(&what)?;
        Ok(report)
    };

    // The failure says more than one of the removal would.
    let mut report = fill
        .await
        .inspect_err(|_: &Failure| drop(std::fs::remove_dir_all(&unfinished)))?;

    if member.members().len() > 1 {
        let text = "The cluster has several servers. This one has every write only if it was stopped last.";
        report.warnings.push(text.to_owned());
    }

    Ok(report)
}

fn read_back(path: &Path, objects: usize) -> io::Result<snapshot::EtcdSnapshot> {
    let written = snapshot::EtcdSnapshot::open(path)?;

    match written.keys().count() {
        keys if keys == objects => Ok(written),
        keys => Err(io::Error::other(format!(
            "the snapshot has {keys} keys for {objects} objects"
        ))),
    }
}

/// The user may remove the server as soon as the command has ended.
fn rename_durably(unfinished: &Path, to: &Path) -> io::Result<()> {
    durable::sync_directory(&unfinished.join("pki"))?;
    durable::sync_directory(unfinished)?;
    durable::rename(unfinished, to)
}

fn write_snapshot(
    view: &View,
    converter: &StorageConverter,
    (encryption, path): (&EncryptionConfiguration, &Path),
    report: &mut ExportReport,
) -> Result<(), Failure> {
    let what = format!("cannot write {}", path.display());

    let file = File::options()
        .create_new(true)
        .read(true)
        .write(true)
        .mode(0o600)
        .open(path)
        .step(&what)?;

    let mut writer = snapshot::EtcdSnapshotWriter::new(file);
    let mut exposed = BTreeSet::<&str>::new();
    let mut entries: Vec<&Arc<Entry>> = view.entries().collect();
    entries.retain(|entry| !api_objects::credentials::is_record(&entry.object.key.resource));
    entries.sort_by_key(|entry| entry.revision);

    for Entry {
        object,
        revision,
        created,
        ..
    } in entries.into_iter().map(Arc::as_ref)
    {
        let resource = &*object.key.resource;
        let key = converter.etcd_key(&object.key);

        let unreadable = |error| {
            Failure::new(FailureCode::Damaged, format!("cannot export {}", object.key)).why(error).fix(
                "start the server, delete the object or put its encryption key back, and repeat the command",
            )
        };

        let is_suspect =
            &*object.key.namespace == "kube-system" || resource == "apiservices.apiregistration.k8s.io";

        if is_suspect && is_left_out(&object.key, &converter.tree(object).map_err(unreadable)?) {
            continue;
        }

        exposed.extend((object.sealing.is_some() && !encryption.covers(resource)).then_some(resource));
        let value = encryption.seal(resource, &key, converter.etcd_value(object).map_err(unreadable)?)?;

        let record = EtcdRecord {
            key,
            revision: revision.0,
            created: created.0,
            value,
        };

        writer.put(record, resource == "events").step(&what)?;
        report.objects += 1;
    }

    if !exposed.is_empty() {
        let names = exposed.into_iter().collect::<Vec<_>>().join(", ");

        report.warnings.push(format!(
            "The snapshot has these resources without encryption: {names}. See --encryption-config."
        ));
    }

    writer.finish(view.revision().0 + REVISION_GAP).step(&what)
}

/// Upstream keeps the key of the front proxy in a file, and would announce the metrics that only Kontiki's servers have.
fn is_left_out(key: &Key, tree: &Value) -> bool {
    match &*key.resource {
        "apiservices.apiregistration.k8s.io" => {
            str_at(tree, "spec.group") == "metrics.k8s.io" && at(tree, "spec.service").is_none()
        }
        "secrets" if &*key.name == FRONT_PROXY => true,
        _ => is_of_servers(key, tree),
    }
}

/// The certificate and the key of the authority of the front proxy.
fn front_proxy(view: &View, converter: &StorageConverter) -> Result<Option<[String; 2]>, Failure> {
    let Some(entry) = view.find("secrets", "kube-system", FRONT_PROXY) else {
        return Ok(None);
    };

    let secret = converter
        .tree(&entry.object)
        .step("cannot read the front-proxy CA")?;

    let text = |name: &str| String::from_utf8(STANDARD.decode(secret["data"][name].as_str()?).ok()?).ok();
    Ok(text("tls.crt").zip(text("tls.key")).map(Into::into))
}

/// Writes the files under the names of kubeadm.
fn write_keys(
    server: &Path,
    view: &View,
    front_proxy: Option<[String; 2]>,
    to: &Path,
    report: &mut ExportReport,
) -> Result<(), Failure> {
    let pki = server.join("pki");

    let (cluster, tokens) = match SigningLineages::read(&pki).step("cannot read the CAs")? {
        Some(SigningLineages { cluster, tokens, .. }) => (cluster, tokens),
        None => {
            let read = |name: &str| access::text_file::read(&pki.join(name)).step("cannot read the keys");

            let single = |certificate, key| {
                KeyLineage::new(KeyGeneration {
                    id: String::new(),
                    certificate,
                    key,
                    link: String::new(),
                })
            };

            (
                single(read("ca.crt")?, read("ca.key")?),
                single(String::new(), read("service-account.key")?),
            )
        }
    };

    let mut files = vec![
        ("ca.crt", cluster.signing.certificate.clone()),
        ("ca.key", cluster.signing.key.clone()),
        ("sa.key", tokens.signing.key.clone()),
        (
            "sa.pub",
            public_keys(&tokens, view)
                .ok_or("it is not an RSA key")
                .step("cannot read the key that signs tokens")?,
        ),
    ];

    files.extend(
        ["front-proxy-ca.crt", "front-proxy-ca.key"]
            .into_iter()
            .zip(front_proxy.into_iter().flatten()),
    );

    if cluster.trusted().count() > 1 {
        files.push(("trusted.crt", cluster.bundle()));
        let text = "Two CAs are trusted. Use pki/trusted.crt for --client-ca-file and --root-ca-file.";
        report.warnings.push(text.to_owned());
    }

    files
        .into_iter()
        .try_for_each(|(name, text)| write_private(&to.join(name), &text))
}

/// The content of sa.pub. Running pods may have tokens of the ECDSA keys.
fn public_keys(tokens: &KeyLineage, view: &View) -> Option<String> {
    let settings = apiserver::stored::own_config_map(view, apiserver::SETTINGS_NAME);
    let has_ecdsa =
        settings.is_none_or(|(map, _)| map["data"][ECDSA_SETTING].as_str().map(str::trim) != Some("false"));
    let mut text = String::new();

    for generation in tokens.trusted() {
        let key = TokenSigningKey::from_pem(generation.key.as_bytes())?;
        text += &key.public_pem(TokenAlgorithm::Rs256).ok()?;

        if has_ecdsa {
            text += &key.public_pem(TokenAlgorithm::Es256).ok()?;
        }
    }

    Some(text)
}

fn note_settings(server: &Path, member: &StoppedMember, report: &mut ExportReport) -> Result<(), Failure> {
    let view = member.view();
    let cluster = ClusterSettings::read(server)?.unwrap_or_default();
    let stored = apiserver::stored::own_config_map(view, apiserver::SETTINGS_NAME);
    let stored = stored.map(|(map, _)| map).unwrap_or_default();

    let mut settings: BTreeMap<&str, &str> = entries_at(&stored, "data")
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .collect();

    // Upstream has the other default.
    if member.frozen().has(raft_store::Feature::UniformDefaults) {
        settings.entry("extend-token-expiration").or_insert("false");
    }

    let issuers = settings
        .get("service-account-issuer")
        .copied()
        .unwrap_or(access::tokens::DEFAULT_ISSUER);

    let flags = &mut report.api_server_flags;
    flags.push(format!("--service-cluster-ip-range={}", cluster.service_cidr));

    flags.extend(
        issuers
            .split(',')
            .map(|issuer| format!("--service-account-issuer={}", issuer.trim())),
    );

    // Upstream has no preview, only its gates and the beta versions in which the objects are stored.
    flags.extend(kinds::FeatureGates::from_settings(|name| settings.get(name).copied()).upstream_flags());

    flags.extend(
        FLAGS
            .iter()
            .filter_map(|(name, flag)| Some(format!("--{flag}={}", settings.get(name)?))),
    );

    report.controller_manager_flags = vec![
        "--allocate-node-cidrs".to_owned(),
        format!("--cluster-cidr={}", cluster.cluster_cidr),
        format!("--service-cluster-ip-range={}", cluster.service_cidr),
    ];

    let gates = report
        .api_server_flags
        .iter()
        .filter(|flag| flag.starts_with("--feature-gates"));

    report.controller_manager_flags.extend(gates.cloned());

    for name in ["pod-security", "required-quotas"]
        .into_iter()
        .filter(|name| settings.contains_key(name))
    {
        report.warnings.push(format!(
            "The setting {name} has no effect on upstream. Put it into --admission-control-config-file."
        ));
    }

    Ok(())
}
