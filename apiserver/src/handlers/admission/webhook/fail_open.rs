//! Writes that are accepted although a webhook does not answer.

use super::hook::AdmissionWebhook;
use crate::handlers::admission::self_repair::{self, is_component};
use crate::remote::EgressScope;
use crate::resources::storage::objects::StoredObjectView;
use crate::state::reviewers::ReviewedWrite;
use access::users;
use kinds::tree;
use schema::Tree;

/// The entry of a user's `extra` with the uid of the pod that its token is bound to.
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";

/// Whether a write is accepted although the webhook does not answer, whatever its failure policy: the state of nodes, pods
/// and endpoints, without which no webhook can be reached again, and the pods of the webhook with their workload and what
/// they need to start.
pub(super) fn is_accepted_without(
    hook: &AdmissionWebhook,
    write: &ReviewedWrite<'_>,
    object: &Tree,
    old: Option<&Tree>,
) -> bool {
    let target = &write.target;

    if target.cluster.server_options.is_standalone() {
        return false;
    }

    if self_repair::reports_state(write) || founds_copy(write, object) {
        return true;
    }

    let Some((namespace, name)) = hook.client.service() else {
        return false;
    };

    if target.namespace != namespace && !target.namespace.is_empty() {
        return false;
    }

    let view = target.cluster.store.view();
    let objects = target.cluster.objects(&view);
    let service = objects.core("services", namespace, name);

    let selector = service
        .map(|service| owned_pairs(&service, "spec.selector"))
        .unwrap_or_default();

    if selector.is_empty() {
        return false;
    }

    let runs_it = |object: &Tree| {
        ["metadata.labels", "spec.template.metadata.labels"]
            .iter()
            .any(|place| {
                let labels = tree::entries_at(object, place);

                selector
                    .iter()
                    .all(|(key, value)| labels.contains(&(key.as_str(), value.as_str())))
            })
    };

    if target.namespace == namespace && (runs_it(object) || old.is_some_and(runs_it)) {
        return true;
    }

    let object = if object.is_null() {
        old.unwrap_or(object)
    } else {
        object
    };

    WebhookPods {
        objects,
        namespace,
        selector,
    }
    .need(write, object)
}

/// Whether a write gives a copy of a cluster its credentials or its nodes. A copy has the webhooks of its original before it
/// has a node for their pods.
fn founds_copy(write: &ReviewedWrite<'_>, object: &Tree) -> bool {
    let target = &write.target;

    let is_record =
        || target.namespace == "kube-system" && tree::str_at(object, "metadata.name").starts_with("kontiki-");

    target.cluster.reach != EgressScope::Anywhere
        && match target.kind.resource.plural.as_str() {
            _ if write.user.name == users::APISERVER => true,
            // The approval of a node's certificate needs a review.
            "certificatesigningrequests" | "subjectaccessreviews" => true,
            // No pod starts in a namespace that lacks the new CA.
            "configmaps" if tree::str_at(object, "metadata.name") == "kube-root-ca.crt" => {
                is_component(write)
            }
            "configmaps" => is_record(),
            _ => false,
        }
}

/// The pods that the Service of a webhook selects.
struct WebhookPods<'a> {
    objects: StoredObjectView<'a>,
    namespace: &'a str,
    selector: Vec<(String, String)>,
}

impl WebhookPods<'_> {
    /// Whether one of the pods cannot start without this write.
    fn need(&self, write: &ReviewedWrite<'_>, object: &Tree) -> bool {
        let resource = &write.target.kind.resource;
        let name = tree::str_at(object, "metadata.name");
        let is_component = is_component(write);

        match (
            resource.group.as_str(),
            resource.plural.as_str(),
            write.target.sub,
        ) {
            ("", "serviceaccounts", "token") => {
                let bound = &object["spec"]["boundObjectRef"];

                bound["kind"] == "Pod"
                    && self.any(|pod| {
                        pod["metadata"]["name"] == bound["name"]
                            && pod["spec"]["serviceAccountName"] == write.name
                    })
            }
            ("", "serviceaccounts", "") => is_component && name == "default",
            ("", "configmaps", "") if is_component => name == "kube-root-ca.crt",
            // Many webhooks elect a leader and store their certificate before they listen.
            ("", "secrets" | "configmaps", "") | ("coordination.k8s.io", "leases", "") => {
                let uid = write.user.extra.get(POD_UID).and_then(|uids| uids.first());
                uid.is_some_and(|uid| self.any(|pod| pod["metadata"]["uid"] == uid.as_str()))
            }
            ("", "persistentvolumeclaims", _) => is_component && self.use_claim(name),
            ("", "persistentvolumes", _) => is_component && self.use_volume(object),
            ("storage.k8s.io", "volumeattachments", _) if is_component => {
                let name = tree::str_at(object, "spec.source.persistentVolumeName");

                self.objects
                    .core("persistentvolumes", "", name)
                    .is_some_and(|volume| self.use_volume(&volume))
            }
            ("resource.k8s.io", "resourceclaims", _) if is_component => self.any(|pod| {
                let owners = tree::list_at(object, "metadata.ownerReferences");

                owners.iter().any(|owner| owner["uid"] == pod["metadata"]["uid"])
                    || tree::list_at(pod, "spec.resourceClaims")
                        .iter()
                        .any(|own| own["resourceClaimName"] == name)
            }),
            _ => false,
        }
    }

    fn use_volume(&self, volume: &Tree) -> bool {
        tree::str_at(volume, "spec.claimRef.namespace") == self.namespace
            && self.use_claim(tree::str_at(volume, "spec.claimRef.name"))
    }

    fn use_claim(&self, claim: &str) -> bool {
        self.any(|pod| {
            tree::list_at(pod, "spec.volumes").iter().any(|volume| {
                let own = || {
                    format!(
                        "{}-{}",
                        tree::str_at(pod, "metadata.name"),
                        tree::str_at(volume, "name")
                    )
                };

                volume["persistentVolumeClaim"]["claimName"] == claim
                    || (volume["ephemeral"].is_object() && own() == claim)
            })
        })
    }

    /// Compares the labels of all pods in the namespace. That happens only after a call has failed.
    fn any(&self, holds: impl Fn(&Tree) -> bool) -> bool {
        let selected = self
            .objects
            .view
            .list("pods", Some(self.namespace), None)
            .filter(|entry| {
                self.selector
                    .iter()
                    .all(|(key, value)| entry.object.label(key).is_some_and(|own| **own == **value))
            });

        let mut pods =
            selected.filter_map(|entry| self.objects.core("pods", self.namespace, &entry.object.key.name));

        pods.any(|pod| holds(&pod))
    }
}

fn owned_pairs(object: &Tree, place: &str) -> Vec<(String, String)> {
    let pairs = tree::entries_at(object, place).into_iter();

    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}
