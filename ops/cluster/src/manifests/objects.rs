//! Applies and deletes the objects of manifests.
//!
//! Whether an object may be deleted depends on the annotations that it has in the cluster. The deletion therefore carries
//! the uid and the resourceVersion that were read, and fails if the object was replaced or another file has applied it
//! since.

use std::collections::BTreeMap;

use controller_runtime::client::Preconditions;
use controller_runtime::failure::{is_not_found, message};
use controller_runtime::{Client, DeleteOptions, ObjectMetadata, ObjectPath, PatchKind, ResourceType};
use json_tree::{Value, json};
use netproxy::views::{items, text};

use super::plan::{self, CREATED, FILE, ObjectId};

/// All files have one field manager, so that an object can move to another file.
const MANAGER: &str = "kontiki-manifests";

/// The reason why an object cannot be applied or deleted. The caller names the object.
#[derive(Debug, thiserror::Error)]
pub(super) enum ObjectError {
    #[error("{} {api_version}; is its definition missing?", plan::NO_SUCH_KIND)]
    UnknownKind { api_version: String },
    #[error("its apiVersion is invalid")]
    InvalidApiVersion,
    #[error("it is being deleted")]
    Terminating,
    #[error("{}", message(.0))]
    Api(kube::Error),
}

/// Serves one attempt, and asks once for the resources of each API version.
pub(super) struct ManifestApplier {
    client: Client,
    file: String,
    discovered: BTreeMap<String, Value>,
}

impl ManifestApplier {
    pub(super) fn new(client: &Client, file: &str) -> Self {
        Self {
            client: client.clone(),
            file: file.to_owned(),
            discovered: BTreeMap::new(),
        }
    }

    pub(super) async fn resource(&mut self, object: &Value) -> Result<ResourceType, ObjectError> {
        let api_version = text(&object["apiVersion"]);
        let found = self.find(api_version, text(&object["kind"])).await?;

        found.ok_or_else(|| ObjectError::UnknownKind {
            api_version: api_version.to_owned(),
        })
    }

    /// Only an object that did not exist gets the mark that allows its deletion.
    pub(super) async fn apply(
        &self,
        resource: &ResourceType,
        id: &ObjectId,
        object: &Value,
    ) -> Result<(), ObjectError> {
        let present = self.present(resource, id).await?;
        let mut object = object.clone();

        if present.as_ref().is_some_and(ObjectMetadata::deleting) {
            return Err(ObjectError::Terminating);
        }

        if present.is_none_or(|present| present.annotations.contains_key(CREATED)) {
            object["metadata"]["annotations"][CREATED] = json!("true");
        }

        object["metadata"]["annotations"][FILE] = json!(self.file);

        let applied = self
            .client
            .apply(
                resource,
                ObjectPath::namespaced(&id.namespace, &id.name),
                MANAGER,
                &object,
            )
            .await;

        applied.map(drop).map_err(ObjectError::Api)
    }

    /// Names this file in a Job or Pod that is not applied again, if it exists.
    pub(super) async fn mark(&self, resource: &ResourceType, id: &ObjectId) -> Result<(), ObjectError> {
        let is_unmarked = |present: &ObjectMetadata| present.annotations.get(FILE) != Some(&self.file);

        let Some(present) = self.present(resource, id).await?.filter(is_unmarked) else {
            return Ok(());
        };

        let patch = json!({"metadata": {"uid": present.uid, "annotations": {FILE: self.file}}});

        let patched = self
            .client
            .patch(
                resource,
                ObjectPath::namespaced(&id.namespace, &id.name),
                PatchKind::Merge,
                &patch,
            )
            .await;

        patched.map(drop).map_err(ObjectError::Api)
    }

    /// Deletes an object that was removed from its file. Returns `true` if the object is protected and stays.
    ///
    /// `is_listed` returns whether any file still has the object. Its argument is `true` for a namespaced kind.
    pub(super) async fn prune(
        &mut self,
        id: &ObjectId,
        is_listed: impl FnOnce(bool) -> bool,
    ) -> Result<bool, ObjectError> {
        let Some(resource) = self
            .find_any(id)
            .await?
            .filter(|resource| !is_listed(resource.namespaced))
        else {
            return Ok(false);
        };

        let Some(present) = self.present(&resource, id).await? else {
            return Ok(false);
        };

        if !plan::may_delete(&self.file, id, &present) {
            let why = plan::reason_to_keep(id);
            tracing::warn!(object = %id, why, "keeping an object that its manifest no longer has");
            return Ok(true);
        }

        let preconditions = Preconditions {
            uid: Some(present.uid),
            resource_version: Some(present.resource_version),
        };

        let options = DeleteOptions {
            preconditions: Some(preconditions),
            propagation_policy: Some("Background"),
            ..DeleteOptions::default()
        };

        match self
            .client
            .delete(&resource, &id.namespace, &id.name, &options)
            .await
        {
            Ok(()) => tracing::info!(object = %id, "deleted an object that its manifest no longer has"),
            Err(error) if is_not_found(&error) => {}
            Err(error) => return Err(ObjectError::Api(error)),
        }

        Ok(false)
    }

    pub(super) async fn is_gone(&mut self, id: &ObjectId) -> bool {
        match self.find_any(id).await {
            Ok(Some(resource)) => matches!(self.present(&resource, id).await, Ok(None)),
            Ok(None) => true,
            Err(_) => false,
        }
    }

    async fn present(
        &self,
        resource: &ResourceType,
        id: &ObjectId,
    ) -> Result<Option<ObjectMetadata>, ObjectError> {
        match self.client.get_metadata(resource, &id.namespace, &id.name).await {
            Ok(found) => Ok(Some(found.metadata)),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(ObjectError::Api(error)),
        }
    }

    /// The resource in any version: the one that the file had may no longer be served.
    async fn find_any(&mut self, id: &ObjectId) -> Result<Option<ResourceType>, ObjectError> {
        if id.group.is_empty() {
            return self.find("v1", &id.kind).await;
        }

        let group = self.discover(format!("/apis/{}", id.group)).await?.clone();

        for version in items(&group["versions"]) {
            if let Some(resource) = self.find(text(&version["groupVersion"]), &id.kind).await? {
                return Ok(Some(resource));
            }
        }

        Ok(None)
    }

    async fn find(&mut self, api_version: &str, kind: &str) -> Result<Option<ResourceType>, ObjectError> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let root = if group.is_empty() { "api" } else { "apis" };
        let listed = self.discover(format!("/{root}/{api_version}")).await?;
        let mut resources = items(&listed["resources"]).iter();
        let found = resources.find(|found| found["kind"] == kind && !text(&found["name"]).contains('/'));

        Ok(found.map(|found| ResourceType {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            plural: text(&found["name"]).to_owned().into(),
            kind: kind.to_owned().into(),
            namespaced: found["namespaced"] == true,
        }))
    }

    /// A page of the discovery, which is null if it does not exist.
    async fn discover(&mut self, path: String) -> Result<&Value, ObjectError> {
        // The path comes from a file or from a record, and the client expects a valid one.
        if !path
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/.-".contains(&byte))
        {
            return Err(ObjectError::InvalidApiVersion);
        }

        if !self.discovered.contains_key(&path) {
            let page = match self.client.get_path(&path).await {
                Err(error) if is_not_found(&error) => Value::Null,
                page => page.map_err(ObjectError::Api)?,
            };

            self.discovered.insert(path.clone(), page);
        }

        Ok(&self.discovered[&path])
    }
}
