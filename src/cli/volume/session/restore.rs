//! The data of `kontiki restore --volumes`, after the server has restored the objects and chosen the source for each claim.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api_objects::provisioning::FILLED_BY;
use api_objects::tree::{remove, str_at};
use command::failure::{Failure, FailureCode};
use controller_runtime::client::ResponseFuture;
use controller_runtime::{DeleteOptions, PatchKind, ResourceType};
use json_tree::{Value, json};
use kontiki_backup::request::RestoreReport;
use kontiki_backup::selection::RestoredClaim;
use kontiki_volumes::operations::objects::{CLAIMS, ObjectLookup as _, VOLUMES};
use kontiki_volumes::operations::record::OperationRecord;
use restore_plan::DataChoice;
use values::quantity::whole;

use super::{OperationResults, PATIENCE, POLL_EVERY, VolumeSession, ask};

const CLAIM: ResourceType = ResourceType::namespaced("", "v1", CLAIMS, "PersistentVolumeClaim");
/// How long the controller may take to enlarge a volume. It needs no node for that.
const ENLARGEMENT_WAIT: Duration = Duration::from_secs(30);

impl VolumeSession<'_> {
    /// Gives claims the data that their volumes had, or the backup of one claim to a new claim.
    pub(in crate::cli) async fn restore(
        &self,
        request: OperationRecord,
        RestoreReport { claims, is_undo, .. }: &RestoreReport,
        into: Option<&str>,
    ) -> Result<OperationResults, Failure> {
        let namespace = request.namespace.as_str();

        let claims: Vec<_> = claims
            .iter()
            .cloned()
            .map(|claim| match into.filter(|_| claim.volume.is_some()) {
                Some(name) => RestoredClaim {
                    name: name.to_owned(),
                    partners: Vec::new(),
                    data: None,
                    ..claim
                },
                None => claim,
            })
            .collect();

        let (built_in, foreign): (Vec<_>, Vec<_>) = claims.iter().partition(|claim| claim.volume.is_some());

        let mut notes: Vec<_> = built_in
            .iter()
            .filter_map(|claim| note(namespace, claim))
            .collect();

        let records = self.records(&request, &built_in).await?;
        let mut new = None;

        match into.zip(built_in.first()) {
            Some(_) if request.is_dry_run => {}
            Some((name, model)) => new = Some((name, self.create_claim(namespace, name, model).await?)),
            None => notes.extend(self.enlarge_all(&request, &built_in).await?),
        }

        let mut ended = self.follow(&self.create(records).await?).await?;
        ended.notes = notes;

        // An undo leaves alone what the restore has not replaced.
        let unrestored = foreign.iter().filter(|_| !is_undo);

        ended
            .foreign
            .extend(unrestored.map(|claim| format!("{namespace}/{}", claim.name)));

        if let Some((name, uid)) = new.filter(|_| ended.result().is_err()) {
            let deleting = || {
                self.client
                    .delete(&CLAIM, namespace, name, &DeleteOptions::of(&uid))
            };

            if let Err(failure) = ask("cannot delete the empty claim", PATIENCE[0], &deleting).await {
                tracing::warn!(claim = name, "{}", failure.summary());
            }
        }

        Ok(ended)
    }

    /// The operations for the claims whose data is replaced, or not chosen yet.
    async fn records(
        &self,
        request: &OperationRecord,
        claims: &[&RestoredClaim],
    ) -> Result<Vec<OperationRecord>, Failure> {
        let open = claims.iter().filter(|claim| needs_operation(claim));
        let by_name: BTreeMap<_, _> = open.map(|claim| (claim.name.clone(), claim)).collect();
        let group = |claim: &&&RestoredClaim| [std::slice::from_ref(&claim.name), &claim.partners].concat();
        let names = by_name.keys().cloned().collect();
        let earlier: Vec<_> = by_name.values().map(group).collect();

        let mut records = self
            .grouped(request, [(request.namespace.clone(), names)].into(), &earlier)
            .await?;

        for claim in records.iter_mut().flat_map(|record| &mut record.claims) {
            let RestoredClaim { volume, then, .. } = by_name[&claim.name];
            claim.source = volume.clone().unwrap_or_default();
            claim.then = then.clone();
        }

        Ok(records)
    }

    /// Gives the claims that were created again at a smaller size the size of their backups, and returns a line for each. It
    /// asks as a user would, so quotas apply. After a refusal the restore goes on, because the files may fit anyway.
    async fn enlarge_all(
        &self,
        request: &OperationRecord,
        claims: &[&RestoredClaim],
    ) -> Result<Vec<String>, Failure> {
        let namespace = request.namespace.as_str();
        let objects = self.read(&[CLAIMS], namespace).await?;
        let mut lines = Vec::new();

        for RestoredClaim { name, spec, .. } in claims.iter().filter(|claim| needs_operation(claim)) {
            let size = str_at(spec, "resources.requests.storage");

            let is_smaller =
                |present: &Value| whole(str_at(present, "spec.resources.requests.storage")) < whole(size);

            let Some(present) = objects.get(CLAIMS, namespace, name).filter(is_smaller) else {
                continue;
            };

            let enlarged = if request.is_dry_run {
                Ok("would be")
            } else {
                self.enlarge(&present, size).await.map(|()| "is")
            };

            lines.push(match enlarged {
                Ok(is) => format!("{namespace}/{name} {is} enlarged to {size}, the size that it had then"),
                Err(failure) => format!(
                    "! {namespace}/{name} had {size} then, and its data may not fit: {}",
                    failure.summary()
                ),
            });
        }

        Ok(lines)
    }

    async fn enlarge(&self, claim: &Value, size: &str) -> Result<(), Failure> {
        let [namespace, name, uid] =
            ["namespace", "name", "uid"].map(|field| str_at(&claim["metadata"], field));

        let patch = json!({"metadata": {"uid": uid}, "spec": {"resources": {"requests": {"storage": size}}}});

        let patching = || {
            self.client
                .patch(&CLAIM, (namespace, name, ""), PatchKind::Merge, &patch)
        };

        ask("cannot enlarge it", PATIENCE[0], &patching).await?;

        let path = format!(
            "/api/v1/{VOLUMES}/{}",
            values::percent::component(str_at(claim, "spec.volumeName"))
        );

        let reading = || -> ResponseFuture<'_, Value> { Box::pin(self.client.get_path(&path)) };
        let began = Instant::now();

        while began.elapsed() < ENLARGEMENT_WAIT {
            let volume = ask("cannot read its volume", PATIENCE[0], &reading).await?;

            if whole(str_at(&volume, "spec.capacity.storage")) >= whole(size) {
                return Ok(());
            }

            tokio::time::sleep(POLL_EVERY).await;
        }

        Err(Failure::new(FailureCode::TimedOut, "its volume has not grown")
            .why("see the events of the claim"))
    }

    /// Creates a claim that waits for the operation, and returns its uid.
    async fn create_claim(
        &self,
        namespace: &str,
        name: &str,
        model: &RestoredClaim,
    ) -> Result<String, Failure> {
        let metadata = json!({"name": name, "annotations": {FILLED_BY: self.id}});
        let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": model.spec});

        for path in [
            "spec.volumeName",
            "spec.dataSource",
            "spec.dataSourceRef",
            "spec.selector",
        ] {
            remove(&mut claim, path);
        }

        let creating = || self.client.create_whole(&CLAIM, (namespace, "", ""), &claim);

        let created = ask(
            &format!("cannot create the claim {namespace}/{name}"),
            Duration::ZERO,
            &creating,
        )
        .await?;

        Ok(str_at(&created, "metadata.uid").to_owned())
    }
}

fn needs_operation(claim: &RestoredClaim) -> bool {
    !matches!(
        claim.data,
        Some(DataChoice::Unchanged { .. } | DataChoice::Left { .. })
    )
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
