//! Collects the objects of the source as entries of the store.
//!
//! An object keeps its resourceVersion, so a client that lists again sees no change. Objects that the import changes or adds get
//! revisions that the source cannot have reached.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::tree::{at, remove, str_at};
use apiserver::transfer::{DecodedObject, StorageConverter, TransferError};
use command::failure::{Failure, FailureCode, FailureContext};
use ingress::IngressPredecessor;
use json_tree::{Value, json};
use raft_store::backup::FrozenState;
use raft_store::{Entry, Key, Revision, StoredObject};
use restoration::{ObjectDecision, RestorationWarning, StateAtRevision};

use super::entries::{
    INGRESS_CHANGES, MISPLACED, NEW_TOKENS, OBJECTS_AFFECTED, OBJECTS_LOST, OLD_VERSION, UNKNOWN_FIELD,
    UNREADABLE, UNREADABLE_EVENTS, UNSERVED, WILDCARD,
};
use super::findings::{ImportFinding, ImportFindings};
use super::survey::SourceSurvey;
use super::{finalizers, inspection};
use crate::etcd::EtcdRecord;
use crate::etcd::encryption::EncryptionConfiguration;

/// The distance from the last known revision of the source to those of changed objects. The source may have gone on.
const REVISION_GAP: u64 = 1_000_000_000;
/// Clients parse revisions as signed numbers of 64 bits, and the cluster needs room above those of the source.
const REVISION_MAX: u64 = 1 << 62;

const INGRESSES: &str = "ingresses.networking.k8s.io";

/// The settings of the running cluster, by their names.
type ImportedSettings = BTreeMap<String, String>;

pub(super) struct ObjectCollector {
    pub(super) survey: SourceSurvey,
    pub(super) findings: ImportFindings,
    /// The number of imported objects of each resource.
    pub(super) counts: BTreeMap<String, usize>,
    converter: StorageConverter,
    entries: Vec<Arc<Entry>>,
    /// The revisions of the entries. The store needs them to be unique.
    revisions: HashSet<u64>,
    /// The objects that get a new revision.
    changed: Vec<StoredObject>,
    /// The objects whose finalizers depend on the flags of the source, with their revisions.
    doubtful: Vec<(DecodedObject, Option<(u64, u64)>)>,
    /// The resources that the source encrypts.
    encrypted: BTreeSet<String>,
    /// Whether the cluster keeps the authority and the key that signs tokens.
    keeps_keys: bool,
}

impl ObjectCollector {
    pub(super) fn new(keyring: Arc<Keyring>, encryption: &EncryptionConfiguration, keeps_keys: bool) -> Self {
        let mut objects = Self {
            survey: SourceSurvey::default(),
            findings: ImportFindings::default(),
            counts: BTreeMap::new(),
            converter: StorageConverter::new(keyring),
            entries: Vec::new(),
            revisions: HashSet::new(),
            changed: Vec::new(),
            doubtful: Vec::new(),
            encrypted: BTreeSet::new(),
            keeps_keys,
        };

        encryption.named().for_each(|resource| objects.encrypt(resource));

        if encryption.has_wildcard() {
            objects.findings.add(WILDCARD, &[], None);
        }

        objects
    }

    /// Adds a decrypted value of etcd.
    pub(super) fn add_record(&mut self, record: &EtcdRecord, was_encrypted: bool) {
        let decoded = match self.converter.decode(&record.value) {
            Ok(decoded) => decoded,
            Err(error) => return self.lose(&record.key, &error),
        };

        if self.converter.etcd_key(&decoded.key()) != record.key {
            return self.findings.add(MISPLACED, &[], Some(&record.key));
        }

        if was_encrypted {
            self.encrypt(decoded.resource());
        }

        self.add(decoded, Some((record.revision, record.created)));
    }

    /// Adds an item of a list.
    pub(super) fn add_listed(&mut self, object: Value) {
        let revision = str_at(&object, "metadata.resourceVersion").parse().ok();

        let name = format!(
            "{}/{}",
            str_at(&object, "metadata.namespace"),
            str_at(&object, "metadata.name")
        );

        match self.converter.adopt(object) {
            Ok(decoded) => self.add(decoded, revision.zip(revision)),
            Err(error) => self.lose(name.trim_start_matches('/'), &error),
        }
    }

    /// Applies the rules for objects that come back. They need the whole source.
    pub(super) fn adapt(&mut self) -> Result<(), Failure> {
        for (mut decoded, revisions) in std::mem::take(&mut self.doubtful) {
            let key = decoded.key();

            if !finalizers::release(&self.survey, &key, &mut decoded.tree, &mut self.findings) {
                self.store(&decoded, revisions);
            } else if !finalizers::is_deleted(&decoded.tree) {
                self.store(&decoded, None);
            }
        }

        let changed = self
            .changed
            .iter()
            .map(|object| Arc::new(Entry::new(object.clone(), Revision(1), Revision(1))));

        let last = Revision(self.revisions.iter().copied().fold(1, u64::max));
        let whole = FrozenState::of(last, self.entries.iter().cloned().chain(changed).collect());
        let open = |object: &StoredObject| self.converter.tree(object).ok();

        let plan = restoration::imported(StateAtRevision {
            view: whole.view(),
            open: &open,
        });

        for RestorationWarning { key, text } in &plan.warnings {
            let is_lost = plan.decisions.get(key) == Some(&ObjectDecision::Delete);
            let entry = if is_lost { OBJECTS_LOST } else { OBJECTS_AFFECTED };
            self.findings.add(entry, &[text], Some(&inspection::name(key)));
        }

        self.entries
            .retain(|entry| !plan.decisions.contains_key(&entry.object.key));

        self.changed
            .retain(|object| !plan.decisions.contains_key(&object.key));

        for (key, decision) in plan.decisions {
            if let ObjectDecision::Write(Some(tree)) = decision {
                let object = self
                    .converter
                    .adopt(tree)
                    .and_then(|decoded| self.converter.object(&decoded));

                self.changed
                    .push(object.step(&format!("cannot adapt {}", inspection::name(&key)))?);
            } else if let Some(count) = self.counts.get_mut(&*key.resource) {
                *count -= 1;
            }
        }

        Ok(())
    }

    /// Reports the Ingresses that Kontiki will serve differently, and lets the namespaces that share a host go on sharing it.
    pub(super) fn review_ingresses(&mut self, settings: &ImportedSettings) -> Result<(), Failure> {
        let all = || {
            self.entries
                .iter()
                .map(|entry| &entry.object)
                .chain(&self.changed)
        };

        let namespaces: BTreeSet<&str> = all()
            .filter(|object| &*object.key.resource == INGRESSES)
            .map(|object| &*object.key.namespace)
            .collect();

        if namespaces.is_empty() {
            return Ok(());
        }

        let is_needed = |object: &&StoredObject| match &*object.key.resource {
            INGRESSES | "ingressclasses.networking.k8s.io" | "services" => true,
            "secrets" => namespaces.contains(&*object.key.namespace),
            _ => false,
        };

        let trees: Result<Vec<Value>, _> = all()
            .filter(is_needed)
            .map(|object| self.converter.tree(object))
            .collect();
        let mut trees = trees.step("cannot review the Ingresses")?;
        trees.push(settings_object(settings));
        let review = ingress::review(&trees, IngressPredecessor::OtherControllers);

        for (ingress, sentence) in &review.changes {
            let key = Key::new(INGRESSES, ingress.namespace.as_str(), ingress.name.as_str());

            self.findings
                .add(INGRESS_CHANGES, &[sentence], Some(&inspection::name(&key)));
        }

        for (ingress, namespaces) in &review.admissions {
            let key = Key::new(INGRESSES, ingress.namespace.as_str(), ingress.name.as_str());

            self.annotate(&key, ingress::SHARED_WITH, namespaces)
                .step(&format!("cannot adapt {}", inspection::name(&key)))?;
        }

        Ok(())
    }

    /// Adds the objects that Kontiki needs. Returns the state, its settings and the findings.
    pub(super) fn finish(
        mut self,
        source_revision: u64,
        mut settings: ImportedSettings,
        front_proxy: Option<Value>,
    ) -> Result<(FrozenState, ImportedSettings, Vec<ImportFinding>), Failure> {
        let given = settings.remove("encrypt-resources").unwrap_or_default();

        given
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .for_each(|name| self.encrypt(name));

        if !self.encrypted.is_empty() {
            settings.insert(
                "encrypt-resources".to_owned(),
                self.encrypted.iter().cloned().collect::<Vec<_>>().join(","),
            );

            self.reseal().step("cannot encrypt the objects")?;
        }

        self.create(settings_object(&settings))?;

        // A server would create it as the default class, which would then get the claims of the present one.
        let mut class = controllers::local_storage_class();
        remove(&mut class, "metadata.annotations");
        self.create(class)?;
        front_proxy.map_or(Ok(()), |secret| self.create(secret))?;
        let last = self.revisions.iter().copied().fold(source_revision, u64::max);

        if last > REVISION_MAX {
            return Err(Failure::new(
                FailureCode::Damaged,
                format!("the source has the implausible revision {last}"),
            ));
        }

        let mut revision = Revision(last + REVISION_GAP);

        for object in self.changed {
            revision = revision.next();

            self.entries
                .push(Arc::new(Entry::new(object, revision, revision)));
        }

        let count = self.entries.len();
        let state = FrozenState::of(revision, self.entries);
        assert_eq!(state.view().len(), count, "the source has each key once");
        Ok((state, settings, self.findings.sorted()))
    }

    fn add(&mut self, mut decoded: DecodedObject, mut revisions: Option<(u64, u64)>) {
        let key = decoded.key();
        self.survey.note(&key, &decoded.tree);

        if self.is_replaced(&key, &decoded.tree) {
            return;
        }

        inspection::of_object(&key, &decoded.tree, &mut self.findings);

        for field in &decoded.unknown {
            self.findings.add(
                UNKNOWN_FIELD,
                &[field, &key.resource],
                Some(&inspection::name(&key)),
            );
        }

        if !self.keeps_keys && restoration::forget_token(&key, &mut decoded.tree) {
            self.findings.add(NEW_TOKENS, &[], Some(&inspection::name(&key)));
            revisions = None;
        }

        if finalizers::are_doubtful(&key, &decoded.tree) {
            self.doubtful.push((decoded, revisions));
        } else {
            self.store(&decoded, revisions);
        }
    }

    /// `revisions` are those of the last change and of the creation. An object without them gets a new one.
    fn store(&mut self, decoded: &DecodedObject, revisions: Option<(u64, u64)>) {
        let key = decoded.key();

        let object = match self.converter.object(decoded) {
            Ok(object) => object,
            Err(error) => return self.lose(&inspection::name(&key), &error),
        };

        *self.counts.entry(key.resource.to_string()).or_default() += 1;

        match revisions.filter(|(revision, _)| *revision > 0 && self.revisions.insert(*revision)) {
            Some((revision, created)) => {
                let entry = Entry::new(object, Revision(revision), Revision(created.clamp(1, revision)));
                self.entries.push(Arc::new(entry));
            }
            None => self.changed.push(object),
        }
    }

    /// Changes an annotation of a collected object, which then gets a new revision.
    fn annotate(&mut self, key: &Key, name: &str, value: &str) -> Result<(), TransferError> {
        let mut all = self
            .entries
            .iter()
            .map(|entry| &entry.object)
            .chain(&self.changed);
        let object = all.find(|object| object.key == *key).expect("it was collected");

        let mut tree = self.converter.tree(object)?;
        tree["metadata"]["annotations"][name] = value.into();
        let decoded = self.converter.adopt(tree)?;
        let annotated = self.converter.object(&decoded)?;

        self.entries.retain(|entry| entry.object.key != *key);
        self.changed.retain(|object| object.key != *key);
        self.changed.push(annotated);
        Ok(())
    }

    /// Whether the object describes the servers of the source, so that the new ones create their own.
    fn is_replaced(&self, key: &Key, tree: &Value) -> bool {
        match (&*key.resource, &*key.namespace, &*key.name) {
            ("configmaps" | "secrets", "kube-system", _) if crate::export::is_of_servers(key, tree) => true,
            ("configmaps", "kube-system", apiserver::SETTINGS_NAME | "kontiki-cluster") => true,
            ("configmaps", "kube-public", "cluster-info") => !self.keeps_keys,
            ("apiservices.apiregistration.k8s.io", ..) => {
                let is_built_in = tree["metadata"]["labels"][kinds::apiregistration::MANAGED] == "onstart";

                let is_served =
                    apiserver::has_resource(str_at(tree, "spec.group"), str_at(tree, "spec.version"), None);

                is_built_in && !is_served && at(tree, "spec.service").is_none()
            }
            _ => false,
        }
    }

    fn lose(&mut self, name: &str, error: &TransferError) {
        let (entry, values): (_, &[&str]) = match error {
            // They expire within an hour, and a truncated message may be no valid UTF-8.
            _ if name.starts_with("/registry/events/") => (UNREADABLE_EVENTS, &[]),
            TransferError::Unserved(kind) => (UNSERVED, &[kind]),
            TransferError::OldVersion(kind) => (OLD_VERSION, &[kind]),
            TransferError::Invalid(why) => (UNREADABLE, &[why]),
        };

        self.findings.add(entry, values, Some(name));
    }

    /// Keeps a resource encrypted.
    fn encrypt(&mut self, resource: &str) {
        let is_new = resource != "secrets" && !self.encrypted.contains(resource);

        if is_new && apiserver::check_setting("encrypt-resources", resource).is_ok() {
            self.encrypted.insert(resource.to_owned());
        }
    }

    /// The resources to encrypt are known only when the whole source was read.
    fn reseal(&mut self) -> Result<(), TransferError> {
        self.converter.encrypt(self.encrypted.clone());

        for entry in &mut self.entries {
            if let Some(object) = self.converter.resealed(&entry.object)? {
                *entry = Arc::new(Entry::new(object, entry.revision, entry.created));
            }
        }

        for object in &mut self.changed {
            if let Some(sealed) = self.converter.resealed(object)? {
                *object = sealed;
            }
        }

        Ok(())
    }

    /// Adds an object unless the source has one of its name.
    fn create(&mut self, mut tree: Value) -> Result<(), Failure> {
        tree["metadata"]["uid"] = uid().into();

        tree["metadata"]["creationTimestamp"] = jiff::Timestamp::now()
            .strftime("%Y-%m-%dT%H:%M:%SZ")
            .to_string()
            .into();

        let object = self
            .converter
            .adopt(tree)
            .and_then(|decoded| self.converter.object(&decoded));

        let object = object.step("cannot create an object of the new cluster")?;

        let mut all = self
            .entries
            .iter()
            .map(|entry| &entry.object)
            .chain(&self.changed);

        if !all.any(|known| known.key == object.key) {
            self.changed.push(object);
        }

        Ok(())
    }
}

fn settings_object(settings: &ImportedSettings) -> Value {
    let metadata = json!({"namespace": "kube-system", "name": apiserver::SETTINGS_NAME});

    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": settings})
}

/// Returns a random UUID of version 4.
fn uid() -> String {
    let mut bytes = [0u8; 16];
    aws_lc_rs::rand::fill(&mut bytes).expect("the operating system has randomness");
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
