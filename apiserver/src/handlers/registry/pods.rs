//! The subresources `binding` and `eviction` of pods.
//!
//! Upstream: `pkg/registry/core/pod/storage`.

use super::body::{self, ExpectedKind};
use super::delete::{DeleteAdmission, DeleteOutcome, delete_key};
use super::propose::{ATTEMPTS_MAX, ProposalOutcome, linearizable, propose};
use crate::handlers::admission::{
    AdmissionEffects, AdmissionOperation, PluginRequest, WriteAttributes, ask_about, prepare_binding,
};
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::options::{DeleteOptions, WriteOptions, WriteVerb};
use crate::resources::status::{ApiError, ApiResult, GroupResource, StatusCause};
use crate::state::context::RequestContext;
use api_objects::datasets::Dataset;
use api_objects::directories::claim_uid;
use bytes::Bytes;
use json_tree::json;
use kinds::core::binding as rules;
use kinds::core::pod::binding;
use kinds::core::pod::eviction::{self, EvictionDecision};
use kinds::{Subresource, field, policy, tree};
use mvcc::{Entry, Key, Precondition, Revision, View};
use schema::{Schema, Tree};
use std::sync::{Arc, LazyLock};
use values::command_line;

fn pods(context: &RequestContext) -> ApiResult<&Arc<ServedKind>> {
    context
        .catalog
        .find("", "v1", "pods")
        .ok_or(ApiError::NoSuchResource)
}

/// The response to a binding or an eviction.
fn created(accepted: negotiate::AcceptedMedia) -> ApiResponse {
    static STATUS: LazyLock<Tree> = LazyLock::new(
        || json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201}),
    );

    reply::tree(
        201,
        negotiate::AcceptedMedia {
            shape: negotiate::ResponseShape::Full,
            ..accepted
        },
        &STATUS,
    )
}

/// Binds a pod to a node: `pods/NAME/binding`, or `bindings` with the name in the body.
pub(super) async fn bind(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    static BINDING: LazyLock<Option<&Schema>> = LazyLock::new(|| schema::kind("", "v1", "Binding"));
    let accepted = context.accept_object()?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Create)?;
    let schema = BINDING.ok_or(ApiError::NoSuchResource)?;

    let expected = ExpectedKind {
        schema,
        group: "",
        version: "v1",
        kind: "Binding",
    };

    let mut wanted = body::decode_as(context, expected, &bytes, options.validation)?.tree;
    let pods = pods(context)?;
    super::create::check_namespace(context, pods, &mut wanted)?;

    let name = match context.info.path_name.as_str() {
        "" => tree::str_at(&wanted, "metadata.name").to_owned(),
        name => {
            if let Some(text) = rules::bad_request(&wanted, name) {
                return Err(ApiError::BadRequest(text));
            }

            name.to_owned()
        }
    };

    prepare_binding(context, kind, &mut wanted)?;
    let errors = rules::validate(&wanted);

    if !errors.is_empty() {
        return Err(ApiError::Plain(field::summary(&errors)));
    }

    let sub = context.info.subresource.as_str();
    let operation = AdmissionOperation::Create;
    let dry_run = options.dry_run;

    let wanted = ask_about(
        WriteAttributes {
            context,
            kind,
            sub,
            operation,
            dry_run,
            delete: None,
        },
        wanted,
    )
    .await?;

    let key = Key::new(pods.stored_as.clone(), context.namespace(), name.as_str());

    for _ in 0..ATTEMPTS_MAX {
        if bind_once(context, pods, &key, &wanted, &options).await? {
            return Ok(created(accepted));
        }
    }

    Err(ApiError::conflict(
        &GroupResource::new("", "pods/binding"),
        &name,
        super::update::MODIFIED,
    ))
}

async fn bind_once(
    context: &RequestContext,
    kind: &ServedKind,
    key: &Key,
    wanted: &Tree,
    options: &WriteOptions,
) -> ApiResult<bool> {
    let view = linearizable(context).await?;

    let entry = view
        .get(key)
        .ok_or_else(|| ApiError::not_found(&kind.group_resource, &key.name))?;

    drop(view);

    // A scheduler has chosen the node for one pod, and not for a later one with its name.
    let revision = entry.revision.to_string();

    for (field, path, have) in [
        ("UID", "metadata.uid", &*entry.object.uid),
        ("ResourceVersion", "metadata.resourceVersion", &revision),
    ] {
        let wanted = tree::str_at(wanted, path);

        if !wanted.is_empty() && wanted != have {
            return Err(super::update::failed_precondition(kind, key, field, wanted, have));
        }
    }

    let mut pod = context.server.codec.tree(kind, &entry, entry.revision)?;

    binding::bind(&mut pod, wanted, context.now)
        .map_err(|text| ApiError::conflict(&GroupResource::new("", "pods/binding"), &key.name, text))?;

    if options.dry_run {
        return Ok(true);
    }

    let object = context.server.codec.object(kind, key.clone(), &pod)?;
    drop(pod);
    let preconditions = vec![Precondition::AtRevision(key.clone(), entry.revision)];

    Ok(matches!(
        propose(context, preconditions, vec![mvcc::WriteOperation::Put(object)]).await?,
        ProposalOutcome::Applied(..)
    ))
}

/// Evicts a pod if its disruption budget permits it.
pub(super) async fn evict(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Create)?;
    let schema = schema::kind("policy", "v1", "Eviction").ok_or(ApiError::NoSuchResource)?;

    let expected = ExpectedKind {
        schema,
        group: "policy",
        version: eviction_version(context, &bytes),
        kind: "Eviction",
    };

    let mut wanted = body::decode_as(context, expected, &bytes, options.validation)?.tree;
    super::create::check_namespace(context, kind, &mut wanted)?;

    if let Some(text) = policy::eviction::bad_request(&wanted, &context.info.path_name) {
        return Err(ApiError::BadRequest(text));
    }

    let errors = policy::eviction::validate(&wanted);

    if !errors.is_empty() {
        let (word, group) = policy::eviction::ERROR_KIND;
        return Err(ApiError::invalid(group, word, &context.info.path_name, &errors));
    }

    review_eviction(context, kind, &mut wanted, &options).await?;
    let requested: Vec<&str> = context.query.all("dryRun").collect();
    let dry_run = policy::eviction::dry_run(&wanted, &requested).map_err(ApiError::Plain)?;
    let mut delete = delete_options(&wanted)?;
    delete.dry_run = dry_run;
    evict_key(context, kind, &delete).await?;
    Ok(created(accepted))
}

/// The version of the Eviction in the body. The older version v1beta1 is still accepted.
fn eviction_version(context: &RequestContext, bytes: &[u8]) -> &'static str {
    let version = match negotiate::body_format(context.content_type()) {
        Ok(negotiate::MediaFormat::Protobuf) => schema::protobuf::unwrap(bytes)
            .map(|envelope| envelope.api_version)
            .unwrap_or_default(),
        Ok(negotiate::MediaFormat::Yaml) => {
            api_version(schema::decode::yaml(bytes).ok().map(|(tree, _)| tree))
        }
        _ => api_version(schema::decode::json(bytes).ok().map(|(tree, _)| tree)),
    };

    if version == "policy/v1beta1" {
        "v1beta1"
    } else {
        "v1"
    }
}

fn api_version(body: Option<Tree>) -> String {
    body.map(|tree| tree::str_at(&tree, "apiVersion").to_owned())
        .unwrap_or_default()
}

/// Runs admission for the eviction. The deletion that follows is not checked again.
async fn review_eviction(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    wanted: &mut Tree,
    options: &WriteOptions,
) -> ApiResult<()> {
    let sub = Subresource::Eviction;
    let operation = AdmissionOperation::Create;
    let dry_run = options.dry_run;

    let subject = WriteAttributes {
        context,
        kind,
        sub: sub.as_str(),
        operation,
        dry_run,
        delete: None,
    };

    *wanted = ask_about(subject, std::mem::take(wanted)).await?;
    let view = linearizable(context).await?;

    // Nothing is written with these preconditions: the eviction reads the pod again.
    let mut effects = AdmissionEffects::default();
    let mut request = PluginRequest::new(context, kind, sub, operation, &view, dry_run, &mut effects);
    crate::handlers::admission::mutate(&mut request, wanted, None)?;
    crate::handlers::admission::validate(&mut request, wanted, None)
}

fn delete_options(wanted: &Tree) -> ApiResult<DeleteOptions> {
    let mut inside = tree::at(wanted, "deleteOptions")
        .cloned()
        .unwrap_or_else(|| json!({}));

    // The version of options inside another object is not checked.
    tree::remove(&mut inside, "apiVersion");
    tree::remove(&mut inside, "kind");
    let bytes = serde_json::to_vec(&inside).map_err(|error| ApiError::Internal(error.to_string()))?;

    DeleteOptions::parse(
        &crate::resources::request::query::QueryParams::default(),
        &bytes,
        || Ok(negotiate::MediaFormat::Json),
    )
}

/// Evicts the pod, and tries again if the pod or its budget changes meanwhile.
async fn evict_key(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    delete: &DeleteOptions,
) -> ApiResult<()> {
    let key = context.key(kind);

    for _ in 0..ATTEMPTS_MAX {
        let view = linearizable(context).await?;

        let entry = view
            .get(&key)
            .ok_or_else(|| ApiError::not_found(&kind.group_resource, &key.name))?;

        let pod = context.server.codec.tree(kind, &entry, entry.revision)?;
        let grant = grant(context, &view, &pod)?;
        let warning = volume_warning(context, &view, &pod);
        let mut delete = delete.clone();
        let ties_revision = grant.at_this_revision && delete.revision.is_none();

        if ties_revision {
            delete.revision = Some(entry.revision.to_string());
        }

        if !delete.dry_run && wanted_is(&entry, &delete) {
            let Some(marked) = mark(context, kind, &entry, pod, grant.budget).await? else {
                continue;
            };

            delete.revision = delete.revision.map(|_| marked.to_string());
        }

        let is_another = delete.uid.as_deref().is_some_and(|uid| uid != &*entry.object.uid);

        match delete_key(context, kind, &key, &delete, DeleteAdmission::Passed).await {
            // The pod changed after the budgets were checked: check them again.
            Err(ApiError::Conflict { .. }) if ties_revision && !is_another => {}
            deleted => {
                let (DeleteOutcome::Deleted(..) | DeleteOutcome::Waiting(_) | DeleteOutcome::DryRun(..)) =
                    deleted?;

                warning.into_iter().for_each(|text| context.warnings.add(text));
                return Ok(());
            }
        }
    }

    Err(ApiError::conflict(
        &kind.group_resource,
        &key.name,
        super::update::MODIFIED,
    ))
}

/// Tells the user who drains a node that the successor of a pod will wait for it.
fn volume_warning(context: &RequestContext, view: &View, pod: &Tree) -> Option<String> {
    let objects = context.objects(view);
    let namespace = tree::str_at(pod, "metadata.namespace");
    let node = tree::str_at(pod, "spec.nodeName");

    let is_built_in = |name: &&str| {
        objects
            .core("persistentvolumeclaims", namespace, name)
            .is_some_and(|claim| {
                let volume = objects.core("persistentvolumes", "", tree::str_at(&claim, "spec.volumeName"));

                volume.is_some_and(|volume| {
                    Dataset::of(&volume).is_some()
                        && claim_uid(&volume) == tree::str_at(&claim, "metadata.uid")
                })
            })
    };

    let volumes = tree::list_at(pod, "spec.volumes").iter();

    let claim = volumes
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
        .find(is_built_in)?;

    (objects.core("nodes", "", node)?["spec"]["unschedulable"] == true).then(|| {
let command = command_line!("kontiki volume move --from-node {}", node);
        format!("the volume of the claim {namespace}/{claim} stays on {node}, so its pods cannot run until the node is \
             uncordoned; to run them elsewhere: {command}")
    })
}

/// The permission to evict a pod.
struct EvictionGrant {
    /// It applies only to the current revision of the pod.
    at_this_revision: bool,
    /// The disruption budget to update, if any.
    budget: Option<ChargedBudget>,
}

/// A disruption budget with one disruption less, and the stored object that it replaces.
struct ChargedBudget {
    kind: Arc<ServedKind>,
    entry: Arc<Entry>,
    tree: Tree,
}

/// Checks the disruption budgets in the namespace of the pod. Returns an error if they forbid the eviction.
fn grant(context: &RequestContext, view: &View, pod: &Tree) -> ApiResult<EvictionGrant> {
    let budgets = context
        .catalog
        .find("policy", "v1", "poddisruptionbudgets")
        .ok_or(ApiError::NoSuchResource)?;

    let namespace = tree::str_at(pod, "metadata.namespace");
    let codec = &context.server.codec;
    let mut selecting: Vec<(Arc<Entry>, Tree)> = Vec::new();

    for entry in view.list(&budgets.stored_as, Some(namespace), None) {
        let budget = codec.tree(budgets, entry, entry.revision)?;

        if eviction::selects(&budget, pod) {
            selecting.push((entry.clone(), budget));
        }
    }

    let trees: Vec<Tree> = selecting.iter().map(|(_, budget)| budget.clone()).collect();

    match eviction::decide(pod, &trees, context.now) {
        EvictionDecision::Delete { at_this_revision } => Ok(EvictionGrant { at_this_revision, budget: None }),
        EvictionDecision::Charge(tree) => {
            let charged = selecting.into_iter().next().map(|(entry, _)| ChargedBudget { kind: budgets.clone(), entry, tree: *tree });
            Ok(EvictionGrant { at_this_revision: false, budget: charged })
        }
        EvictionDecision::TooManyRequests { cause, retry_after_seconds } => Err(ApiError::TooManyRequests {
            text: "Cannot evict pod as it would violate the pod's disruption budget.".to_owned(),
            causes: vec![StatusCause { reason: "DisruptionBudget".to_owned(), message: cause, field: String::new() }],
            retry_after: retry_after_seconds.unwrap_or(0),
        }),
        EvictionDecision::Forbidden { budget, text } => {
            Err(ApiError::forbidden(&GroupResource::new("policy", "poddisruptionbudget"), &budget, text))
        }
        EvictionDecision::SeveralBudgets => Err(ApiError::Plain(
            "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support."
                .to_owned(),
        )),
    }
}

/// Whether the preconditions of the deletion match the pod. If not, the deletion itself returns the error.
fn wanted_is(entry: &Entry, delete: &DeleteOptions) -> bool {
    let revision = entry.revision.to_string();

    delete.uid.as_deref().is_none_or(|uid| uid == &*entry.object.uid)
        && delete.revision.as_deref().is_none_or(|wanted| wanted == revision)
}

/// Adds the condition for the eviction to the status of the pod and updates its budget, before the pod is
/// deleted. Returns the new revision. Both are written in one transaction, so that a disruption is not
/// counted twice.
async fn mark(
    context: &RequestContext,
    kind: &ServedKind,
    entry: &Arc<Entry>,
    mut pod: Tree,
    charged: Option<ChargedBudget>,
) -> ApiResult<Option<Revision>> {
    let codec = &context.server.codec;
    eviction::mark(&mut pod, context.now);
    let key = entry.object.key.clone();
    let mut preconditions = vec![Precondition::AtRevision(key.clone(), entry.revision)];
    let mut operations = Vec::new();

    if let Some(ChargedBudget { kind, entry, tree }) = charged {
        let key = entry.object.key.clone();

        operations.push(mvcc::WriteOperation::Put(codec.object(
            &kind,
            key.clone(),
            &tree,
        )?));

        preconditions.push(Precondition::AtRevision(key, entry.revision));
    }

    operations.push(mvcc::WriteOperation::Put(codec.object(kind, key, &pod)?));

    match propose(context, preconditions, operations).await? {
        ProposalOutcome::Applied(_, revision) => Ok(Some(revision)),
        ProposalOutcome::Refused(_) => Ok(None),
    }
}
