//! Turns the state in a backup into that of a copy for a rehearsal: a cluster with its own identity and credentials, which acts
//! on nothing that belongs to the original. `kontiki dev --from`, `local create --from` and `restore --cluster --copy` share it.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `plan` | decides which objects are left out or changed, and reports them |
//! | `storage`, `workloads` | the same for volumes and claims, and for pods and Jobs |
//!
//! The setting `copy-of` marks the result. The servers of a copy keep later writes from undoing these changes.

mod plan;
mod storage;
mod workloads;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use access::pki::{CertificateAuthority, JoinToken};
use access::seal::{Keyring, OsRandom};
use api_objects::images::PushedImageRecord;
use api_objects::settings::unstored_earlier_defaults;
use api_objects::tree::{remove, set};
use apiserver::stored;
use apiserver::transfer::StorageConverter;
use command::failure::{Failure, FailureCode, FailureContext as _};
use command::private_file::write_private;
use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_backup::folder::cluster_of;
use raft_store::backup::FrozenState;
use raft_store::{Entry, Env, Key, Revision, StoredObject, View};

use crate::config::cluster::{self, ClusterSettings};
use crate::peers::FOUNDER;
use crate::{data_dir, joining, keys};
use plan::CopyPlan;

pub use storage::GONE;

/// The state of the cluster that is copied.
#[derive(Clone, Copy)]
pub struct OriginalCluster<'a> {
    /// The objects of the original cluster at the copied moment.
    pub view: &'a View,
    /// When they were recorded.
    pub time: Timestamp,
    /// Without its keys, the copy lacks all encrypted objects.
    pub keyring: Option<&'a Keyring>,
    /// Whether it had [`raft_store::Feature::UniformDefaults`], as every copy has.
    pub has_uniform_defaults: bool,
}

/// What becomes of the built-in volumes.
pub enum CopyVolumeMode {
    /// No container runs in the copy, so the volumes stay bound without any data.
    Simulated,
    /// The first server restores these volumes. The claims of the others get empty ones.
    Restored(BTreeSet<String>),
    /// All claims get empty volumes, for this reason.
    Omitted(&'static str),
}

/// A copy that is complete in memory.
pub struct ClusterCopy {
    /// What differs from the original. Each sentence begins with `RESOURCE/NAME `.
    pub changes: Vec<String>,
    /// The ranges and the domain.
    pub cluster: ClusterSettings,
    /// The number of volumes that stay bound to their claims.
    pub volumes: usize,
    state: FrozenState,
    keyring: Arc<Keyring>,
}

/// What a cluster that is restored as it was will act on. Each sentence begins with `RESOURCE/NAME `.
pub fn effects(original: OriginalCluster<'_>) -> Vec<String> {
    CopyPlan::new(original, &CopyVolumeMode::Omitted("")).effects
}

impl OriginalCluster<'_> {
    fn decode(self, entry: &Entry) -> Option<Value> {
        kontiki_backup::request::open(&entry.object, self.keyring)
    }

    fn object(self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.decode(self.view.find(resource, namespace, name)?)
    }

    /// The ranges and the domain that the servers have published for their nodes.
    fn cluster(self) -> Result<ClusterSettings, Failure> {
        let published = self
            .object("configmaps", "kube-system", joining::CONFIG_MAP)
            .unwrap_or_default();

        let Some(text) = published["data"][cluster::FILE].as_str() else {
            return Ok(ClusterSettings::default());
        };

        serde_json::from_str(text).step("cannot read the address ranges in the backup")
    }
}

impl ClusterCopy {
    /// Makes the copy. Nothing is written. `cluster` has the settings from the file of the keys, if there is one.
    ///
    /// # Errors
    /// An object cannot be decrypted or encoded.
    pub fn new(
        original: OriginalCluster<'_>,
        cluster: Option<ClusterSettings>,
        data: &CopyVolumeMode,
    ) -> Result<Self, Failure> {
        let CopyPlan {
            mut edits,
            changes,
            volumes,
            ..
        } = CopyPlan::new(original, data);

        let before = cluster_of(original.view);
        let after = uid();

        let mut namespace = original.object("namespaces", "", "kube-system").ok_or_else(|| {
            Failure::new(
                FailureCode::Conflict,
                "cannot read the namespace kube-system in the backup",
            )
            .fix("pass the keys of the cluster with --keys")
        })?;

        set(&mut namespace, "metadata.uid", after.as_str());
        namespace["metadata"]["annotations"][api_objects::rehearsal::COPIED_FROM] = before.as_str().into();
        edits.insert(Key::new("namespaces", "", "kube-system"), Some(namespace));
        let mark = format!("{before} at {:.0}", original.time);

        edits.insert(
            Key::new("configmaps", "kube-system", apiserver::SETTINGS_NAME),
            Some(marked_settings(original, mark)),
        );

        let keyring = Arc::new(Keyring::generate(&mut OsRandom));
        let mut converter = StorageConverter::new(keyring.clone());

        let sealed = original
            .view
            .entries()
            .filter(|entry| entry.object.sealing.is_some());

        converter.encrypt(
            sealed
                .map(|entry| entry.object.key.resource.to_string())
                .collect(),
        );

        let mut entries = Vec::new();
        let mut revision = original.view.revision();

        let rekeying = Reencryptor {
            old: original.keyring,
            new: &keyring,
            identities: (&before, &after),
        };

        for entry in original
            .view
            .entries()
            .filter(|entry| !edits.contains_key(&entry.object.key))
        {
            entries.push(rekeying.entry(entry)?);
        }

        for (key, mut tree) in edits.into_iter().filter_map(|(key, tree)| Some((key, tree?))) {
            let owners = api_objects::tree::list_at_mut(&mut tree, "metadata.ownerReferences").iter_mut();

            owners
                .filter(|owner| owner["uid"] == before.as_str())
                .for_each(|owner| {
                    owner["uid"] = after.as_str().into();
                });

            if PushedImageRecord::of(&tree).is_some_and(|record| record.belongs_to(&before)) {
                PushedImageRecord::pass_on(&mut tree, &after);
            }

            let object = converter
                .adopt(tree)
                .and_then(|decoded| converter.object(&decoded));

            revision = revision.next();
            let created = original.view.entry(&key).map_or(revision, |entry| entry.created);

            entries.push(Arc::new(Entry::new(
                object.step(&format!("cannot copy {key}"))?,
                revision,
                created,
            )));
        }

        let cluster = cluster.map_or_else(|| original.cluster(), Ok)?;

        Ok(Self {
            changes,
            cluster,
            volumes,
            state: FrozenState::of(revision, entries),
            keyring,
        })
    }

    /// The number of objects.
    pub fn objects(&self) -> usize {
        self.state.view().len()
    }

    /// Writes the store and new keys into the empty directory of a first server. Returns the revision of the store.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn write(&self, dir: &Path) -> Result<Revision, Failure> {
        const KEYS: &str = "cannot create the keys of the copy";
        let authority = CertificateAuthority::create("kubernetes", Timestamp::now()).step(KEYS)?;
        let tokens = access::tokens::TokenSigningKey::generate().step(KEYS)?;

        for (name, text) in [
            ("pki/ca.crt", authority.issued().certificate_pem()),
            ("pki/ca.key", authority.issued().key_pem()),
            ("pki/service-account.key", tokens.to_pem().step(KEYS)?),
            (keys::file::NAME, self.keyring.to_text()),
            (cluster::FILE, self.cluster.text()),
        ] {
            write_private(&dir.join(name), &text)?;
        }

        JoinToken::load_or_create(&dir.join("join-token"), &authority).step(KEYS)?;

        self.state
            .create_cluster(dir, FOUNDER)
            .map_err(|error| data_dir::explained(dir, "cannot write the copy", &error))
    }
}

/// Gives objects that are otherwise unchanged the key of the copy, and the new uid of kube-system if that is their owner.
struct Reencryptor<'a> {
    old: Option<&'a Keyring>,
    new: &'a Keyring,
    /// The uid of kube-system in the original and in the copy.
    identities: (&'a str, &'a str),
}

impl Reencryptor<'_> {
    fn entry(&self, entry: &Arc<Entry>) -> Result<Arc<Entry>, Failure> {
        let (before, after) = self.identities;

        // The offsets in an object stay valid only with a uid of the same length.
        let is_owned =
            entry.object.owners.iter().any(|owner| **owner == *before) && before.len() == after.len();

        if entry.object.sealing.is_none() && !is_owned {
            return Ok(entry.clone());
        }

        let mut object: StoredObject = entry.object.clone();

        let mut bytes = stored::plain(&entry.object, self.old)
            .step(&format!("cannot decrypt {}", object.key))?
            .into_owned();

        if is_owned {
            bytes = String::from_utf8_lossy(&bytes)
                .replace(before, after)
                .into_bytes();

            object
                .owners
                .iter_mut()
                .filter(|owner| ***owner == *before)
                .for_each(|owner| *owner = after.into());
        }

        if object.sealing.is_some() {
            bytes = self
                .new
                .seal(stored::identity(&entry.object), &bytes, &mut OsRandom);
            object.sealing = Some(self.new.current().into());
        }

        object.bytes = bytes.into();
        Ok(Arc::new(Entry::new(object, entry.revision, entry.created)))
    }
}

/// The settings of the original without those that name other servers, and with the mark.
fn marked_settings(original: OriginalCluster<'_>, mark: String) -> Value {
    let new = || {
        let created = format!("{:.0}", Timestamp::now());
        let name = apiserver::SETTINGS_NAME;

        let metadata =
            json!({"namespace": "kube-system", "name": name, "uid": uid(), "creationTimestamp": created});

        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
    };

    let mut settings = original
        .object("configmaps", "kube-system", apiserver::SETTINGS_NAME)
        .unwrap_or_else(new);

    for (name, _) in plan::OUTWARD_SETTINGS {
        remove(&mut settings["data"], name);
    }

    if !original.has_uniform_defaults {
        for (name, value) in unstored_earlier_defaults(&settings["data"]) {
            settings["data"][name] = value.into();
        }
    }

    // The original may have been a copy itself.
    remove(&mut settings["data"], "copy-egress");
    settings["data"][api_objects::rehearsal::SETTING] = mark.into();
    settings
}

/// A random UUID of version 4.
fn uid() -> String {
    let random = Env::system().random;
    let high = random.next() & !0xf000 | 0x4000;
    let low = random.next() >> 2 | 1 << 63;
    let text = format!("{high:016x}{low:016x}");

    [
        &text[..8],
        &text[8..12],
        &text[12..16],
        &text[16..20],
        &text[20..],
    ]
    .join("-")
}
