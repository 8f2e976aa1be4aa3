//! Executes StorageVersionMigrations, one after the other. Each object gets an empty patch, which the server stores if the
//! object has another version than new ones.
//!
//! Upstream: `pkg/controller/storageversionmigrator`.

mod plan;

use std::sync::Arc;

use api_objects::tree::str_at;
use controller_runtime::client::PartialObject;
use controller_runtime::{
    Action, Cache, Client, ObjectKey, ObjectPath, ObjectView as _, PatchKind, Reconcile, ResourceType,
    WorkQueue, clock, failure,
};
use futures::StreamExt as _;
use jiff::SignedDuration;
use json_tree::{Value, json};
use kinds::storage::migration::{is, resource_of};

use crate::catalog::ResourceCatalog;
use crate::gated::GatedResources;
use crate::views::{MetadataOnly, WithTree};
use crate::{ControllerContext, resources};

/// Number of patches at the same time.
const PATCHES_MAX: usize = 8;
/// How long a migration waits for its resource, whose definition may be created with it.
const UNKNOWN_MAX: SignedDuration = SignedDuration::from_mins(1);

pub(crate) fn start(context: &mut ControllerContext<'_>, gated: &GatedResources) {
    let queue = WorkQueue::new();
    let migrations = Cache::<WithTree<MetadataOnly>>::new();
    let touched = queue.clone();

    migrations.on_change(move |change| {
        if let Some(new) = change.new.filter(|new| !plan::has_ended(&new.tree)) {
            touched.add(new.metadata().key());
        }
    });

    gated.follow(context, &migrations, &resources::MIGRATIONS);
    let client = context.client("storage-version-migrator-controller");

    context.work(
        Arc::new(StorageVersionMigrator { client, migrations }),
        queue,
        1,
        Vec::new(),
    );
}

struct StorageVersionMigrator {
    client: Client,
    migrations: Cache<WithTree<MetadataOnly>>,
}

impl Reconcile for StorageVersionMigrator {
    fn name(&self) -> &'static str {
        "storage-version-migrator"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(known) = self
            .migrations
            .get(key)
            .filter(|known| !plan::has_ended(&known.tree))
        else {
            return Ok(Action::AwaitChange);
        };

        let mut migration = known.tree.clone();
        let name = resource_of(&migration);
        let catalog = ResourceCatalog::read(&self.client).await?;
        let group = str_at(&known.tree, "spec.resource.group");
        let plural = &known.tree["spec"]["resource"]["resource"];

        let served = catalog
            .served
            .iter()
            .find(|one| one.resource.group == group && *plural == *one.resource.plural);

        let created = known.metadata().creation_timestamp;

        if served.is_none() && created.is_some_and(|created| clock::now() < created + UNKNOWN_MAX) {
            return Ok(Action::Retry);
        }

        if !is(&migration, "Running") {
            self.change_definition(&name, &|one| plan::begin_definition(one, &key.name, clock::now()))
                .await?;

            plan::begin(&mut migration, clock::now());
            migration = self.write(key, &migration).await?;
        }

        let failure = match served {
            None => Some("resource does not exist in discovery".to_owned()),
            Some(served) if ["update", "patch", "list"].iter().all(|verb| served.can(verb)) => {
                self.migrate(&served.resource, &mut migration).await?
            }
            Some(served) => Some(format!(
                "resource \"{group}/{}, Resource={}\" does not support discovery operations: [update patch list]",
                served.resource.version, served.resource.plural
            )),
        };

        self.change_definition(&name, &|one| {
            plan::end_definition(one, failure.is_some(), clock::now())
        })
        .await?;

        plan::end(&mut migration, failure.as_deref(), clock::now());
        self.write(key, &migration).await.map(|_| Action::AwaitChange)
    }
}

impl StorageVersionMigrator {
    async fn write(&self, key: &ObjectKey, migration: &Value) -> Result<Value, kube::Error> {
        self.client
            .update_whole(
                &resources::MIGRATIONS,
                ObjectPath::cluster(&key.name).status(),
                migration,
            )
            .await
    }

    /// Rewrites all objects. Returns the reason for a permanent failure, or an error if a retry may succeed.
    async fn migrate(
        &self,
        resource: &ResourceType,
        migration: &mut Value,
    ) -> Result<Option<String>, kube::Error> {
        let list = self.client.list_metadata(resource, "").await?;

        if str_at(migration, "status.resourceVersion").is_empty() {
            migration["status"]["resourceVersion"] = list.metadata.resource_version.into();
        }

        let patch = |object: PartialObject| {
            let metadata = object.metadata;
            let path = metadata.path();
            self.client.patch(resource, path, PatchKind::Merge, &json!({}))
        };

        let mut answers = futures::stream::iter(list.items)
            .map(patch)
            .buffer_unordered(PATCHES_MAX);

        while let Some(answer) = answers.next().await {
            match answer {
                Err(error) if failure::is_not_found(&error) => {}
                Err(error) if failure::is_refusal(&error) => {
                    return Ok(Some(format!(
                        "migration encountered unhandled error: {}",
                        failure::message(&error)
                    )));
                }
                answer => drop(answer?),
            }
        }

        Ok(None)
    }

    /// Changes the status of a CustomResourceDefinition, if there is one with this name.
    async fn change_definition(
        &self,
        name: &str,
        change: &(dyn Fn(&mut Value) + Sync),
    ) -> Result<(), kube::Error> {
        let mut definition: Value = match self.client.get(&resources::DEFINITIONS, "", name).await {
            Err(error) if failure::is_not_found(&error) => return Ok(()),
            definition => definition?,
        };

        change(&mut definition);
        let version = &definition["metadata"]["resourceVersion"];
        let patch = json!({"metadata": {"resourceVersion": version}, "status": definition["status"]});

        self.client
            .patch(
                &resources::DEFINITIONS,
                ObjectPath::cluster(name).status(),
                PatchKind::Merge,
                &patch,
            )
            .await
            .map(drop)
    }
}
