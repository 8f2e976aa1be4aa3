//! Names a resource and builds its paths in the API. Does not check whether the server serves it.

use std::any::TypeId;
use std::borrow::Cow;

use k8s_openapi::NamespaceResourceScope;
use values::percent;

/// A kind of object, with the group, version and plural name under which the API serves it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceType {
    /// API group; empty for the legacy group.
    pub group: Cow<'static, str>,
    /// Version within the group.
    pub version: Cow<'static, str>,
    /// Plural name, as in paths.
    pub plural: Cow<'static, str>,
    /// Kind, as in objects.
    pub kind: Cow<'static, str>,
    /// Whether objects live in namespaces.
    pub namespaced: bool,
}

/// What a request addresses within a resource: a collection, an object, or a subresource of an object.
#[derive(Debug, Clone, Copy)]
pub struct ObjectPath<'a> {
    namespace: &'a str,
    name: &'a str,
    pub(crate) subresource: &'a str,
}

impl ResourceType {
    /// A namespaced resource known at compile time.
    pub const fn namespaced(
        group: &'static str,
        version: &'static str,
        plural: &'static str,
        kind: &'static str,
    ) -> ResourceType {
        ResourceType {
            group: Cow::Borrowed(group),
            version: Cow::Borrowed(version),
            plural: Cow::Borrowed(plural),
            kind: Cow::Borrowed(kind),
            namespaced: true,
        }
    }

    /// A cluster-scoped resource known at compile time.
    pub const fn cluster(
        group: &'static str,
        version: &'static str,
        plural: &'static str,
        kind: &'static str,
    ) -> ResourceType {
        let mut resource = ResourceType::namespaced(group, version, plural, kind);
        resource.namespaced = false;
        resource
    }

    /// The resource of a type of `k8s-openapi`.
    pub fn of<K: k8s_openapi::Resource<Scope: 'static>>() -> ResourceType {
        let mut resource = ResourceType::namespaced(K::GROUP, K::VERSION, K::URL_PATH_SEGMENT, K::KIND);
        resource.namespaced = TypeId::of::<K::Scope>() == TypeId::of::<NamespaceResourceScope>();
        resource
    }

    /// The value of `apiVersion` in objects, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_string()
        } else {
            [&self.group, "/", &self.version].concat()
        }
    }

    /// The URL path of a collection, an object or a subresource. A cluster-scoped resource ignores the namespace.
    pub fn path(&self, object_path: ObjectPath<'_>) -> String {
        let mut path = String::with_capacity(128);

        if self.group.is_empty() {
            path.extend(["/api/", &self.version]);
        } else {
            path.extend(["/apis/", &self.group, "/", &self.version]);
        }

        if self.namespaced && !object_path.namespace.is_empty() {
            path.push_str("/namespaces/");
            push_segment(&mut path, object_path.namespace);
        }

        path.push('/');
        path.push_str(&self.plural);

        if !object_path.name.is_empty() {
            path.push('/');
            push_segment(&mut path, object_path.name);
        }

        if !object_path.subresource.is_empty() {
            path.push('/');
            path.push_str(object_path.subresource);
        }

        path
    }
}

impl<'a> ObjectPath<'a> {
    /// All objects of a resource. Cluster-scoped objects are created here.
    pub const COLLECTION: Self = Self::collection_in("");

    /// The objects of one namespace. Namespaced objects are created here.
    pub const fn collection_in(namespace: &'a str) -> Self {
        Self::namespaced(namespace, "")
    }

    /// A cluster-scoped object.
    pub const fn cluster(name: &'a str) -> Self {
        Self::namespaced("", name)
    }

    /// An object in a namespace.
    pub const fn namespaced(namespace: &'a str, name: &'a str) -> Self {
        Self {
            namespace,
            name,
            subresource: "",
        }
    }

    /// The subresource `status` of this object.
    pub const fn status(self) -> Self {
        self.subresource("status")
    }

    /// A subresource of this object. An empty name stands for the object itself.
    pub const fn subresource(self, subresource: &'a str) -> Self {
        Self { subresource, ..self }
    }
}

/// Appends one escaped path segment or query value.
pub fn push_segment(path: &mut String, segment: &str) {
    const SEGMENT: &percent::AsciiSet = &percent::keeping(b"-._~:");
    percent::push(path, segment, SEGMENT);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_follow_scope_and_group() {
        let pods = ResourceType::namespaced("", "v1", "pods", "Pod");
        let roles = ResourceType::cluster("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole");

        assert_eq!(
            pods.path(ObjectPath::namespaced("a", "b").status()),
            "/api/v1/namespaces/a/pods/b/status"
        );

        assert_eq!(pods.path(ObjectPath::COLLECTION), "/api/v1/pods");
        assert_eq!(ResourceType::of::<k8s_openapi::api::core::v1::Pod>(), pods);

        assert_eq!(
            roles.path(ObjectPath::namespaced("ignored", "system:a b")),
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:a%20b"
        );

        assert_eq!(
            ResourceType::of::<k8s_openapi::api::rbac::v1::ClusterRole>(),
            roles
        );
    }
}
