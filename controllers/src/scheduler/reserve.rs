//! Writes the devices that were chosen for a pod into its ResourceClaims, and reserves the claims for it.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources`.

use std::time::Duration;

use api_objects::tree::{list_at, str_at, strings_at};
use controller_runtime::{DeleteOptions, ObjectKey, ObjectPath, PatchKind, failure};
use json_tree::{Value, json};

use super::Scheduler;
use super::devices::claims::{ClaimReservation, ReservedClaim};
use super::view::Pod;
use crate::claims::{EXTENDED, FINALIZER, generated_name, owned_by};
use crate::resources::{PODS, RESOURCE_CLAIMS};

/// Number of times that a claim is written. Each pod that is being bound may write a shared claim first.
const WRITES_MAX: usize = super::BINDINGS_MAX + 1;

/// Which allocations end together with the last reservation of their claim.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeallocationScope {
    Any,
    /// Only those of a scheduler, which have its finalizer.
    Scheduled,
}

impl Scheduler {
    /// Returns when the snapshot has the claims and their devices are ready. `written` gets the claims that must be given up
    /// if the pod is not bound.
    pub(super) async fn reserve(
        &self,
        pod: &Pod,
        all: &[ClaimReservation],
        written: &mut Vec<Value>,
        patience: Duration,
    ) -> Result<(), String> {
        for reservation in all {
            let claim = match &reservation.claim {
                ReservedClaim::Existing(claim) => claim.tree.clone(),
                ReservedClaim::Extended { requests, mappings } => self
                    .create_extended(pod, requests, mappings)
                    .await
                    .map_err(|error| failure::message(&error))?,
            };

            written.push(claim);

            self.write_claim(
                pod,
                written.last_mut().expect("pushed above"),
                &reservation.allocation,
            )
            .await?;
        }

        let mut changes = self.claims_changed.subscribe();

        let ready = async {
            for claim in written.iter() {
                while !self.is_ready(pod, claim)? {
                    // The sender lives as long as `self`.
                    let _ = changes.changed().await;
                }
            }

            Ok(())
        };

        tokio::time::timeout(patience, ready)
            .await
            .unwrap_or_else(|_| Err("device binding timeout".to_owned()))
    }

    async fn write_claim(&self, pod: &Pod, claim: &mut Value, allocation: &Value) -> Result<(), String> {
        let key = key_of(claim);
        let uid = claim["metadata"]["uid"].clone();

        for _ in 0..WRITES_MAX {
            let is_changed = claim["metadata"]["uid"] != uid
                || !claim["metadata"]["deletionTimestamp"].is_null()
                || claim["status"]["allocation"].is_null() == allocation.is_null();

            if is_changed {
                return Err(format!(
                    "claim {key} was deleted, allocated or deallocated in the meantime"
                ));
            }

            let read = match self.write_once(pod, claim, allocation).await {
                Ok(()) => return Ok(()),
                Err(error) if failure::is_conflict(&error) => {
                    self.client.get(&RESOURCE_CLAIMS, &key.namespace, &key.name).await
                }
                Err(error) => Err(error),
            };

            *claim = read
                .map_err(|error| format!("add reservation to claim {key}: {}", failure::message(&error)))?;
        }

        Err(format!(
            "add reservation to claim {key}: other clients keep changing it"
        ))
    }

    async fn write_once(&self, pod: &Pod, claim: &mut Value, allocation: &Value) -> Result<(), kube::Error> {
        let key = key_of(claim);
        let finalizers = strings_at(claim, "metadata.finalizers");

        if !allocation.is_null() && !finalizers.contains(&FINALIZER) {
            claim["metadata"]["finalizers"] = [&finalizers[..], &[FINALIZER]].concat().into();

            let written = self.client.update(&RESOURCE_CLAIMS, key.path(), claim).await?;

            claim["metadata"]["resourceVersion"] = written.metadata.resource_version.into();
        }

        if !allocation.is_null() {
            claim["status"]["allocation"] = allocation.clone();

            claim["status"]["allocation"]["allocationTimestamp"] =
                values::time::format(controller_runtime::clock::now()).into();
        }

        let mut users = other_users(claim, pod);
        users.push(json!({ "resource": "pods", "name": pod.metadata.name, "uid": pod.metadata.uid }));
        claim["status"]["reservedFor"] = users.into();

        let written = self
            .client
            .update(&RESOURCE_CLAIMS, key.path().status(), claim)
            .await?;

        claim["metadata"]["resourceVersion"] = written.metadata.resource_version.into();
        Ok(())
    }

    async fn create_extended(
        &self,
        pod: &Pod,
        requests: &[Value],
        mappings: &[Value],
    ) -> Result<Value, kube::Error> {
        let namespace = pod.metadata.namespace.as_str();
        let name = pod.metadata.name.as_str();

        let claim = json!({
            "apiVersion": RESOURCE_CLAIMS.api_version(),
            "kind": "ResourceClaim",
            "metadata": {
                "generateName": generated_name(name, "extended-resources"),
                "annotations": { EXTENDED: "true" },
                "ownerReferences": owned_by(&pod.metadata),
            },
            "spec": { "devices": { "requests": requests } },
        });

        let claim = self
            .client
            .create_whole(&RESOURCE_CLAIMS, ObjectPath::collection_in(namespace), &claim)
            .await?;

        let status = json!({ "resourceClaimName": claim["metadata"]["name"], "requestMappings": mappings });
        let patch = json!({ "metadata": { "uid": pod.metadata.uid }, "status": { "extendedResourceClaimStatus": status } });

        self.client
            .patch(
                &PODS,
                ObjectPath::namespaced(namespace, name).status(),
                PatchKind::Merge,
                &patch,
            )
            .await?;

        Ok(claim)
    }

    /// Whether the snapshot has a written claim, and the drivers have set the binding conditions of its devices.
    fn is_ready(&self, pod: &Pod, written: &Value) -> Result<bool, String> {
        let state = self.lock();
        let key = key_of(written);
        state.check_preparing(pod)?;

        if state.claims_position
            < controller_runtime::metadata::position(str_at(written, "metadata.resourceVersion"))
        {
            return Ok(false);
        }

        let claim = state
            .snapshot
            .devices
            .claim(&key)
            .filter(|claim| !claim.tree["status"]["allocation"].is_null());

        let claim = &claim
            .ok_or_else(|| format!("claim {key} was deleted or deallocated in the meantime"))?
            .tree;

        let mut is_ready = true;

        for result in list_at(claim, "status.allocation.devices.results") {
            let mut statuses = list_at(claim, "status.devices").iter();

            let status = statuses.find(|status| {
                ["driver", "pool", "device"]
                    .iter()
                    .all(|field| status[field] == result[field])
            });

            let conditions = status.map_or(&[][..], |status| list_at(status, "conditions"));

            let met = |kind: &Value| {
                conditions
                    .iter()
                    .find(|condition| condition["type"] == *kind && condition["status"] == "True")
            };

            if let Some(failed) = list_at(result, "bindingFailureConditions").iter().find_map(met) {
                let reason = str_at(failed, "reason");
                let message = str_at(failed, "message");

                return Err(format!(
                    "device binding failed: claim={}, reason={reason}, message={message:?}",
                    key.name
                ));
            }

            is_ready &= list_at(result, "bindingConditions")
                .iter()
                .all(|kind| met(kind).is_some());
        }

        Ok(is_ready)
    }

    /// Ends the reservation of a claim for a pod, and frees its devices unless other pods use them.
    pub(super) async fn give_up(&self, pod: &Pod, claim: &Value, deallocate: DeallocationScope) {
        let key = key_of(claim);
        let uid = &claim["metadata"]["uid"];

        let write = async {
            // A binding without an answer may have succeeded.
            let live: Value = self.client.get(&PODS, &key.namespace, &pod.metadata.name).await?;

            if !str_at(&live, "spec.nodeName").is_empty() {
                return Ok(());
            }

            let mut claim: Value = self
                .client
                .get(&RESOURCE_CLAIMS, &key.namespace, &key.name)
                .await?;

            if claim["metadata"]["uid"] != *uid {
                return Ok(());
            }

            let frees = deallocate == DeallocationScope::Any
                || strings_at(&claim, "metadata.finalizers").contains(&FINALIZER);

            match other_users(&claim, pod) {
                users if users.is_empty() && frees => claim["status"] = json!({}),
                users => claim["status"]["reservedFor"] = users.into(),
            }

            let written = self
                .client
                .update(&RESOURCE_CLAIMS, key.path().status(), &claim)
                .await?
                .metadata;

            if written.annotations.contains_key(EXTENDED) {
                self.client
                    .delete(
                        &RESOURCE_CLAIMS,
                        &key.namespace,
                        &key.name,
                        &DeleteOptions::of(&written.uid),
                    )
                    .await?;
            }

            Ok::<(), kube::Error>(())
        };

        if let Err(error) = write.await
            && !failure::is_not_found(&error)
        {
            tracing::warn!(claim = %key, error = failure::message(&error), "failed to release the devices of a claim");
        }
    }
}

fn key_of(claim: &Value) -> ObjectKey {
    ObjectKey::new(
        str_at(claim, "metadata.namespace"),
        str_at(claim, "metadata.name"),
    )
}

fn other_users(claim: &Value, pod: &Pod) -> Vec<Value> {
    list_at(claim, "status.reservedFor")
        .iter()
        .filter(|user| user["uid"] != pod.metadata.uid)
        .cloned()
        .collect()
}
