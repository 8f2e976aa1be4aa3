//! Follows the objects that certificates depend on. A key of the queue is that of a Secret.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use controller_runtime::{
    Cache, ObjectKey, ObjectMetadata, ObjectView, ResourceType, WatchSource, WorkQueue,
};
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{self, CacheGroup, UntypedObject, items, text};
use serde::Deserialize;

pub const INGRESSES: ResourceType =
    ResourceType::namespaced("networking.k8s.io", "v1", "ingresses", "Ingress");

pub const SECRETS: ResourceType = ResourceType::namespaced("", "v1", "secrets", "Secret");
/// The annotation with which an Ingress asks for certificates.
pub const ANNOTATION: &str = "kontiki.local/acme";
const CERT_MANAGER: [&str; 2] = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"];
/// Time for the ingress controller to compile a change, and for the other Ingresses of a chart to appear.
const SETTLE: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize)]
#[serde(from = "UntypedObject")]
pub struct Ingress {
    pub metadata: ObjectMetadata,
    /// The value of [`ANNOTATION`], unless it is `false`.
    pub request: Option<String>,
    pub uses_cert_manager: bool,
    /// The hosts by the name of their Secret. The name is empty where `spec.tls` lacks it.
    pub secrets: BTreeMap<String, BTreeSet<String>>,
}

/// The hosts that the ingress controller has given to an Ingress.
#[derive(Debug, Deserialize)]
#[serde(from = "UntypedObject")]
pub struct HeldHosts {
    pub metadata: ObjectMetadata,
    pub ingress: ObjectKey,
    pub hosts: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeAuthority {
    /// The URL of its directory.
    pub directory: String,
    /// The certificates in PEM that its server is verified with, instead of those of the host.
    pub roots: Option<String>,
}

pub struct AcmeInputs {
    /// Grouped by the keys of their Secrets.
    pub ingresses: Cache<Ingress>,
    /// Grouped by each host, and by the key of the Ingress.
    pub held: Cache<HeldHosts>,
    settings: Cache<UntypedObject>,
    roots: Cache<UntypedObject>,
}

impl AcmeInputs {
    /// Returns once an Ingress has the annotation. Other clusters do not pay for the further caches.
    pub async fn follow(caches: &mut CacheGroup, queue: &WorkQueue) -> Self {
        let due = queue.clone();

        let ingresses = caches.follow::<Ingress>(WatchSource::all(&INGRESSES), move |change| {
            let versions = change.old.into_iter().chain(change.new);

            versions
                .filter(|ingress| ingress.request.is_some())
                .for_each(|ingress| ingress.enqueue(&due));

            change.latest().request.is_some()
        });

        caches.changed().await;
        let due = queue.clone();
        let known = ingresses.clone();

        let held = caches.follow::<HeldHosts>(
            WatchSource::all(&SECRETS).namespace(INGRESS_NAMESPACE),
            move |change| {
                known
                    .get(&change.latest().ingress)
                    .iter()
                    .for_each(|ingress| ingress.enqueue(&due));

                false
            },
        );

        let due = queue.clone();

        caches.follow::<UntypedObject>(
            WatchSource::metadata(&SECRETS).fields("type=kubernetes.io/tls"),
            move |change| {
                due.add_after(change.latest().metadata.key(), SETTLE);
                false
            },
        );

        let [settings, roots] = ["kontiki-settings", "acme-authority"].map(|name| {
            let due = queue.clone();
            let known = ingresses.clone();

            caches.follow::<UntypedObject>(views::settings(name), move |_| {
                known.all().iter().for_each(|ingress| ingress.enqueue(&due));
                false
            })
        });

        caches.listed().await;

        Self {
            ingresses,
            held,
            settings,
            roots,
        }
    }

    /// Whether the cluster is a copy of another one, whose hosts and rate limits the orders would use.
    pub fn is_copy(&self) -> bool {
        self.settings
            .all()
            .iter()
            .any(|own| own.data.get("copy-of").is_some_and(|of| !of.trim().is_empty()))
    }

    pub fn authority(&self) -> Option<AcmeAuthority> {
        let value = |cache: &Cache<UntypedObject>, key: &str| {
            Some(
                cache
                    .all()
                    .first()?
                    .data
                    .get(key)
                    .map_or("", |value| value.trim())
                    .to_owned(),
            )
        };

        let directory = value(&self.settings, "acme").filter(|url| !url.is_empty())?;

        Some(AcmeAuthority {
            directory,
            roots: value(&self.roots, "ca.crt"),
        })
    }
}

impl Ingress {
    fn secret_keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.secrets
            .keys()
            .map(|name| ObjectKey::new(&self.metadata.namespace, name))
    }

    fn enqueue(&self, queue: &WorkQueue) {
        self.secret_keys().for_each(|key| queue.add_after(key, SETTLE));
    }
}

impl From<UntypedObject> for Ingress {
    fn from(
        UntypedObject {
            mut metadata, spec, ..
        }: UntypedObject,
    ) -> Self {
        let mut annotations = std::mem::take(&mut metadata.annotations);

        let request = annotations
            .remove(ANNOTATION)
            .filter(|value| value != "false" && !metadata.deleting());

        let uses_cert_manager = CERT_MANAGER.iter().any(|name| annotations.contains_key(*name));
        let mut secrets = BTreeMap::<String, BTreeSet<String>>::new();

        for tls in items(&spec["tls"])
            .iter()
            .filter(|_| request.is_some() || uses_cert_manager)
        {
            let hosts = items(&tls["hosts"]).iter().map(|host| text(host).to_owned());

            // The name becomes a part of a path, and an imported Ingress can have any.
            let name = tls["secretName"].as_str().filter(|name| {
                name.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
            });

            secrets
                .entry(name.unwrap_or_default().to_owned())
                .or_default()
                .extend(hosts);
        }

        if request.is_some() && secrets.is_empty() {
            secrets.insert(String::new(), BTreeSet::new());
        }

        Self {
            metadata,
            request,
            uses_cert_manager,
            secrets,
        }
    }
}

impl ObjectView for Ingress {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        self.secret_keys().map(|key| key.to_string()).collect()
    }
}

impl From<UntypedObject> for HeldHosts {
    fn from(secret: UntypedObject) -> Self {
        let (ingress, hosts) = ingress::held_hosts(&secret).unwrap_or_default();

        Self {
            metadata: secret.metadata,
            ingress,
            hosts,
        }
    }
}

impl ObjectView for HeldHosts {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        self.hosts
            .iter()
            .cloned()
            .chain([self.ingress.to_string()])
            .collect()
    }
}
