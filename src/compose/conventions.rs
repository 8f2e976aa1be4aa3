//! Creates what manifests and charts expect from other distributions: the Service `kube-dns`, the role of a server's node,
//! and the class names of k3s. It never changes or deletes what exists.

use std::net::IpAddr;
use std::time::Duration;

use controller_runtime::failure::{is_already_exists, is_not_found};
use controller_runtime::{
    Cache, Client, ObjectPath, PatchKind, ResourceType, TypedWatcher, WatchSource, WatcherEvent,
};
use json_tree::{Value, json};
use k8s::k8s_openapi::Metadata;
use k8s::k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s::k8s_openapi::api::networking::v1::Ingress;
use k8s::k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use netproxy::views::{self, CacheGroup, SERVICES, UntypedObject};
use serde::de::DeserializeOwned;

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
const DNS_PROXY: &str = "kontiki-dns";
/// The setting of the cluster that adds the classes of k3s.
const K3S_CLASSES: &str = "k3s-classes";

const ENDPOINTS: ResourceType = ResourceType::namespaced("", "v1", "endpoints", "Endpoints");

const STORAGE_CLASSES: ResourceType =
    ResourceType::cluster("storage.k8s.io", "v1", "storageclasses", "StorageClass");

const INGRESS_CLASSES: ResourceType =
    ResourceType::cluster("networking.k8s.io", "v1", "ingressclasses", "IngressClass");

/// The time in which a manifest or a user can define a class before Kontiki does.
const DEFINITION_GRACE: Duration = Duration::from_secs(2);
const RETRY_MIN: Duration = Duration::from_secs(1);
/// A policy of the cluster may refuse a write for good.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// A built-in class under the name that k3s has for it.
struct K3sClass {
    resource: ResourceType,
    object: Value,
    users: ClassUsers,
}

/// The kind of objects that name a class.
#[derive(Clone, Copy)]
enum ClassUsers {
    Claims,
    Ingresses,
}

/// When the classes of k3s are created: the value of the setting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClassCreation {
    Never,
    /// When an object needs one. Until then, the charts of Traefik and local-path can define theirs.
    OnDemand,
    Always,
}

/// Runs on the leader, for as long as it is polled.
pub(super) async fn lead(client: Client, dns: IpAddr, has_ingress: bool) {
    let mut classes = vec![K3sClass {
        resource: STORAGE_CLASSES,
        object: renamed(controllers::local_storage_class(), "local-path"),
        users: ClassUsers::Claims,
    }];

    classes.extend(has_ingress.then(|| K3sClass {
        resource: INGRESS_CLASSES,
        object: renamed(ingress::ingress_class(), "traefik"),
        users: ClassUsers::Ingresses,
    }));

    tokio::join!(
        create_dns_service(&client, dns),
        follow_setting(&client, &classes)
    );
}

/// Labels the node of this server once after the start, and again if it is registered anew. An administrator may therefore
/// change the value, which is empty with kubeadm and `true` with k3s.
pub(super) async fn label_node(client: Client, name: String) {
    let resource = ResourceType::of::<Node>();
    let source = WatchSource::all(&resource).fields(&format!("metadata.name={name}"));
    let mut nodes = TypedWatcher::<Node>::new(client.clone(), source);
    let mut labelled = None;

    loop {
        let node = match nodes.next().await {
            WatcherEvent::Listed(mut nodes) => nodes.pop(),
            WatcherEvent::Applied(node) => Some(node),
            WatcherEvent::Deleted(_) => None,
        };

        let Some(metadata) = node.map(|node| node.metadata).filter(|node| node.uid != labelled) else {
            continue;
        };

        if !metadata.labels.unwrap_or_default().contains_key(CONTROL_PLANE) {
            let patch = json!({"metadata": {"labels": {CONTROL_PLANE: "true"}}});
            let mut pause = RETRY_MIN;

            while let Err(error) = client
                .patch(&resource, ObjectPath::cluster(&name), PatchKind::Merge, &patch)
                .await
                && !is_not_found(&error)
            {
                tracing::warn!(error = %controller_runtime::failure::message(&error), "failed to label the node of this server, retrying");
                wait(&mut pause).await;
            }
        }

        labelled = metadata.uid;
    }
}

/// The Service gives the address of the cluster DNS a name, and reserves it. Each node answers at this address itself,
/// so the label for another proxy keeps kube-proxy or Cilium away from the queries.
async fn create_dns_service(client: &Client, address: IpAddr) {
    let labels = json!({
        "k8s-app": "kube-dns", "app.kubernetes.io/managed-by": "kontiki",
        PROXY_NAME: DNS_PROXY,
    });

    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": "kube-system", "name": "kube-dns", "labels": labels},
        "spec": {"clusterIP": address.to_string(), "ports": dns_ports()},
    });

    let service = create(client, &SERVICES, &service).await.unwrap_or(service);

    if let Some(endpoints) = dns_endpoints(&service) {
        create(client, &ENDPOINTS, &endpoints).await;
    }
}

/// Makes the address of the Service its only endpoint, unless another DNS server is behind it. The proxy of a mesh selects the
/// endpoint itself, and refuses queries over TCP if there is none. These are Endpoints, because `linkerd check` reads that
/// resource, and because they and their mirrored EndpointSlice give way to the pods if the Service gets a selector.
fn dns_endpoints(service: &Value) -> Option<Value> {
    let spec = &service["spec"];
    let labels = &service["metadata"]["labels"];

    if labels[PROXY_NAME] != DNS_PROXY || !spec["selector"].is_null() {
        return None;
    }

    let address: IpAddr = spec["clusterIP"].as_str()?.parse().ok()?;

    Some(json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {"namespace": "kube-system", "name": "kube-dns", "labels": labels},
        "subsets": [{"addresses": [{"ip": address.to_string()}], "ports": dns_ports()}],
    }))
}

fn dns_ports() -> Value {
    json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53, "protocol": "TCP"}])
}

fn renamed(mut class: Value, name: &str) -> Value {
    class["metadata"] = json!({"name": name, "labels": {"app.kubernetes.io/managed-by": "kontiki"}});
    class
}

/// Creates the classes as the setting says.
async fn follow_setting(client: &Client, classes: &[K3sClass]) {
    let mut caches = CacheGroup::new(client.clone());
    let settings = caches.follow::<UntypedObject>(views::settings(apiserver::SETTINGS_NAME), |_| true);
    let mut creation = ClassCreation::Never;

    // Until the settings are read, the default is not known to apply.
    caches.listed().await;

    loop {
        let mut keeping = Vec::new();

        for class in classes {
            keeping.push(async move {
                match creation {
                    ClassCreation::Never => std::future::pending().await,
                    ClassCreation::OnDemand => create_on_demand(client, class).await,
                    ClassCreation::Always => keep_class(client, &class.resource, &class.object).await,
                }
            });
        }

        creation = tokio::select! {
            changed = changed_setting(&mut caches, &settings, creation) => changed,
            _ = futures::future::join_all(keeping) => creation,
        };
    }
}

/// Waits for another value than `present`. The caches cannot be shared between threads, so they are borrowed exclusively.
async fn changed_setting(
    caches: &mut CacheGroup,
    settings: &Cache<UntypedObject>,
    present: ClassCreation,
) -> ClassCreation {
    loop {
        let found = settings.all().pop().unwrap_or_default();

        let creation = match found.data.get(K3S_CLASSES).map(|value| value.trim()) {
            Some("true") => ClassCreation::Always,
            Some("false") => ClassCreation::Never,
            _ => ClassCreation::OnDemand,
        };

        if creation != present {
            return creation;
        }

        caches.changed().await;
    }
}

/// Creates a class whenever it is missing and an object needs it.
async fn create_on_demand(client: &Client, class: &K3sClass) {
    let name = views::text(&class.object["metadata"]["name"]);
    let mut caches = CacheGroup::new(client.clone());
    let source = WatchSource::metadata(&class.resource).fields(&format!("metadata.name={name}"));
    let existing = caches.follow::<UntypedObject>(source, |change| change.new.is_none());
    caches.listed().await;

    loop {
        while existing.count() > 0 {
            caches.changed().await;
        }

        match class.users {
            ClassUsers::Claims => until_needed(client, name, class_of_unbound_claim).await,
            ClassUsers::Ingresses => until_needed(client, name, class_of_ingress).await,
        }

        tokio::time::sleep(DEFINITION_GRACE).await;
        create(client, &class.resource, &class.object).await;

        // The cache learns of the class in this time.
        tokio::time::sleep(RETRY_MIN).await;
    }
}

/// Waits until an object needs a class. It keeps no objects in memory, because most clusters wait for ever.
async fn until_needed<K>(client: &Client, name: &str, needed_by: fn(&K) -> Option<&str>)
where
    K: Metadata<Ty = ObjectMeta> + DeserializeOwned + Send + Sync + 'static,
{
    let mut users = TypedWatcher::<K>::new(client.clone(), WatchSource::all(&ResourceType::of::<K>()));

    loop {
        let objects = match users.next().await {
            WatcherEvent::Listed(objects) => objects,
            WatcherEvent::Applied(object) => vec![object],
            WatcherEvent::Deleted(_) => continue,
        };

        if objects.iter().any(|object| needed_by(object) == Some(name)) {
            return;
        }
    }
}

fn class_of_unbound_claim(claim: &PersistentVolumeClaim) -> Option<&str> {
    let spec = claim.spec.as_ref()?;

    if spec.volume_name.as_ref().is_some_and(|name| !name.is_empty()) {
        return None;
    }

    annotation(&claim.metadata, "volume.beta.kubernetes.io/storage-class")
        .or(spec.storage_class_name.as_deref())
}

fn class_of_ingress(ingress: &Ingress) -> Option<&str> {
    let named = ingress.spec.as_ref()?.ingress_class_name.as_deref();
    named.or(annotation(&ingress.metadata, "kubernetes.io/ingress.class"))
}

fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Creates a class whenever it is missing, so that it takes the place of an imported one that the user deletes.
async fn keep_class(client: &Client, resource: &ResourceType, class: &Value) {
    let name = views::text(&class["metadata"]["name"]);
    let mut caches = CacheGroup::new(client.clone());
    let source = WatchSource::metadata(resource).fields(&format!("metadata.name={name}"));
    caches.follow::<UntypedObject>(source, |change| change.new.is_none());
    caches.listed().await;

    loop {
        let implementation =
            |class: &Value| [class["provisioner"].clone(), class["spec"]["controller"].clone()];

        if create(client, resource, class)
            .await
            .is_some_and(|found| implementation(&found) != implementation(class))
        {
            tracing::warn!(
                kind = &*resource.kind,
                name,
                fix = "delete it, and Kontiki creates its own",
                "the setting k3s-classes is on, but a class of this name belongs to another program"
            );
        }

        caches.changed().await;

        // Another program may delete the class again and again.
        tokio::time::sleep(RETRY_MIN).await;
    }
}

/// Creates an object. If it exists already, it is returned.
async fn create(client: &Client, resource: &ResourceType, object: &Value) -> Option<Value> {
    let [namespace, name] = ["namespace", "name"].map(|field| views::text(&object["metadata"][field]));
    let mut pause = RETRY_MIN;

    loop {
        let created = match client.get(resource, namespace, name).await {
            Ok(found) => return Some(found),
            Err(error) if is_not_found(&error) => {
                client
                    .create(resource, ObjectPath::collection_in(namespace), object)
                    .await
            }
            Err(error) => Err(error),
        };

        match created {
            Ok(_) => return None,
            Err(error) if is_already_exists(&error) => {}
            Err(error) => {
                tracing::warn!(kind = &*resource.kind, name, %error, "failed to create an object, retrying");
            }
        }

        wait(&mut pause).await;
    }
}

async fn wait(pause: &mut Duration) {
    tokio::time::sleep(*pause).await;
    *pause = (*pause * 2).min(RETRY_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_built_in_dns_is_its_own_endpoint() {
        let service =
            |proxy: &str, spec: Value| json!({"metadata": {"labels": {PROXY_NAME: proxy}}, "spec": spec});

        let built_in = service(DNS_PROXY, json!({"clusterIP": "10.96.0.10"}));
        let endpoints = dns_endpoints(&built_in).expect("endpoints");
        assert_eq!(
            endpoints["subsets"][0]["addresses"],
            json!([{"ip": "10.96.0.10"}])
        );

        for other in [
            service("other", json!({"clusterIP": "10.96.0.10"})),
            service(DNS_PROXY, json!({"clusterIP": "None"})),
            service(
                DNS_PROXY,
                json!({"clusterIP": "10.96.0.10", "selector": {"k8s-app": "kube-dns"}}),
            ),
        ] {
            assert_eq!(dns_endpoints(&other), None, "{other}");
        }
    }
}
