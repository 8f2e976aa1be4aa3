//! Writes the CA certificates of the API server into a ConfigMap in each namespace.
//!
//! Upstream: `pkg/controller/certificates/rootcacertpublisher`.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::{
    Action, Cache, Client, ObjectKey, ObjectPath, ObjectView as _, Reconcile, WatchSource, WorkQueue, failure,
};
use json_tree::{Value, json};

use crate::views::{ConfigMap, Namespace, WithTree};
use crate::{ControllerContext, resources};

const NAME: &str = "kube-root-ca.crt";
const DATA_KEY: &str = "ca.crt";
const ANNOTATION: &str = "kubernetes.io/description";
/// Value of the annotation, which is upstream's text.
const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes clusters.";

struct RootCaPublisher {
    client: Client,
    namespaces: Cache<Namespace>,
    published: Cache<WithTree<ConfigMap>>,
    pem: String,
}

/// The next step for a namespace.
#[derive(Debug, PartialEq)]
enum RootCaAction {
    Nothing,
    Create(Value),
    Update(Value),
}

fn plan(namespace: &Namespace, published: Option<&WithTree<ConfigMap>>, pem: &str) -> RootCaAction {
    if !namespace.active() {
        return RootCaAction::Nothing;
    }

    let Some(published) = published else {
        return RootCaAction::Create(json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": NAME, "annotations": { ANNOTATION: DESCRIPTION } },
            "data": { DATA_KEY: pem },
        }));
    };

    let data = BTreeMap::from([(DATA_KEY.to_owned(), pem.to_owned())]);

    let described = published
        .metadata
        .annotations
        .get(ANNOTATION)
        .is_some_and(|text| !text.is_empty());

    if published.data == data && described {
        return RootCaAction::Nothing;
    }

    let mut tree = published.tree.clone();
    tree["data"] = json!(data);
    tree["metadata"]["annotations"][ANNOTATION] = DESCRIPTION.into();
    RootCaAction::Update(tree)
}

pub(crate) fn start(context: &mut ControllerContext<'_>, namespaces: &Cache<Namespace>, pem: String) {
    let queue = WorkQueue::new();
    let published = Cache::<WithTree<ConfigMap>>::new();
    let added = queue.clone();

    namespaces.on_change(move |change| {
        if let Some(namespace) = change.new {
            added.add(namespace.metadata().key());
        }
    });

    let touched = queue.clone();

    published.on_change(move |change| {
        touched.add(ObjectKey::new("", change.latest().metadata.namespace.clone()));
    });

    context.follow(
        &published,
        WatchSource::all(&resources::CONFIG_MAPS).fields("metadata.name=kube-root-ca.crt"),
    );

    let controller = Arc::new(RootCaPublisher {
        client: context.client("root-ca-cert-publisher"),
        namespaces: namespaces.clone(),
        published: published.clone(),
        pem,
    });

    context.work(
        controller,
        queue,
        1,
        vec![namespaces.synced(), published.synced()],
    );
}

impl Reconcile for RootCaPublisher {
    fn name(&self) -> &'static str {
        "root-ca-cert-publisher"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(namespace) = self.namespaces.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let published = self.published.get(&ObjectKey::new(key.name.clone(), NAME));
        let maps = &resources::CONFIG_MAPS;

        let answer = match plan(&namespace, published.as_deref(), &self.pem) {
            RootCaAction::Nothing => return Ok(Action::AwaitChange),
            RootCaAction::Create(tree) => {
                self.client
                    .create(maps, ObjectPath::collection_in(&key.name), &tree)
                    .await
            }
            RootCaAction::Update(tree) => {
                self.client
                    .update(maps, ObjectPath::namespaced(&key.name, NAME), &tree)
                    .await
            }
        };

        match answer {
            Err(error) if !failure::is_overtaken(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn namespace(phase: &str) -> Namespace {
        json_tree::from_value(json!({ "metadata": { "name": "a" }, "status": { "phase": phase } })).unwrap()
    }

    fn published(data: Value, annotations: Value) -> WithTree<ConfigMap> {
        let tree = json!({ "metadata": { "name": NAME, "namespace": "a", "annotations": annotations }, "data": data });
        json_tree::from_value(tree).unwrap()
    }

    #[test]
    fn the_config_map_is_created_only_in_active_namespaces() {
        assert!(matches!(
            plan(&namespace("Active"), None, "PEM"),
            RootCaAction::Create(_)
        ));

        assert_eq!(
            plan(&namespace("Terminating"), None, "PEM"),
            RootCaAction::Nothing
        );
    }

    #[test]
    fn changed_data_is_restored_but_another_description_stays() {
        let fine = published(json!({ "ca.crt": "PEM" }), json!({ ANNOTATION: "mine" }));

        assert_eq!(
            plan(&namespace("Active"), Some(&fine), "PEM"),
            RootCaAction::Nothing
        );

        let extra = published(
            json!({ "ca.crt": "PEM", "x": "y" }),
            json!({ ANNOTATION: "mine" }),
        );

        let RootCaAction::Update(tree) = plan(&namespace("Active"), Some(&extra), "PEM") else {
            panic!("no update")
        };

        assert_eq!(tree["data"], json!({ "ca.crt": "PEM" }));
        let bare = published(json!({ "ca.crt": "PEM" }), json!({}));

        let RootCaAction::Update(tree) = plan(&namespace("Active"), Some(&bare), "PEM") else {
            panic!("no update")
        };

        assert_eq!(tree["metadata"]["annotations"][ANNOTATION], DESCRIPTION);
    }
}
