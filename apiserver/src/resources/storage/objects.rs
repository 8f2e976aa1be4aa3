//! Objects of one pinned view of the store, as trees. Implements the lookups
//! that the rules of the access crate need.

use crate::resources::catalog::{Catalog, ServedKind};
use crate::resources::storage::codec::StorageCodec;
use access::tokens::legacy::SecretObjects;
use access::tokens::{BoundObject, BoundObjects, request::BindableObjects};
use mvcc::View;
use schema::Tree;

const SIMULATED: &str =
    "is on a simulated node, which runs no containers; use `kontiki local` for a cluster that does";

/// A view of the store.
pub(crate) struct StoredObjectView<'a> {
    /// Decodes stored bytes.
    pub(crate) codec: &'a StorageCodec,
    /// Finds the kinds that are asked for.
    pub(crate) catalog: &'a Catalog,
    pub(crate) view: &'a View,
}

impl StoredObjectView<'_> {
    /// An object of the core group with its resourceVersion.
    pub(crate) fn core(&self, plural: &str, namespace: &str, name: &str) -> Option<Tree> {
        self.get("", plural, namespace, name)
    }

    /// An object of any group with its resourceVersion.
    pub(crate) fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Tree> {
        self.of_kind(self.catalog.find(group, "v1", plural)?, namespace, name)
    }

    /// An object of any version with its resourceVersion.
    pub(crate) fn of_kind(&self, kind: &ServedKind, namespace: &str, name: &str) -> Option<Tree> {
        let entry = self.view.find(&kind.stored_as, namespace, name)?;
        self.codec.tree(kind, entry, entry.revision).ok()
    }

    /// The objects of a resource in a namespace, sorted by name.
    pub(crate) fn in_namespace(&self, group: &str, plural: &str, namespace: &str) -> Vec<Tree> {
        let Some(kind) = self.catalog.find(group, "v1", plural) else {
            return Vec::new();
        };

        let entries = self.view.list(&kind.stored_as, Some(namespace), None);

        entries
            .filter_map(|entry| self.codec.tree(kind, entry, entry.revision).ok())
            .collect()
    }

    /// The objects of the core group in a namespace whose stored JSON is `wanted`, sorted by name. The others are not decoded.
    pub(crate) fn core_where(
        &self,
        plural: &str,
        namespace: &str,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<Tree> {
        let Some(kind) = self.catalog.find("", "v1", plural) else {
            return Vec::new();
        };

        let entries = self.view.list(&kind.stored_as, Some(namespace), None);

        let entries = entries.filter(|entry| {
            self.codec
                .plain(&entry.object)
                .ok()
                .is_none_or(|json| wanted(&json))
        });

        entries
            .filter_map(|entry| self.codec.tree(kind, entry, entry.revision).ok())
            .collect()
    }

    /// The objects of a resource with an indexed attribute value.
    pub(crate) fn by_attribute(&self, group: &str, plural: &str, name: &str, value: &str) -> Vec<Tree> {
        let Some(kind) = self.catalog.find(group, "v1", plural) else {
            return Vec::new();
        };

        let entries = self.view.by_attribute(&kind.stored_as, name, value);

        entries
            .filter_map(|entry| self.codec.tree(kind, entry, entry.revision).ok())
            .collect()
    }

    /// Every object of a resource. Only for kinds of which a cluster has few objects.
    pub(crate) fn all(&self, group: &str, plural: &str) -> Vec<Tree> {
        let Some(kind) = self.catalog.find(group, "v1", plural) else {
            return Vec::new();
        };

        let entries = self.view.list(&kind.stored_as, None, None);

        entries
            .filter_map(|entry| self.codec.tree(kind, entry, entry.revision).ok())
            .collect()
    }

    /// Why no connection leads to a pod, if it is on a simulated node.
    pub(crate) fn simulation(&self, namespace: &str, pod: &str) -> Option<String> {
        let node = self
            .view
            .find("pods", namespace, pod)?
            .object
            .attribute("spec.nodeName")?;

        self.view
            .find("nodes", "", node)?
            .object
            .label(api_objects::simulated::LABEL)?;

        Some(format!("the pod {pod} {SIMULATED}"))
    }

    /// The CSI driver of a volume of a pod: of the volume itself, or of the volume that its claim is bound to.
    pub(crate) fn driver(&self, pod: &Tree, volume: &Tree) -> Option<String> {
        let text = |tree: &Tree| tree.as_str().map(str::to_owned);

        if let Some(driver) = text(&volume["csi"]["driver"]) {
            return Some(driver);
        }

        let namespace = text(&pod["metadata"]["namespace"])?;
        let pod_name = text(&pod["metadata"]["name"])?;

        let own = || {
            let name = volume["ephemeral"]
                .is_object()
                .then(|| text(&volume["name"]))
                .flatten();

            name.map(|name| format!("{pod_name}-{name}"))
        };

        let claim = text(&volume["persistentVolumeClaim"]["claimName"]).or_else(own)?;
        let claim = self.core("persistentvolumeclaims", &namespace, &claim)?;
        let volume = self.core("persistentvolumes", "", claim["spec"]["volumeName"].as_str()?)?;
        text(&volume["spec"]["csi"]["driver"])
    }

    fn stored(&self, plural: &str, namespace: &str, name: &str) -> Option<BoundObject> {
        let kind = self.catalog.find("", "v1", plural)?;
        let entry = self.view.find(&kind.stored_as, namespace, name)?;
        let deleted = self.codec.deleted_version(entry).ok()?;

        Some(BoundObject {
            uid: entry.object.uid.as_ref().to_owned(),
            deleted,
        })
    }
}

impl BoundObjects for StoredObjectView<'_> {
    fn service_account(&self, namespace: &str, name: &str) -> Option<BoundObject> {
        self.stored("serviceaccounts", namespace, name)
    }

    fn pod(&self, namespace: &str, name: &str) -> Option<BoundObject> {
        self.stored("pods", namespace, name)
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<BoundObject> {
        self.stored("secrets", namespace, name)
    }

    fn node(&self, name: &str) -> Option<BoundObject> {
        self.stored("nodes", "", name)
    }
}

impl SecretObjects for StoredObjectView<'_> {
    fn whole_secret(&self, namespace: &str, name: &str) -> Option<Tree> {
        self.core("secrets", namespace, name)
    }

    fn whole_account(&self, namespace: &str, name: &str) -> Option<Tree> {
        self.core("serviceaccounts", namespace, name)
    }
}

impl BindableObjects for StoredObjectView<'_> {
    fn pod(&self, namespace: &str, name: &str) -> Option<Tree> {
        self.core("pods", namespace, name)
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<Tree> {
        self.core("secrets", namespace, name)
    }

    fn node(&self, name: &str) -> Option<Tree> {
        self.core("nodes", "", name)
    }
}
