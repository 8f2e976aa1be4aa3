//! Shows the static pods in the API: for each of them, the agent creates an object with the same name.
//!
//! The object has no effect on the pod. If a user deletes it, it is created again.
//!
//! Upstream: `pkg/kubelet/pod`.

use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::{DeleteOptions, ResourceType, failure};
use controller_runtime::ObjectPath;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::context::AgentContext;
use crate::model::spec;
use crate::request;

/// Pause before actions are tried again that have failed or whose effect the watch has not delivered.
const RETRY: Duration = Duration::from_secs(2);

/// A static pod that runs on the node.
#[derive(Debug, Clone, PartialEq)]
pub struct StaticPod {
    pub pod: Arc<Pod>,
    /// Its file no longer exists, or has changed.
    pub ends: bool,
}

/// An object that shows a static pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorPod {
    namespace: String,
    name: String,
    uid: String,
    /// Uid of the static pod.
    of: String,
    is_deleting: bool,
}

impl MirrorPod {
    pub fn of(pod: &Pod) -> Self {
        MirrorPod {
            namespace: spec::namespace(pod).to_owned(),
            name: spec::name(pod).to_owned(),
            uid: spec::uid(pod).to_owned(),
            of: spec::annotation(pod, spec::MIRROR).unwrap_or_default().to_owned(),
            is_deleting: spec::is_deleting(pod),
        }
    }

    fn has_name_of(&self, pod: &Pod) -> bool {
        self.name == spec::name(pod) && self.namespace == spec::namespace(pod)
    }
}

/// The static pods, and the objects that show them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MirrorView {
    /// Whether the objects in the API are known.
    pub is_known: bool,
    pub pods: Vec<StaticPod>,
    pub mirrors: Vec<MirrorPod>,
}

/// The current view. Clones share it.
#[derive(Clone, Default)]
pub struct SharedMirrorView(Arc<watch::Sender<MirrorView>>);

impl SharedMirrorView {
    pub fn set(&self, view: MirrorView) {
        self.0.send_if_modified(|known| {
            let changed = *known != view;
            *known = view;
            changed
        });
    }
}

#[derive(Debug, Clone, PartialEq)]
enum MirrorAction {
    Create(Arc<Pod>),
    Delete(MirrorPod),
}

/// Returns the changes that make the API show exactly the static pods of the node.
fn plan(view: &MirrorView) -> Vec<MirrorAction> {
    if !view.is_known {
        return Vec::new();
    }

    // The successor of a pod that is ending waits for it.
    let is_first = |shown: &&StaticPod| {
        let same = |other: &StaticPod| {
            spec::name(&other.pod) == spec::name(&shown.pod)
                && spec::namespace(&other.pod) == spec::namespace(&shown.pod)
        };

        shown.ends || !view.pods.iter().any(|other| other.ends && same(other))
    };

    let first: Vec<&StaticPod> = view.pods.iter().filter(is_first).collect();

    let is_right = |mirror: &MirrorPod| {
        let pod = first.iter().find(|shown| mirror.has_name_of(&shown.pod));
        !mirror.is_deleting && pod.is_some_and(|shown| spec::uid(&shown.pod) == mirror.of)
    };

    let wrong = view
        .mirrors
        .iter()
        .filter(|mirror| !is_right(mirror))
        .cloned()
        .map(MirrorAction::Delete);

    let is_missing = |shown: &&&StaticPod| {
        !shown.ends && !view.mirrors.iter().any(|mirror| mirror.has_name_of(&shown.pod))
    };

    let missing = first
        .iter()
        .filter(is_missing)
        .map(|shown| MirrorAction::Create(Arc::clone(&shown.pod)));

    wrong.chain(missing).collect()
}

/// Keeps the objects in the API up to date until `shutdown`.
pub async fn run(context: Arc<AgentContext>, views: SharedMirrorView, shutdown: CancellationToken) {
    let mut changes = views.0.subscribe();

    loop {
        let actions = plan(&changes.borrow_and_update());
        let is_done = actions.is_empty();

        for action in actions {
            if let Err(error) = request::within(request::LONG, execute(&context, &action)).await {
                tracing::debug!(%error, ?action, "failed to show a static pod in the API, retrying");
            }
        }

        tokio::select! {
            () = shutdown.cancelled() => return,
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if !is_done => {}
        }
    }
}

async fn execute(context: &AgentContext, action: &MirrorAction) -> Result<(), kube::Error> {
    let client = context.objects.client();
    let pods = ResourceType::of::<Pod>();

    match action {
        MirrorAction::Create(pod) => {
            let node: Node = client
                .get(&ResourceType::of::<Node>(), "", &context.options.node_name)
                .await?;

            let object = object(pod, &node).map_err(kube::Error::SerdeError)?;

            match client
                .create(&pods, ObjectPath::collection_in(spec::namespace(pod)), &object)
                .await
            {
                // The watch delivers it.
                Err(error) if failure::is_already_exists(&error) => Ok(()),
                result => result.map(drop),
            }
        }
        MirrorAction::Delete(mirror) => {
            let options = DeleteOptions {
                grace_period_seconds: Some(0),
                ..DeleteOptions::of(&mirror.uid)
            };

            match client
                .delete(&pods, &mirror.namespace, &mirror.name, &options)
                .await
            {
                Err(error) if failure::is_not_found(&error) || failure::is_conflict(&error) => Ok(()),
                result => result.map(drop),
            }
        }
    }
}

/// The object that shows a pod. The API server accepts it only from the node that owns it.
fn object(pod: &Pod, node: &Node) -> Result<Value, serde_json::Error> {
    let mut object = json_tree::to_value(pod)?;
    object["metadata"]["annotations"][spec::MIRROR] = json!(spec::uid(pod));

    object["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "v1",
        "kind": "Node",
        "name": node.metadata.name,
        "uid": node.metadata.uid,
        "controller": true,
    }]);

    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("uid");
    }

    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pods and objects are written as `name:uid`, `!` marks a pod that is ending or an object that is being deleted.
    fn check(pods: &str, mirrors: &str, expected: &str) {
        let parse = |word: &str| {
            let (name, uid) = word.trim_end_matches('!').split_once(':').expect("a pair");
            let annotations = json!({ spec::MIRROR: uid });
            let metadata = json!({"name": name, "namespace": "x", "uid": uid, "annotations": annotations});
            let pod: Pod = json_tree::from_value(json!({ "metadata": metadata })).expect("a pod");
            (pod, word.ends_with('!'))
        };

        let shown = pods.split_whitespace().map(parse).map(|(pod, ends)| StaticPod {
            pod: Arc::new(pod),
            ends,
        });

        let mirror = |(pod, is_deleting)| MirrorPod {
            is_deleting,
            ..MirrorPod::of(&pod)
        };

        let mirrors = mirrors.split_whitespace().map(parse).map(mirror).collect();

        let actions = plan(&MirrorView {
            is_known: true,
            pods: shown.collect(),
            mirrors,
        });

        let found: Vec<String> = actions
            .iter()
            .map(|action| match action {
                MirrorAction::Create(pod) => format!("+{}", spec::uid(pod)),
                MirrorAction::Delete(mirror) => format!("-{}", mirror.of),
            })
            .collect();

        assert_eq!(
            found.join(" "),
            expected,
            "{pods} | {mirrors:?}",
            mirrors = actions
        );
    }

    #[test]
    fn the_api_shows_what_runs() {
        check("a:1 b:2", "", "+1 +2");
        check("a:1", "a:1", "");
        check("a:1", "a:1!", "-1");
        check("", "a:1", "-1");

        // The object of a pod remains until the pod has ended.
        check("a:1!", "a:1", "");
        check("a:1! a:2", "a:1", "");
        check("a:2", "a:1", "-1");
        check("a:1! a:2", "", "");
        assert_eq!(plan(&MirrorView::default()), []);
    }
}
