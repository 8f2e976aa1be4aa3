//! Gives an object the content, labels and annotations that it had at an earlier moment. The write is an ordinary update by the
//! user. The object keeps its identity, its status, and what the cluster has assigned to it. The changed fields return to their
//! earlier [managers](super::managers).

use super::commit;
use super::item::{GeneratedItem, TransactionItem};
use super::managers::{self, RevertedVersions};
use super::rules::RestorationScope;
use super::sources;
use crate::handlers::history::reach::ReadableRevisions;
use crate::handlers::history::{self, HistoryPoint};
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use json_tree::json;
use kinds::tree;
use mvcc::{Key, Revision, View};
use raft_store::history::{HistoryReader, HistoryScope};
use restoration::{ObjectDecision, RestoreMode};
use restore_plan::{RestoreCommand, RestoreReportRow};
use schema::Tree;
use values::budget::TreeSize;

/// Number of times that the update is computed, if a controller keeps writing the status.
const ATTEMPTS_MAX: usize = 10;

struct RevertPlan {
    object: Tree,
    from: Revision,
    to: Revision,
    fields: history::ReportFields,
    warnings: Vec<String>,
    parts: Vec<RestoreReportRow>,
}

/// Reverts the object that the parameters `resource`, `namespace` and `name` identify to the moment `to`.
pub(crate) async fn revert(context: &RequestContext) -> ApiResult<Tree> {
    let mut attempts = 1;

    loop {
        let RevertPlan {
            object,
            from,
            to,
            fields,
            warnings,
            parts,
        } = history::read(context, find).await?;

        match commit(
            context,
            vec![GeneratedItem {
                item: TransactionItem::Update(object),
                links: Vec::new(),
            }],
        )
        .await
        {
            Err(ApiError::Refused(status)) if status["reason"] == "Conflict" && attempts < ATTEMPTS_MAX => {
                attempts += 1;
            }
            outcome => {
                let mut report = outcome?;
                report["from"] = json!({"revision": from.0, "exists": true});
                report["to"] = json!({"revision": to.0, "exists": true});
                report["fields"] = Tree::Array(fields.listed);
                report["warnings"] = json!(warnings);
                report["moreFields"] = json!(fields.more);
                report["plan"] = json!(parts);
                return Ok(report);
            }
        }
    }
}

/// The object that the parameters of a revert or an undelete identify.
pub(super) fn addressed(context: &RequestContext) -> ApiResult<(&ServedKind, Key)> {
    let [resource, namespace, name] = ["resource", "namespace", "name"].map(|name| context.query.text(name));

    let kind = context
        .catalog
        .stored_as(resource)
        .filter(|kind| !name.is_empty() && kind.resource.namespaced != namespace.is_empty());

    let kind = kind.ok_or_else(|| {
        let text = "the parameters resource (such as deployments.apps), name and, if the resource has one, namespace are needed";
        ApiError::BadRequest(text.into())
    })?;

    Ok((&**kind, Key::new(resource, namespace, name)))
}

fn find(context: &RequestContext, reader: &mut HistoryReader) -> ApiResult<RevertPlan> {
    let (kind, key) = addressed(context)?;
    let codec = &context.server.codec;
    let get = RequestAttributes::resource("get", &kind.resource.group, &kind.resource.plural);

    let reach = ReadableRevisions::of(
        context,
        reader,
        &get.in_namespace(&key.namespace).named(&key.name),
    )?;

    let to = HistoryPoint::of(context, "to")?;
    let to = to.ok_or_else(|| ApiError::BadRequest("a revert needs the parameter to".into()))?;
    let refusal = |why: &str| ApiError::conflict(&kind.group_resource, &key.name, why);
    let from = reader.now().revision();

    let entry = reader
        .now()
        .get(&key)
        .ok_or_else(|| ApiError::not_found(&kind.group_resource, &key.name))?;

    if codec.deleted(&entry.object)?.is_some() {
        return Err(refusal(
            "it is being deleted; undelete it after the deletion has ended",
        ));
    }

    let present = codec.stored_tree(&entry.object)?;

    let mut version = |moment| -> ApiResult<(View, Tree)> {
        let view = history::view_at(reader, &reach, HistoryScope::of(&key), moment)?;
        let absent = || refusal("it did not exist at that moment; its history lists its versions");
        let object = codec.stored_tree(&view.entry(&key).ok_or_else(absent)?.object)?;
        Ok((view, object))
    };

    if let Some(moment) = HistoryPoint::of(context, "from")? {
        let previewed = restoration::continued(&key.resource, &present, &version(moment)?.1);

        if !history::changed_fields(context, kind, &present, &previewed)?
            .listed
            .is_empty()
        {
            return Err(refusal("it has changed since the preview; repeat the preview"));
        }
    }

    let (then, earlier) = version(to)?;
    let keys = [key.clone()].into();

    let selection = RestorationScope {
        mode: RestoreMode::Revert,
        named: (kind, &key),
        keys: &keys,
        then: &then,
        is_last_state: false,
    };

    let mut plan = selection.plan(context, reader.now())?;

    let mut object = match plan.decisions.remove(&key) {
        Some(ObjectDecision::Write(object)) => object.unwrap_or_else(|| earlier.clone()),
        _ => present.clone(),
    };

    let fields = history::changed_fields(context, kind, &present, &object)?;

    let versions = RevertedVersions {
        present: &present,
        earlier: &earlier,
    };

    managers::hand_back(&kind.schema, &mut object, &versions, &clock::seconds(context.now));

    // The plan stays in memory while its update waits.
    let TreeSize { values, bytes, .. } = TreeSize::of(&object);
    context.spend(values * size_of::<Tree>() + bytes + fields.weight)?;

    tree::set(
        &mut object,
        "metadata.resourceVersion",
        entry.revision.to_string(),
    );

    let to = then.revision();
    let replaces = (!fields.listed.is_empty()).then_some(from);

    let (mut parts, of_images) =
        sources::images_of(context, reader, (&key, &object), (RestoreCommand::Revert, to))?;

    parts.insert(0, sources::objects_part(reader, to, replaces)?);

    let warnings = plan
        .warnings
        .iter()
        .map(ToString::to_string)
        .chain(of_images)
        .collect();

    Ok(RevertPlan {
        object,
        from,
        to,
        fields,
        warnings,
        parts,
    })
}
