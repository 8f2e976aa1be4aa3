//! `POST /kontiki/v1/evidence`: takes the end of a log, or the peak usage of a pod, from the node of that pod.

use crate::handlers::registry::propose::linearizable;
use crate::resources::evidence::owners::OwnerFinder;
use crate::resources::evidence::record::{EvidenceClass, EvidenceContent, EvidenceRecord, EvidenceType};
use crate::resources::evidence::story::{ChangeMoment, ContainerExit, StoryLine};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::rbac::{self, RequestAttributes};
use api_objects::evidence::{EvidenceReport, FinalLog, LOG_BYTES_MAX, ReportedEvidence, log_end};
use api_objects::tree::{list_at, str_at};
use axum::body::Body;
use json_tree::json;
use mvcc::{CommandOutcome, Feature, Key, Transaction};
use schema::Tree;
use std::sync::Arc;

/// JSON needs up to six bytes for one of a log.
const BODY_BYTES_MAX: usize = 8 * LOG_BYTES_MAX;

pub(super) async fn receive(context: &RequestContext, body: &mut Body) -> ApiResult<Tree> {
    let server = &context.server;
    let node = access::node::identity(&context.user).ok_or_else(|| refusal(context))?;

    let body = server
        .bodies
        .receive(&mut context.share(), body, BODY_BYTES_MAX)
        .await?;

    let report = serde_json::from_slice(&body)
        .map_err(|error| ApiError::BadRequest(format!("cannot decode the report: {error}")))?;

    linearizable(context).await?;

    if !server.store.has(Feature::Evidence) {
        return Ok(json!({}));
    }

    // The answer for a pod of another node must not show that it exists.
    let record = record_of(context, node, report).ok_or_else(|| refusal(context))?;
    let admitted = server
        .evidence
        .lock()
        .expect("no panic while the lock is held")
        .admit(record, context.now);

    let Some(record) = admitted else {
        return Ok(json!({}));
    };

    let transaction = Transaction {
        operations: record.operations(&server.codec).into(),
        origin: Some(Arc::new(context.origin())),
        ..Transaction::default()
    };

    match server.store.propose(transaction).await {
        Ok(CommandOutcome::Applied { .. }) => Ok(json!({})),
        Ok(_) => Err(ApiError::Unavailable("the store has refused the report".into())),
        Err(error) => Err(ApiError::Unavailable(error.to_string())),
    }
}

fn refusal(context: &RequestContext) -> ApiError {
    let attributes = RequestAttributes::resource("update", "", "pods").subresource("status");
    let why = "only the node of a pod can report evidence about it";
    ApiError::Denied(rbac::forbidden(&context.user, &attributes, why))
}

/// `None` unless the pod is bound to the node, or was when it was deleted.
fn record_of(context: &RequestContext, node: &str, report: EvidenceReport) -> Option<EvidenceRecord> {
    let state = context.server.store.frozen();
    let owners = OwnerFinder::new(&state, &context.catalog, &context.server.codec);
    let key = Key::new("pods", report.namespace.as_str(), report.pod);
    let (pod, revision) = owners.find(&key, &report.uid)?;

    if node.is_empty() || str_at(&pod, "spec.nodeName") != node {
        return None;
    }

    let moment = ChangeMoment {
        revision: revision.0,
        time: context.now,
    };

    let (class, content) = match report.content {
        ReportedEvidence::Log(log) => of_log(&pod, &log, moment),
        ReportedEvidence::Peaks(mut peaks) => {
            peaks.retain(|peak| has_container(&pod, &peak.container));

            let content = EvidenceContent {
                peaks,
                ..moment.content()
            };

            (EvidenceClass::Usage, content)
        }
    };

    Some(EvidenceRecord {
        class,
        namespace: report.namespace,
        objects: owners.with_controllers(&key, Some(&pod)),
        content,
    })
}

fn of_log(pod: &Tree, log: &FinalLog, moment: ChangeMoment) -> StoryLine {
    let exit = ContainerExit {
        container: &log.container,
        run: log.id.clone(),
        exit_code: log.exit_code.into(),
        reason: &log.reason,
        message: "",
        finished_at: Some(log.finished_at),
        has_restarted: false,
    };

    let mut content = exit.described(pod, moment);
    content.log = Some(log_end(&log.text).to_owned());

    if !log.is_deleting || exit.is_out_of_memory() {
        return (EvidenceClass::Log, content);
    }

    content.shown_as = EvidenceType::Stopped;
    content.what += " while its pod was being deleted";
    (EvidenceClass::StopLog, content)
}

fn has_container(pod: &Tree, name: &str) -> bool {
    ["spec.initContainers", "spec.containers"]
        .iter()
        .flat_map(|path| list_at(pod, path))
        .any(|container| container["name"] == name)
}
