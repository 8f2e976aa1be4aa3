//! Converts objects between upstream's storage and the store, for commands that move a cluster. It needs no server, runs no
//! admission and validates nothing: the other side has accepted the objects, and they keep all their fields.
//!
//! Upstream: `pkg/kubeapiserver`, `k8s.io/apiserver/pkg/server/storage`.

mod versions;

use crate::resources::catalog::{Catalog, DEFINITIONS, ServedKind};
use crate::resources::encoding::protobuf;
use crate::resources::storage::codec::StorageCodec;
use access::seal::Keyring;
use kinds::apiextensions::{CustomDefinition, CustomStrategy, DefinitionLoader};
use kinds::tree::{list_at_mut, str_at};
use mvcc::{Key, StoredObject};
use schema::Tree;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

pub use crate::resources::encoding::yaml::encode as yaml;

/// The beginning of the keys of objects in etcd.
pub const PREFIX: &str = "/registry/";
/// The beginning of the keys of CustomResourceDefinitions.
pub const DEFINITIONS_PREFIX: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";

/// Built-in resources whose keys do not begin with their plural.
const FOLDERS: [(&str, &str); 5] = [
    ("endpoints", "services/endpoints"),
    ("ingresses.networking.k8s.io", "ingress"),
    ("nodes", "minions"),
    ("replicationcontrollers", "controllers"),
    ("services", "services/specs"),
];

/// Built-in resources that upstream stores like custom ones: as JSON, and with the group in the key.
const EXTENSIONS: [&str; 2] = [DEFINITIONS, "apiservices.apiregistration.k8s.io"];

/// The IPAddress that reserves an address for a Service, without uid and time of creation.
pub fn reservation(service: &Tree, address: &str) -> Tree {
    crate::handlers::admission::service_addresses::object(service, address)
}

/// Why an object cannot be converted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// The kind is not built in, and no established definition has it.
    #[error("Kontiki does not serve {0}")]
    Unserved(String),
    /// The kind is served, but its fields in this version are others.
    #[error("{0} is an old version that Kontiki cannot read")]
    OldVersion(String),
    /// The content is not an object of its kind, or exceeds a limit.
    #[error("the content is invalid: {0}")]
    Invalid(String),
}

/// An object in the version in which the store keeps it.
pub struct DecodedObject {
    /// The object with the defaults of this release.
    pub tree: Tree,
    /// The paths of fields that this release does not know. The tree lacks them.
    pub unknown: Vec<String>,
    kind: Arc<ServedKind>,
}

impl DecodedObject {
    /// The name of its resource in the store, such as `deployments.apps`.
    pub fn resource(&self) -> &str {
        &self.kind.stored_as
    }

    /// Its key in the store.
    pub fn key(&self) -> Key {
        let namespace = if self.kind.resource.namespaced {
            str_at(&self.tree, "metadata.namespace")
        } else {
            ""
        };

        Key::new(
            self.kind.stored_as.clone(),
            namespace,
            str_at(&self.tree, "metadata.name"),
        )
    }
}

/// Converts the objects of one cluster.
pub struct StorageConverter {
    catalog: Catalog,
    codec: StorageCodec,
    /// The definitions that were decoded, without their schemas, by group and kind.
    definitions: HashMap<(String, String), Tree>,
    /// The kinds of custom resources that were needed, by API version and kind.
    custom: HashMap<(String, String), Arc<ServedKind>>,
}

impl StorageConverter {
    /// A converter that encrypts and decrypts the objects of the store with these keys.
    pub fn new(keyring: Arc<Keyring>) -> Self {
        let catalog = Catalog::of_upstream();
        let codec = StorageCodec::new(Some(keyring), false);

        Self {
            catalog,
            codec,
            definitions: HashMap::new(),
            custom: HashMap::new(),
        }
    }

    /// Sets the resources that are encrypted besides Secrets.
    pub fn encrypt(&self, resources: BTreeSet<String>) {
        self.codec.encrypt(resources);
    }

    /// The object with encryption, if it lacks that although its resource was set with [`Self::encrypt`].
    ///
    /// # Errors
    /// The object was not made by this converter.
    pub fn resealed(&self, object: &StoredObject) -> Result<Option<StoredObject>, TransferError> {
        let is_due = object.sealing.is_none() && self.codec.is_stale(object);

        is_due
            .then(|| self.codec.resealed(object).map_err(invalid))
            .transpose()
    }

    /// Decodes a value of etcd, which is protobuf or JSON. A custom resource must follow its definition.
    ///
    /// # Errors
    /// The value is malformed, or of a kind or version that is not served.
    pub fn decode(&mut self, value: &[u8]) -> Result<DecodedObject, TransferError> {
        if !value.starts_with(&schema::protobuf::MAGIC) {
            return self.adopt(json_tree::parse(value).map_err(invalid)?);
        }

        let envelope = schema::protobuf::unwrap(value).map_err(invalid)?;
        let kind = self.built_in(&envelope.api_version, &envelope.kind)?;
        let kind = kind.ok_or_else(|| unserved(&envelope.api_version, &envelope.kind))?;
        let message = versions::upgrade_message(&envelope.api_version, envelope.raw).map_err(invalid)?;
        let mut tree = schema::protobuf::decode(&kind.schema.name, &message).map_err(invalid)?;
        tree["apiVersion"] = envelope.api_version.as_str().into();
        let unknown = schema::protobuf::unknown_fields(&kind.schema.name, &message);
        let mut decoded = self.complete(kind, tree)?;
        decoded.unknown.extend(unknown);
        Ok(decoded)
    }

    /// Like [`Self::decode`], for an object with `apiVersion` and `kind`.
    ///
    /// # Errors
    /// The object is malformed, or of a kind or version that is not served.
    pub fn adopt(&mut self, mut tree: Tree) -> Result<DecodedObject, TransferError> {
        if !tree.is_object() || !tree["metadata"].is_object() {
            return Err(invalid("it has no metadata"));
        }

        versions::upgrade_definition(&mut tree);
        let api_version = str_at(&tree, "apiVersion");
        let name = str_at(&tree, "kind");

        if let Some(kind) = self.built_in(api_version, name)? {
            return self.complete(kind, tree);
        }

        let kind = self
            .custom(api_version, name)
            .ok_or_else(|| unserved(api_version, name))?;

        Ok(DecodedObject {
            tree,
            unknown: Vec::new(),
            kind,
        })
    }

    /// Encodes an object for the store.
    ///
    /// # Errors
    /// The object has no name or no uid, or is too deep.
    pub fn object(&self, decoded: &DecodedObject) -> Result<StoredObject, TransferError> {
        let key = decoded.key();

        if key.name.is_empty() || str_at(&decoded.tree, "metadata.uid").is_empty() {
            return Err(invalid("it has no name or no uid"));
        }

        if decoded.kind.resource.namespaced && key.namespace.is_empty() {
            return Err(invalid("it has no namespace"));
        }

        self.codec
            .object(&decoded.kind, key, &decoded.tree)
            .map_err(invalid)
    }

    /// An object of the store in the version in which it is stored, without its resourceVersion.
    ///
    /// # Errors
    /// The key that has encrypted it is missing.
    pub fn tree(&self, object: &StoredObject) -> Result<Tree, TransferError> {
        json_tree::parse(&self.codec.plain(object).map_err(invalid)?).map_err(invalid)
    }

    /// Encodes an object of the store as upstream does before it encrypts.
    ///
    /// # Errors
    /// The key that has encrypted it is missing.
    pub fn etcd_value(&self, object: &StoredObject) -> Result<Vec<u8>, TransferError> {
        let json = self.codec.plain(object).map_err(invalid)?;
        let resource = &*object.key.resource;

        let Some(kind) = self
            .catalog
            .stored_as(resource)
            .filter(|_| !EXTENSIONS.contains(&resource))
        else {
            // Upstream takes a write for a change if Go prints other bytes: sorted keys, its escapes, and a line break.
            let sorted = json_tree::parse(&json).map_err(invalid)?;
            return Ok(escaped_as_go(format!("{sorted}\n").as_bytes()));
        };

        // Upstream compares the bytes of a revision with those that Go prints for the template.
        let json = if resource == "controllerrevisions.apps" {
            escaped_as_go(&json).into()
        } else {
            json
        };

        let message = protobuf::message(protobuf::encoder(kind).map_err(invalid)?, &json).map_err(invalid)?;

        Ok(schema::protobuf::wrap(
            &kind.api_version,
            &kind.resource.kind,
            &message,
        ))
    }

    /// The key of an object in etcd.
    pub fn etcd_key(
        &self,
        Key {
            resource,
            namespace,
            name,
        }: &Key,
    ) -> String {
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
        let has_group = EXTENSIONS.contains(&&**resource) || self.catalog.stored_as(resource).is_none();

        let folder = match FOLDERS.iter().find(|(known, _)| *known == &**resource) {
            Some((_, folder)) => (*folder).to_owned(),
            None if has_group => format!("{group}/{plural}"),
            None => plural.to_owned(),
        };

        let separator = if namespace.is_empty() { "" } else { "/" };
        format!("{PREFIX}{folder}/{namespace}{separator}{name}")
    }

    /// The built-in kind whose schema decodes an object; `None` if no version of the kind is built in.
    fn built_in(&self, api_version: &str, name: &str) -> Result<Option<Arc<ServedKind>>, TransferError> {
        if let Some(kind) = self.catalog.of_object(api_version, name) {
            return Ok(Some(kind.clone()).filter(|kind| kind.is_stored()));
        }

        let group = api_version.split_once('/').map_or("", |(group, _)| group);

        let is_same = |kind: &&Arc<ServedKind>| {
            kind.resource.kind == name && (kind.resource.group == group || group == "extensions")
        };

        match self.catalog.kinds().iter().find(is_same) {
            Some(kind) if versions::is_readable(api_version, name) => Ok(Some(kind.clone())),
            Some(_) => Err(TransferError::OldVersion(format!("{name} of {api_version}"))),
            None => Ok(None),
        }
    }

    /// Does what upstream does when it reads an object of a built-in kind.
    fn complete(&mut self, kind: Arc<ServedKind>, mut tree: Tree) -> Result<DecodedObject, TransferError> {
        versions::upgrade_slice(&mut tree);
        tree["apiVersion"] = kind.api_version.as_str().into();
        tree["kind"] = kind.resource.kind.as_str().into();
        let unknown = schema::decode::conform(&kind.schema, &mut tree).map_err(invalid)?;
        schema::default::built_in(&kind.schema, &mut tree);
        kind.strategy.default(&mut tree);

        match &*kind.stored_as {
            "services" => versions::upgrade_service(&mut tree),
            DEFINITIONS => self.define(tree.clone()),
            _ => {}
        }

        Ok(DecodedObject { tree, unknown, kind })
    }

    fn define(&mut self, mut definition: Tree) {
        for version in list_at_mut(&mut definition, "spec.versions") {
            kinds::tree::remove(version, "schema");
        }

        let kind = str_at(&definition, "status.acceptedNames.kind").to_owned();

        self.definitions
            .insert((str_at(&definition, "spec.group").to_owned(), kind), definition);
    }

    /// A kind that stores its objects unchanged in this version. Only a webhook might be able to convert them.
    fn custom(&mut self, api_version: &str, name: &str) -> Option<Arc<ServedKind>> {
        let id = (api_version.to_owned(), name.to_owned());

        if let Some(kind) = self.custom.get(&id) {
            return Some(kind.clone());
        }

        let (group, version) = api_version.split_once('/')?;
        let no_schemas: DefinitionLoader = Arc::new(Tree::default);

        let mut definition = CustomDefinition::read(
            self.definitions.get(&(group.to_owned(), name.to_owned()))?,
            &no_schemas,
        )?;

        let place = definition.storage;
        version.clone_into(&mut definition.versions[place].name);
        definition.converted_by_webhook = false;
        definition.is_original = false;

        let kind = Arc::new(ServedKind::custom(Arc::new(CustomStrategy::new(
            Arc::new(definition),
            place,
            String::new(),
        ))));

        self.custom.insert(id, kind.clone());
        Some(kind)
    }
}

/// JSON with the escapes that Go adds. These characters occur only within strings.
fn escaped_as_go(json: &[u8]) -> Vec<u8> {
    let mut escaped = String::with_capacity(json.len());

    for character in String::from_utf8_lossy(json).chars() {
        match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                escaped += &format!("\\u{:04x}", u32::from(character))
            }
            other => escaped.push(other),
        }
    }

    escaped.into_bytes()
}

fn invalid(why: impl ToString) -> TransferError {
    TransferError::Invalid(why.to_string())
}

fn unserved(api_version: &str, kind: &str) -> TransferError {
    TransferError::Unserved(format!("{kind} of {api_version}"))
}
