//! Makes the claims of a restore ready for their data, and builds the records of their operations.
//!
//! Claims are created and enlarged through the API, so quotas and admission apply to them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use api_objects::provisioning::FILLED_BY;
use api_objects::tree::{remove, str_at};
use command::failure::{Failure, FailureCode};
use controller_runtime::{Client, DeleteOptions, ObjectPath, PatchKind, ResourceType, failure};
use json_tree::{Value, json};
use kontiki_backup::restore::{RequestedData, RestoreReport, ServerRestoreRequest};
use kontiki_backup::selection::RestoredClaim;
use restore_plan::{DataChoice, RestorePoint};
use tokio::time::{Instant, sleep, timeout};
use values::quantity::whole;

use crate::inventory::PERSISTENT_VOLUMES;
use crate::operations::objects::{CLAIMS, ObjectLookup};
use crate::operations::plan::pods::claims_of_each;
use crate::operations::record::{DataSearch, OperationRecord, OperationRequest, RestoreParams};

const CLAIM: ResourceType = ResourceType::namespaced("", "v1", CLAIMS, "PersistentVolumeClaim");
/// How long the controller may take to enlarge a volume. It needs no node for that.
const ENLARGEMENT_WAIT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(250);
/// The time for one request.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// The claims of one restore. It remembers what it has changed, because a restore plans again after a conflict.
pub(super) struct ClaimPreparation<'a> {
    client: &'a Client,
    request: &'a ServerRestoreRequest,
    moment: RestorePoint,
    destination: Option<PathBuf>,
    /// The line about each claim that was too small, by its name.
    enlarged: BTreeMap<String, String>,
    new_claim: Option<String>,
}

impl<'a> ClaimPreparation<'a> {
    /// `destination` has the backups of the volumes; without one, the servers find them.
    pub(super) fn new(
        client: &'a Client,
        request: &'a ServerRestoreRequest,
        moment: RestorePoint,
        destination: Option<PathBuf>,
    ) -> Self {
        Self {
            client,
            request,
            moment,
            destination,
            enlarged: BTreeMap::new(),
            new_claim: None,
        }
    }

    /// The uid of the claim that was created for `--into`.
    pub(super) fn new_claim(&self) -> Option<&str> {
        self.new_claim.as_deref()
    }

    /// Returns the records for the claims of a report, and the rest of the response. `objects` has the present claims and pods.
    pub(super) async fn prepare(
        &mut self,
        objects: &dyn ObjectLookup,
        restored: &RestoreReport,
    ) -> Result<(Vec<OperationRecord>, RequestedData), Failure> {
        let request = self.request;
        let mut data = RequestedData::default();
        let mut open = Vec::new();

        for mut claim in restored.claims.iter().cloned() {
            if claim.volume.is_none() {
                // An undo leaves alone what the restore has not replaced.
                data.untouched.extend((!restored.is_undo).then_some(claim.name));
                continue;
            }

            if let Some(name) = &request.into {
                claim.name.clone_from(name);
                claim.partners.clear();
                claim.data = None;
            }

            match note(&request.namespace, &claim) {
                Some(note) => data.notes.push(note),
                None => open.push(claim),
            }
        }

        for claim in &open {
            if request.into.is_none() {
                self.fit_size(objects, claim).await;
            } else if !request.dry_run && self.new_claim.is_none() {
                self.new_claim = Some(self.create(claim).await?);
            }
        }

        data.notes.extend(self.enlarged.values().cloned());
        data.new_claim.clone_from(&self.new_claim);
        Ok((self.records(objects, &open, restored.undo_revision), data))
    }

    /// One record for each group of claims that share pods, now or at the moment.
    fn records(
        &self,
        objects: &dyn ObjectLookup,
        claims: &[RestoredClaim],
        undo_revision: Option<u64>,
    ) -> Vec<OperationRecord> {
        let namespace = self.request.namespace.as_str();
        let by_name: BTreeMap<&str, &RestoredClaim> =
            claims.iter().map(|claim| (claim.name.as_str(), claim)).collect();
        let names: Vec<String> = claims.iter().map(|claim| claim.name.clone()).collect();

        let mut pods = if claims.len() > 1 {
            claims_of_each(objects, namespace)
        } else {
            Vec::new()
        };

        pods.extend(
            claims
                .iter()
                .map(|claim| [std::slice::from_ref(&claim.name), &claim.partners].concat()),
        );

        let request = OperationRequest::Restore(RestoreParams {
            moment: self.moment,
            cluster: None,
            search: DataSearch {
                destination: self.destination.clone(),
                undo_revision,
                ..DataSearch::default()
            },
        });

        let mut records = Vec::new();

        for group in restore_plan::groups(&pods, &names) {
            let mut record = OperationRecord::new(request.clone(), namespace, group);
            record.is_dry_run = self.request.dry_run;

            for entry in &mut record.claims {
                let claim = by_name[entry.name.as_str()];
                entry.source = claim.volume.clone().unwrap_or_default();
                entry.then.clone_from(&claim.then);
            }

            records.push(record);
        }

        records
    }

    /// Gives a claim that was created again at a smaller size the size of its backup. After a refusal the restore goes on,
    /// because the files may fit anyway.
    async fn fit_size(&mut self, objects: &dyn ObjectLookup, claim: &RestoredClaim) {
        let namespace = self.request.namespace.as_str();
        let name = &claim.name;
        let size = str_at(&claim.spec, "resources.requests.storage");
        let is_smaller =
            |present: &Value| whole(str_at(present, "spec.resources.requests.storage")) < whole(size);

        let Some(present) = objects.get(CLAIMS, namespace, name).filter(is_smaller) else {
            return;
        };

        let enlarged = if self.request.dry_run {
            Ok("would be")
        } else {
            self.enlarge(&present, size).await.map(|()| "is")
        };

        let line = match enlarged {
            Ok(is) => format!("{namespace}/{name} {is} enlarged to {size}, the size that it had then"),
            Err(failure) => format!(
                "! {namespace}/{name} had {size} then, and its data may not fit: {}",
                failure.summary()
            ),
        };

        self.enlarged.insert(name.clone(), line);
    }

    async fn enlarge(&self, claim: &Value, size: &str) -> Result<(), Failure> {
        let path = ObjectPath::namespaced(&self.request.namespace, str_at(claim, "metadata.name"));
        let uid = str_at(claim, "metadata.uid");
        let patch = json!({"metadata": {"uid": uid}, "spec": {"resources": {"requests": {"storage": size}}}});
        ask(
            "cannot enlarge it",
            self.client.patch(&CLAIM, path, PatchKind::Merge, &patch),
        )
        .await?;

        let path = PERSISTENT_VOLUMES.path(ObjectPath::cluster(str_at(claim, "spec.volumeName")));
        let began = Instant::now();

        while began.elapsed() < ENLARGEMENT_WAIT {
            let volume: Value = ask("cannot read its volume", self.client.get_path(&path)).await?;

            if whole(str_at(&volume, "spec.capacity.storage")) >= whole(size) {
                return Ok(());
            }

            sleep(POLL_EVERY).await;
        }

        Err(Failure::new(FailureCode::TimedOut, "its volume has not grown")
            .why("see the events of the claim"))
    }

    /// Creates a claim that waits for the operation, and returns its uid.
    async fn create(&self, model: &RestoredClaim) -> Result<String, Failure> {
        let namespace = self.request.namespace.as_str();
        let metadata = json!({"name": model.name, "annotations": {FILLED_BY: self.request.id}});
        let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": model.spec});

        for path in [
            "spec.volumeName",
            "spec.dataSource",
            "spec.dataSourceRef",
            "spec.selector",
        ] {
            remove(&mut claim, path);
        }

        let what = format!("cannot create the claim {namespace}/{}", model.name);
        let created = ask(
            &what,
            self.client
                .create_whole(&CLAIM, ObjectPath::collection_in(namespace), &claim),
        )
        .await?;
        Ok(str_at(&created, "metadata.uid").to_owned())
    }
}

/// Deletes the claim that a failed restore has created for `--into`, given its uid.
pub async fn delete_new_claim(client: &Client, request: &ServerRestoreRequest, uid: Option<&str>) {
    let Some((name, uid)) = request.into.as_deref().zip(uid) else {
        return;
    };

    let deleting = client.delete(&CLAIM, &request.namespace, name, &DeleteOptions::of(uid));

    if let Err(failure) = ask("cannot delete the empty claim", deleting).await {
        tracing::warn!(claim = name, "{}", failure.summary());
    }
}

/// The line for a claim that needs no operation.
fn note(namespace: &str, RestoredClaim { name, data, .. }: &RestoredClaim) -> Option<String> {
    match data.as_ref()? {
        DataChoice::Unchanged { changed, .. } => Some(format!(
            "{namespace}/{name} comes back with the data that its node has kept, which is unchanged since {changed:.0}"
        )),
        DataChoice::Left { .. } => Some(format!(
            "{namespace}/{name} keeps its data: this revision undoes a restore, and nothing is to undo for it"
        )),
        _ => None,
    }
}

async fn ask<T>(what: &str, response: impl Future<Output = Result<T, kube::Error>>) -> Result<T, Failure> {
    match timeout(ANSWER_MAX, response).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(Failure::new(failure_code(&error), what).why(failure::message(&error))),
        Err(error) => Err(Failure::new(FailureCode::Unavailable, what).why(error)),
    }
}

/// The exit code for an error of the API.
pub fn failure_code(error: &kube::Error) -> FailureCode {
    match error {
        kube::Error::Api(status) => match status.code {
            400 | 413 | 422 => FailureCode::Usage,
            401 | 403 => FailureCode::Permission,
            404 => FailureCode::NotFound,
            409 | 507 => FailureCode::Conflict,
            _ => FailureCode::Unavailable,
        },
        _ => FailureCode::Unavailable,
    }
}
