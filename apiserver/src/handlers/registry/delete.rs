//! DELETE of one object: preconditions, grace period, finalizers and the response.

use super::create;
use super::propose::{ProposalOutcome, RETRIES_MAX, propose};
use super::update::{MODIFIED, namespace_is_finished, stored};
use crate::handlers::admission::{
    self, AdmissionEffects, AdmissionOperation, PluginRequest, WriteAttributes,
};
use crate::resources::catalog::{DEFINITIONS, ServedKind};
use crate::resources::clock;
use crate::resources::encoding::negotiate;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::options::DeleteOptions;
use crate::resources::status::{self, ApiError, ApiResult, GroupResource, StatusDetails};
use crate::resources::storage::codec::ResponseContent;
use crate::state::context::RequestContext;
use crate::state::reviewers::WriteAttempts;
use bytes::Bytes;
use kinds::deletion::{self, DeleteAction};
use kinds::{Subresource, tree};
use mvcc::{Entry, Key, Precondition, View};
use schema::Tree;
use std::sync::Arc;

/// The result of a deletion.
pub(super) enum DeleteOutcome {
    /// The object is deleted. Contains its last content.
    Deleted(Arc<Entry>, Tree),
    /// The object is marked for deletion and waits for its grace period or finalizers.
    Waiting(Arc<Entry>),
    /// Nothing was written. Contains the content that the object would have.
    DryRun(Tree, DeleteEffect),
}

/// What a deletion does to the stored object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeleteEffect {
    /// The object stays until its grace period has passed and its finalizers are removed.
    Marked,
    /// The object is removed at once.
    Removed,
}

/// Deletes the object in the request path.
pub(super) async fn delete(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;

    let options = DeleteOptions::parse(&context.query, &bytes, || {
        negotiate::body_format(context.content_type())
    })?;

    warn_of_orphans(context, kind, &options);

    let deleted = delete_key(
        context,
        kind,
        &context.key(kind),
        &options,
        DeleteAdmission::Needed,
    )
    .await?;

    let (content, effect) = match &deleted {
        DeleteOutcome::Deleted(_, tree) => (ResponseContent::Tree(tree), DeleteEffect::Removed),
        DeleteOutcome::Waiting(entry) => (
            ResponseContent::Entry(entry, entry.revision),
            DeleteEffect::Marked,
        ),
        DeleteOutcome::DryRun(tree, effect) => (ResponseContent::Tree(tree), *effect),
    };

    if effect == DeleteEffect::Removed && !kind.strategy.returns_deleted_object() {
        let uid = match &deleted {
            DeleteOutcome::Deleted(entry, _) | DeleteOutcome::Waiting(entry) => entry.object.uid.to_string(),
            DeleteOutcome::DryRun(tree, _) => tree::str_at(tree, "metadata.uid").to_owned(),
        };

        let details = StatusDetails {
            name: context.info.path_name.clone(),
            group: kind.resource.group.clone(),
            kind: kind.resource.plural.clone(),
            uid,
            ..StatusDetails::default()
        };

        // A Status has no Table and no partial form.
        let accepted = negotiate::AcceptedMedia {
            shape: negotiate::ResponseShape::Full,
            ..accepted
        };

        return Ok(reply::tree(200, accepted, &status::success(&details)));
    }

    // As in upstream, only a client that has set the deprecated `orphanDependents` to false gets 202 Accepted.
    let is_accepted = effect == DeleteEffect::Marked && options.orphan_dependents == Some(false);
    let code = if is_accepted { 202 } else { 200 };

    context.show(kind, accepted, code, content)
}

/// Warns a client that set no propagation policy if dependents of the kind are orphaned by default.
pub(super) fn warn_of_orphans(context: &RequestContext, kind: &ServedKind, options: &DeleteOptions) {
    if options.propagation.is_none()
        && options.orphan_dependents.is_none()
        && let Some(warning) = kind.strategy.orphaning_warning()
    {
        context.warnings.add(warning.to_owned());
    }
}

/// Whether admission checks a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeleteAdmission {
    /// The client requested this deletion.
    Needed,
    /// The deletion follows from another request that passed admission.
    Passed,
}

/// Deletes one object.
pub(super) async fn delete_key(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    key: &Key,
    options: &DeleteOptions,
    admission: DeleteAdmission,
) -> ApiResult<DeleteOutcome> {
    let outcome = attempt_until_stored(context, kind, key, options, admission).await?;

    let marked = match &outcome {
        DeleteOutcome::Waiting(entry) if is_forced(kind, options) => entry,
        _ => return Ok(outcome),
    };

    let removal = DeleteOptions {
        uid: Some(marked.object.uid.to_string()),
        revision: None,
        ..options.clone()
    };

    match Box::pin(attempt_until_stored(
        context,
        kind,
        key,
        &removal,
        DeleteAdmission::Passed,
    ))
    .await
    {
        // Its node has seen the mark and removed the pod, which may have a successor already.
        Err(error) if matches!(error.code(), 404 | 409) => Ok(outcome),
        removed => removed,
    }
}

/// Whether the request is that of `kubectl delete pod --force`.
fn is_forced(kind: &ServedKind, options: &DeleteOptions) -> bool {
    options.grace == Some(0) && !options.dry_run && &*kind.stored_as == "pods"
}

/// Whether a node may be running the containers of a pod, and would give them time to stop.
fn has_grace_on_node(pod: &Tree) -> bool {
    let has_ended = matches!(tree::str_at(pod, "status.phase"), "Succeeded" | "Failed");

    !has_ended
        && !tree::str_at(pod, "spec.nodeName").is_empty()
        && tree::int_at(pod, "metadata.deletionGracePeriodSeconds") != Some(0)
}

/// Marks or removes one object, and tries again if the object changes meanwhile. With a resourceVersion as
/// precondition, the first change ends the deletion with a conflict.
async fn attempt_until_stored(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    key: &Key,
    options: &DeleteOptions,
    admission: DeleteAdmission,
) -> ApiResult<DeleteOutcome> {
    let mut tries = WriteAttempts::default();

    for _ in 0..RETRIES_MAX {
        let (view, entry) = stored(context, kind, key).await?;

        let attempt = DeleteAttempt {
            context,
            kind,
            entry: &entry,
            options,
            admission,
        };

        if let Some(deleted) = attempt.run(view, &mut tries).await? {
            return Ok(deleted);
        }
    }

    Err(ApiError::conflict(&kind.group_resource, &key.name, MODIFIED))
}

/// One attempt to delete the version of an object that is in `entry`.
struct DeleteAttempt<'a> {
    context: &'a RequestContext,
    kind: &'a Arc<ServedKind>,
    entry: &'a Arc<Entry>,
    options: &'a DeleteOptions,
    admission: DeleteAdmission,
}

impl DeleteAttempt<'_> {
    /// Deletes or marks the object, or returns `None` if it has changed.
    async fn run(&self, view: View, tries: &mut WriteAttempts) -> ApiResult<Option<DeleteOutcome>> {
        let Self {
            context,
            kind,
            entry,
            options,
            admission,
        } = *self;

        let key = &entry.object.key;
        check_preconditions(kind, entry, options)?;

        if context.server.codec.is_lost(&entry.object) {
            return Box::pin(self.remove_lost()).await;
        }

        let old = match context.server.codec.tree(kind, entry, entry.revision) {
            Err(_) if context.server.codec.is_malformed(&entry.object) => {
                return Box::pin(self.remove_lost()).await;
            }
            old => old?,
        };

        let mut admitted = AdmissionEffects::requiring(Precondition::AtRevision(key.clone(), entry.revision));

        let sub = Subresource::None;
        let operation = AdmissionOperation::Delete;
        let dry_run = options.dry_run;
        let mut request = PluginRequest::new(context, kind, sub, operation, &view, dry_run, &mut admitted);

        if admission == DeleteAdmission::Needed {
            admission::validate(&mut request, &Tree::Null, Some(&old))?;
        }

        let planned = plan(context, kind, &old, options);

        if matches!(planned, DeleteAction::Remove(_)) {
            admission::release(&mut request, &old);
        }

        drop(view);

        if admission == DeleteAdmission::Needed {
            let subject = WriteAttributes {
                context,
                kind,
                sub: sub.as_str(),
                operation,
                dry_run,
                delete: Some(options),
            };

            admission::ask_to_delete(subject, &old, tries).await?;
        }

        let (tree, effect) = match planned {
            DeleteAction::Pending if dry_run => {
                return Ok(Some(DeleteOutcome::DryRun(old, DeleteEffect::Marked)));
            }
            DeleteAction::Pending => return Ok(Some(DeleteOutcome::Waiting(entry.clone()))),
            DeleteAction::Mark(tree) => (tree, DeleteEffect::Marked),
            DeleteAction::Remove(tree) => (tree, DeleteEffect::Removed),
        };

        if dry_run {
            return Ok(Some(DeleteOutcome::DryRun(tree, effect)));
        }

        if effect == DeleteEffect::Marked && tree == old {
            return Ok(Some(DeleteOutcome::Waiting(entry.clone())));
        }

        self.store(tree, effect, admitted).await
    }

    /// Deletes an object that cannot be decrypted or parsed. As in upstream, its finalizers and admission are skipped, because
    /// both need its content.
    async fn remove_lost(&self) -> ApiResult<Option<DeleteOutcome>> {
        let key = self.entry.object.key.clone();

        let metadata =
            json_tree::json!({"name": *key.name, "namespace": *key.namespace, "uid": *self.entry.object.uid});

        let tree = json_tree::json!({"metadata": metadata});

        if self.options.dry_run {
            return Ok(Some(DeleteOutcome::DryRun(tree, DeleteEffect::Removed)));
        }

        tracing::warn!(%key, "deleting an object that cannot be read");
        let admitted = AdmissionEffects::requiring(Precondition::AtRevision(key, self.entry.revision));
        self.store(tree, DeleteEffect::Removed, admitted).await
    }

    /// Returns `None` if a precondition has failed.
    async fn store(
        &self,
        mut tree: Tree,
        effect: DeleteEffect,
        admitted: AdmissionEffects,
    ) -> ApiResult<Option<DeleteOutcome>> {
        let key = self.entry.object.key.clone();

        let operation = match effect {
            DeleteEffect::Removed => mvcc::WriteOperation::Delete(key),
            DeleteEffect::Marked => {
                // An object that exceeds the size limits must remain deletable.
                let accept_any_size = || Ok(());
                let object = create::encode(self.context, self.kind, key, &tree, accept_any_size).await?;
                mvcc::WriteOperation::Put(object)
            }
        };

        let (preconditions, operations) = admitted.with(operation);

        let (entries, revision) = match propose(self.context, preconditions, operations).await? {
            ProposalOutcome::Applied(entries, revision) => (entries, revision),
            ProposalOutcome::Refused(_) => return Ok(None),
        };

        let entry = entries.into_iter().last().expect("one operation, one entry");

        if effect == DeleteEffect::Removed {
            crate::resources::storage::codec::set_revision(&mut tree, revision);
            return Ok(Some(DeleteOutcome::Deleted(entry, tree)));
        }

        let entry = create::in_version(self.context, self.kind, entry).await?;
        Ok(Some(DeleteOutcome::Waiting(entry)))
    }
}

/// Plans the deletion of any object. A namespace is marked and gets the phase Terminating; it is deleted when
/// the finalizers in its spec are removed, too.
fn plan(context: &RequestContext, kind: &ServedKind, old: &Tree, options: &DeleteOptions) -> DeleteAction {
    let now = context.now;
    let is_marked = || tree::at(old, "metadata.deletionTimestamp").is_some();

    if &*kind.stored_as == DEFINITIONS && !is_marked() {
        return DeleteAction::Mark(kinds::apiextensions::mark(old, &clock::seconds(now)));
    }

    if &*kind.stored_as != "namespaces" || (is_marked() && namespace_is_finished(kind, old)) {
        let is_forced = is_forced(kind, options);
        let mut options = options.deletion();

        // Without a garbage collector, nothing would remove a finalizer that the options add.
        if !context.server.config.server_options.collects_garbage {
            options.propagation = Some(present_propagation(old));
            options.orphan_dependents = None;
        }

        return match deletion::plan(&*kind.strategy, old, options, now) {
            // The event of a removal has the stored object, so the node learns of the period 0 only from a write before it.
            DeleteAction::Remove(pod) if is_forced && has_grace_on_node(old) => DeleteAction::Mark(pod),
            action => action,
        };
    }

    let mut tree = old.clone();

    if !is_marked() {
        tree::set(&mut tree, "metadata.deletionTimestamp", clock::seconds(now));
    }

    tree::set(&mut tree, "status.phase", "Terminating");
    add_collector_finalizer(&mut tree, options);
    DeleteAction::Mark(tree)
}

/// The policy that leaves the finalizers of an object as they are.
fn present_propagation(object: &Tree) -> deletion::PropagationPolicy {
    for finalizer in tree::strings_at(object, "metadata.finalizers") {
        match finalizer {
            "orphan" => return deletion::PropagationPolicy::Orphan,
            "foregroundDeletion" => return deletion::PropagationPolicy::Foreground,
            _ => {}
        }
    }

    deletion::PropagationPolicy::Background
}

/// Adds the garbage collector's finalizer to a namespace if the delete options demand it.
fn add_collector_finalizer(tree: &mut Tree, options: &DeleteOptions) {
    let finalizer = match (options.orphan_dependents, options.propagation) {
        (Some(true), _) | (_, Some(deletion::PropagationPolicy::Orphan)) => "orphan",
        (_, Some(deletion::PropagationPolicy::Foreground)) => "foregroundDeletion",
        _ => return,
    };

    let mut finalizers: Vec<String> = tree::strings_at(tree, "metadata.finalizers")
        .into_iter()
        .map(str::to_owned)
        .collect();

    if !finalizers.iter().any(|have| have == finalizer) {
        finalizers.push(finalizer.to_owned());
        tree::set(tree, "metadata.finalizers", json_tree::json!(finalizers));
    }
}

fn check_preconditions(kind: &ServedKind, entry: &Entry, options: &DeleteOptions) -> ApiResult<()> {
    let name = &entry.object.key.name;
    let have = &entry.object.uid;

    if let Some(uid) = options.uid.as_deref()
        && uid != &**have
    {
        if &*kind.stored_as == "namespaces" {
            let text = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {have}");
            return Err(ApiError::conflict(&kind.group_resource, name, text));
        }

        let text = format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({have}). The object might have been deleted and then recreated"
        );

        return Err(ApiError::conflict(&kind_as_resource(kind), name, text));
    }

    let have = entry.revision;

    if let Some(revision) = options.revision.as_deref()
        && *revision != have.to_string()
    {
        let text = format!(
            "the ResourceVersion in the precondition ({revision}) does not match the ResourceVersion in record ({have}). The object might have been modified"
        );

        return Err(ApiError::conflict(&kind_as_resource(kind), name, text));
    }

    Ok(())
}

/// Errors about failed preconditions of a deletion name the kind where other errors name the resource.
fn kind_as_resource(kind: &ServedKind) -> GroupResource {
    GroupResource::new(kind.resource.group.clone(), kind.resource.kind.clone())
}
