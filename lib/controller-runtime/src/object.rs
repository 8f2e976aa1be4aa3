//! What the reflector and the cache need to know of an object, whatever its type.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::json;
use crate::metadata::{Labels, ObjectKey, ObjectMetadata};

/// The fields of an object that a controller keeps.
pub trait ObjectView: DeserializeOwned + Send + Sync + 'static {
    /// The object's metadata.
    fn metadata(&self) -> &ObjectMetadata;

    /// The groups in which [`Cache::group`](crate::Cache::group) finds the object, such as `owner=UID`.
    fn groups(&self) -> Vec<String> {
        Vec::new()
    }

    /// The labels that the object's selector requires, for [`Cache::selecting`](crate::Cache::selecting).
    fn required_labels(&self) -> Option<&Labels> {
        None
    }
}

/// An object that can be followed: a [`ObjectView`], or a type of `k8s-openapi` in [`TypedObject`].
pub trait ReflectedObject: Any + Send + Sync {
    /// Namespace and name.
    fn key(&self) -> ObjectKey;
    /// The object's uid.
    fn uid(&self) -> &str;
    /// The object's resource version.
    fn resource_version(&self) -> &str;
    /// Whether deletion was requested.
    fn deleting(&self) -> bool;
    /// See [`ObjectView::groups`].
    fn groups(&self) -> Vec<String>;
    /// The object's labels.
    fn labels(&self) -> Option<&Labels>;

    /// See [`ObjectView::required_labels`].
    fn required_labels(&self) -> Option<&Labels> {
        None
    }
}

impl<T: ObjectView> ReflectedObject for T {
    fn key(&self) -> ObjectKey {
        self.metadata().key()
    }

    fn uid(&self) -> &str {
        &self.metadata().uid
    }

    fn resource_version(&self) -> &str {
        &self.metadata().resource_version
    }

    fn deleting(&self) -> bool {
        self.metadata().deleting()
    }

    fn groups(&self) -> Vec<String> {
        ObjectView::groups(self)
    }

    fn labels(&self) -> Option<&Labels> {
        Some(&self.metadata().labels)
    }

    fn required_labels(&self) -> Option<&Labels> {
        ObjectView::required_labels(self)
    }
}

/// A whole object, in its type of `k8s-openapi`.
#[derive(Debug, Clone, PartialEq)]
pub struct TypedObject<K>(pub K);

impl<K> Deref for TypedObject<K> {
    type Target = K;

    fn deref(&self) -> &K {
        &self.0
    }
}

impl<'de, K: Deserialize<'de>> Deserialize<'de> for TypedObject<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        K::deserialize(deserializer).map(TypedObject)
    }
}

impl<K: k8s_openapi::Metadata<Ty = ObjectMeta> + Send + Sync + 'static> ReflectedObject for TypedObject<K> {
    fn key(&self) -> ObjectKey {
        let metadata = self.0.metadata();

        ObjectKey::new(
            metadata.namespace.clone().unwrap_or_default(),
            metadata.name.clone().unwrap_or_default(),
        )
    }

    fn uid(&self) -> &str {
        self.0.metadata().uid.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.0.metadata().resource_version.as_deref().unwrap_or_default()
    }

    fn deleting(&self) -> bool {
        self.0.metadata().deletion_timestamp.is_some()
    }

    fn labels(&self) -> Option<&Labels> {
        self.0.metadata().labels.as_ref()
    }

    fn groups(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The uids of the objects that exist and cannot be decoded.
pub(crate) type UnreadableObjects = BTreeMap<ObjectKey, String>;

/// The objects of a list.
#[derive(Clone, Default)]
pub(crate) struct ListedObjects {
    pub(crate) resource_version: String,
    pub(crate) is_lean: bool,
    pub(crate) objects: Vec<Arc<dyn ReflectedObject>>,
    pub(crate) unreadable: UnreadableObjects,
}

/// Decodes the object at the start of a text.
pub(crate) type DecodeFn = fn(&str) -> Result<Arc<dyn ReflectedObject>, serde_json::Error>;

pub(crate) fn decode<T: ReflectedObject + DeserializeOwned>(
    text: &str,
) -> Result<Arc<dyn ReflectedObject>, serde_json::Error> {
    Ok(Arc::new(json::object::<T>(text)?.0))
}

/// Gives an object its type back.
pub(crate) fn typed<T: ReflectedObject>(object: Arc<dyn ReflectedObject>) -> Arc<T> {
    let object: Arc<dyn Any + Send + Sync> = object;

    object
        .downcast()
        .expect("a cache or a watch decodes all its objects as one type")
}
