//! PUT, and the part of PATCH after the patch is applied: compares the wanted object with the stored one,
//! then writes it, does nothing or completes a deletion.

use super::body::ExpectedKind;
use super::propose::{OWN_PRECONDITION, ProposalOutcome, RETRIES_MAX, linearizable, propose};
use super::{WriteOutcome, body, create, first_then, managed, owners};
use crate::handlers::admission::{
    self, AdmissionEffects, AdmissionOperation, PluginRequest, WriteAttributes,
};
use crate::handlers::custom::conversion;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::{WriteOptions, WriteVerb};
use crate::resources::request::query::parse_uint;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::depth::TRUNCATED;
use crate::resources::storage::empties;
use crate::state::context::RequestContext;
use crate::state::reviewers::WriteAttempts;
use bytes::Bytes;
use kinds::{Subresource, deletion, meta, preview, tree, write};
use mvcc::{Entry, Key, Precondition, View};
use schema::Tree;
use schema::budget::{OBJECT, TreeLimitError, TreeSize};
use std::borrow::Cow;
use std::sync::Arc;

/// Upstream's message for an update of an object that was changed meanwhile.
pub(super) const MODIFIED: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

/// Replaces the object in the request path by the request body.
pub(super) async fn update(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    sub: Subresource,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    crate::resources::encoding::negotiate::body_format(context.content_type())?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Update)?;

    let read = || -> ApiResult<Tree> {
        let mut wanted = body::decode_as(context, ExpectedKind::of(kind), &bytes, options.validation)?.tree;
        context.empties.note_labels(&wanted);
        set_defaults(context, kind, sub, &options, &mut wanted);
        create::check_namespace(context, kind, &mut wanted)?;
        context.was_sent(&wanted);
        check_name(context, &wanted)?;
        owners::deduplicate(context, &mut wanted);
        Ok(wanted)
    };

    // An invalid body is reported even if the object does not exist.
    let mut wanted = first_then(read()?, read);
    let may_create = sub == Subresource::None && kind.strategy.create_on_update();

    let written = match apply(context, kind, sub, &options, |_| wanted()).await {
        Err(ApiError::NotFound { name, .. }) if may_create && name == context.info.path_name => {
            Box::pin(create_on_update(context, kind, wanted()?, &options)).await?
        }
        outcome => outcome?,
    };

    context.show_written(kind, accepted, &written)
}

/// Sets the defaults of a kind. An update of the status keeps the stored spec, so only a mutating webhook or policy would see the
/// defaults of the spec that was sent.
pub(super) fn set_defaults(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    sub: Subresource,
    options: &WriteOptions,
    wanted: &mut Tree,
) {
    if sub == Subresource::Status && !attributes(context, kind, sub, options).is_mutated() {
        kind.strategy.default_status(wanted);
    } else {
        kind.strategy.default(wanted);
    }
}

/// Whether a stored object is conformed and has the defaults of its schema as it is read, so that a write can skip its unchanged
/// parts. The conversion of a built-in kind does not promise that.
pub(super) fn is_read_complete(kind: &ServedKind) -> bool {
    kind.custom.is_some() || !kind.converts
}

fn attributes<'a>(
    context: &'a RequestContext,
    kind: &'a Arc<ServedKind>,
    sub: Subresource,
    options: &WriteOptions,
) -> WriteAttributes<'a> {
    WriteAttributes {
        context,
        kind,
        sub: sub.as_str(),
        operation: AdmissionOperation::Update,
        dry_run: options.dry_run,
        delete: None,
    }
}

/// Creates the object of a PUT if it does not exist and the kind permits that. The user also needs the
/// permission to create it.
async fn create_on_update(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    mut wanted: Tree,
    options: &WriteOptions,
) -> ApiResult<WriteOutcome> {
    let uid = tree::str_at(&wanted, "metadata.uid").to_owned();

    if !uid.is_empty() {
        // No object is stored, and upstream compares the uid with an empty one.
        let stored_uid = "";
        return Err(other_uid(context, kind, &uid, stored_uid));
    }

    let revision = tree::str_at(&wanted, "metadata.resourceVersion");

    if !revision.is_empty() {
        parse_uint(revision).map_err(ApiError::Plain)?;
    }

    tree::remove(&mut wanted, "metadata.resourceVersion");
    check_may_create(context, kind, Subresource::None.as_str())?;
    create::create_tree(context, kind, wanted, options).await
}

/// Checks that the user may create the object, for updates and patches that create it. `sub` is the
/// subresource of the request.
pub(super) fn check_may_create(context: &RequestContext, kind: &ServedKind, sub: &str) -> ApiResult<()> {
    let attributes =
        access::rbac::RequestAttributes::resource("create", &kind.resource.group, &kind.resource.plural)
            .in_namespace(&context.info.namespace)
            .named(&context.info.path_name)
            .subresource(sub);

    context.check(&attributes)
}

/// Checks that the name in the body is that in the path.
pub(super) fn check_name(context: &RequestContext, wanted: &Tree) -> ApiResult<()> {
    let have = tree::str_at(wanted, "metadata.name");
    let path = &context.info.path_name;

    match have {
        "" => Err(ApiError::BadRequest(format!(
            "the name of the object ({path} based on URL) was undeterminable: name must be provided"
        ))),
        have if have != path => Err(ApiError::BadRequest(format!(
            "the name of the object ({have}) does not match the name on the URL ({path})"
        ))),
        _ => Ok(()),
    }
}

/// The object that an update should store.
pub(super) struct UpdatedObject {
    pub(super) tree: Tree,
    /// The resourceVersion comes from the stored object and not from the client, so the update can be
    /// repeated after a conflict.
    pub(super) patched: bool,
    /// The managedFields are complete.
    pub(super) has_managers: bool,
}

impl UpdatedObject {
    /// The result of a patch. Its resourceVersion comes from the stored object unless the patch sets another one.
    pub(super) fn from_patch(tree: Tree, old: &Tree) -> Self {
        let patched = tree::str_at(&tree, "metadata.resourceVersion").is_empty()
            || tree::same_at(&tree, old, "metadata.resourceVersion");

        Self {
            patched,
            ..Self::from(tree)
        }
    }
}

impl From<Tree> for UpdatedObject {
    /// An object from a request body.
    fn from(tree: Tree) -> Self {
        Self {
            tree,
            patched: false,
            has_managers: false,
        }
    }
}

/// Updates the object in the request path. `want` returns the wanted object for the stored one; it is called
/// again if the stored object changes meanwhile.
pub(super) async fn apply<F, W>(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    sub: Subresource,
    options: &WriteOptions,
    mut want: F,
) -> ApiResult<WriteOutcome>
where
    F: FnMut(&Tree) -> ApiResult<W>,
    W: Into<UpdatedObject>,
{
    let key = context.key(kind);
    let mut tries = WriteAttempts::default();

    for _ in 0..RETRIES_MAX {
        let (view, entry) = stored(context, kind, &key).await?;
        let old = context.server.codec.tree(kind, &entry, entry.revision)?;

        let wanted: UpdatedObject = match kind.translation {
            None => want(&old)?.into(),
            Some(_) => Box::pin(context.translated.complete(kind, || want(&old)))
                .await?
                .into(),
        };

        let unconditional =
            wanted.patched || matches!(tree::str_at(&wanted.tree, "metadata.resourceVersion"), "" | "0");

        let update = UpdateAttempt {
            context,
            kind,
            sub,
            options,
            entry: &entry,
            old,
        };

        match update.run(&key, wanted, view, &mut tries).await? {
            UpdateOutcome::Written(written) => return Ok(written),
            // The next attempt starts from the new object.
            UpdateOutcome::Changed if unconditional => continue,
            UpdateOutcome::Changed => break,
            UpdateOutcome::OtherChanged => {}
        }

        // Writers that depend on the same object, such as a quota, take turns instead of conflicting again.
        if tries.turn.is_none() {
            tries.turn = Some(Box::pin(context.server.turns.take(&context.info.namespace)).await);
        }
    }

    Err(ApiError::conflict(
        &kind.group_resource,
        &context.info.path_name,
        MODIFIED,
    ))
}

/// A stored object in the version of the request, and a view that contains it. No view is held while a conversion webhook is
/// asked.
pub(super) async fn stored(
    context: &RequestContext,
    kind: &ServedKind,
    key: &Key,
) -> ApiResult<(View, Arc<Entry>)> {
    let view = linearizable(context).await?;

    let entry = view
        .get(key)
        .ok_or_else(|| ApiError::not_found(&kind.group_resource, &key.name))?;

    if !kind.is_foreign(&entry.object) {
        return Ok((view, entry));
    }

    drop(view);
    let entry = create::in_version(context, kind, entry).await?;
    Ok((linearizable(context).await?, entry))
}

struct UpdateAttempt<'a> {
    context: &'a RequestContext,
    kind: &'a Arc<ServedKind>,
    sub: Subresource,
    options: &'a WriteOptions,
    entry: &'a Arc<Entry>,
    old: Tree,
}

/// The result of the pinned phase of admission.
struct AdmittedUpdate {
    /// The object as it will be stored.
    wanted: Tree,
    /// The decision of the quotas.
    charged: ApiResult<()>,
    consequence: UpdateEffect,
}

/// What an admitted update does to the stored object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UpdateEffect {
    Nothing,
    Change,
    /// The update removes the last finalizer of an object that is marked for deletion.
    Deletion,
}

/// The result of one attempt.
enum UpdateOutcome {
    Written(WriteOutcome),
    /// The object was changed meanwhile.
    Changed,
    /// Another object that the update depends on was changed meanwhile.
    OtherChanged,
}

impl UpdateOutcome {
    fn of_failed_precondition(index: usize) -> Self {
        if index == OWN_PRECONDITION {
            UpdateOutcome::Changed
        } else {
            UpdateOutcome::OtherChanged
        }
    }
}

impl UpdateAttempt<'_> {
    /// Takes the object through the phases of [`admission`] and proposes it.
    async fn run(
        &self,
        key: &Key,
        wanted: UpdatedObject,
        view: View,
        tries: &mut WriteAttempts,
    ) -> ApiResult<UpdateOutcome> {
        let UpdatedObject {
            tree: mut wanted,
            patched,
            has_managers,
        } = wanted;

        let context = self.context;
        self.check_preconditions(&mut wanted, patched)?;

        if !has_managers {
            if self.kind.translation.is_none() {
                managed::on_update(context, self.kind, self.sub, self.options, &mut wanted, &self.old);
            } else {
                wanted = Box::pin(self.managed_by_webhook(wanted)).await;
            }
        }

        let subject = attributes(context, self.kind, self.sub, self.options);

        // Webhooks can take seconds, so no view is held while they answer.
        let view = if subject.is_mutated() {
            drop(view);
            wanted = admission::ask_to_mutate(subject, wanted, Some(&self.old), tries).await?;
            linearizable(context).await?
        } else {
            view
        };

        let mut effects =
            AdmissionEffects::requiring(Precondition::AtRevision(key.clone(), self.entry.revision));

        let AdmittedUpdate {
            wanted,
            charged,
            consequence,
        } = self.admitted(wanted, &view, &mut effects)?;

        drop(view);

        // Upstream's order: webhooks and policies, quotas, and then the checks of the storage.
        admission::ask_to_validate(subject, &wanted, Some(&self.old), tries).await?;
        charged?;

        self.store(key, wanted, consequence, effects).await
    }

    /// The object with the field managers that the update leaves, if a webhook converts the versions of the kind.
    async fn managed_by_webhook(&self, mut wanted: Tree) -> Tree {
        let recorded = || {
            let mut wanted = wanted.clone();

            managed::on_update(
                self.context,
                self.kind,
                self.sub,
                self.options,
                &mut wanted,
                &self.old,
            );

            Ok(wanted)
        };

        let recorded = self.context.translated.complete(self.kind, recorded).await;

        // As in upstream, a webhook that no longer converts to the version of an old manager does not stop updates.
        recorded.unwrap_or_else(|_| {
            tree::carry_over(&mut wanted, &self.old, "metadata.managedFields");
            wanted
        })
    }

    /// Runs the pinned phase of admission.
    fn admitted(
        &self,
        mut wanted: Tree,
        view: &View,
        effects: &mut AdmissionEffects,
    ) -> ApiResult<AdmittedUpdate> {
        let context = self.context;
        let kind = self.kind;
        let operation = AdmissionOperation::Update;
        let dry_run = self.options.dry_run;
        let mut request = PluginRequest::new(context, kind, self.sub, operation, view, dry_run, effects);

        admission::mutate(&mut request, &mut wanted, Some(&self.old))?;
        owners::deduplicate_admitted(context, &mut wanted);
        self.keep_claim_statuses(&mut wanted);

        write::prepare_update(
            &*kind.strategy,
            context.catalog.gates,
            self.sub,
            &mut wanted,
            &self.old,
        );

        let now = clock::seconds(context.now);
        kind.strategy.stamp(self.sub, &mut wanted, Some(&self.old), &now);
        admission::allocate(&mut request, &mut wanted, Some(&self.old))?;

        self.validate(&wanted)?;
        admission::validate(&mut request, &wanted, Some(&self.old))?;
        let charged = admission::charge(&mut request, &wanted, Some(&self.old));

        wanted = empties::settled(&kind.schema, Cow::Owned(wanted)).into_owned();
        let is_unchanged = managed::keep_times(&mut wanted, &self.old);
        let is_deleted =
            deletion::finished_by_update(&wanted, &self.old) && namespace_is_finished(kind, &wanted);

        let consequence = if is_deleted {
            admission::release(&mut request, &self.old);
            UpdateEffect::Deletion
        } else if is_unchanged {
            UpdateEffect::Nothing
        } else {
            UpdateEffect::Change
        };

        Ok(AdmittedUpdate {
            wanted,
            charged,
            consequence,
        })
    }

    /// Restores the statuses of claims that the client has omitted. Decoding has also dropped those that it has emptied.
    fn keep_claim_statuses(&self, wanted: &mut Tree) {
        let gates = self.context.catalog.gates;

        for path in preview::omitted_claim_statuses(gates, &self.kind.resource, self.sub, wanted, &self.old) {
            let is_emptied = tree::at(&self.context.empties.get().lists().put_back(wanted), path).is_some();

            if !is_emptied {
                tree::carry_over(wanted, &self.old, path);
            }
        }
    }

    /// Applies the validation of the kind, and passes its warnings on to the client.
    fn validate(&self, wanted: &Tree) -> ApiResult<()> {
        let context = self.context;
        let kind = self.kind;
        let gates = context.catalog.gates;

        let (errors, warnings) = context.validating(kind, || {
            let empties = context.empties.get().lists();

            preview::validating(gates, &kind.resource, wanted, Some(&self.old), || {
                write::review_update(&*kind.strategy, self.sub, &empties.put_back(wanted), &self.old)
            })
        })?;

        for warning in warnings {
            context.warnings.add(warning);
        }

        let errors = gates.relax(&kind.resource, errors);
        let errors = preview::correct(gates, &kind.resource, wanted, Some(&self.old), errors);

        if !errors.is_empty() {
            let (kind_name, group) = kind.strategy.error_kind();
            return Err(ApiError::invalid(
                group,
                kind_name,
                &context.info.path_name,
                &errors,
            ));
        }

        if self.sub != Subresource::Status || kind.strategy.status_warns() {
            for warning in kind.strategy.warnings(wanted, Some(&self.old)) {
                context.warnings.add(warning);
            }
        }

        Ok(())
    }

    fn check_preconditions(&self, wanted: &mut Tree, patched: bool) -> ApiResult<()> {
        let uid = tree::str_at(wanted, "metadata.uid");

        // A patch changes the stored object, so it can also contain another UID, which validation then
        // refuses.
        if !patched && !uid.is_empty() && uid != &*self.entry.object.uid {
            return Err(other_uid(self.context, self.kind, uid, &self.entry.object.uid));
        }

        let revision = tree::str_at(wanted, "metadata.resourceVersion");
        let resource = &self.kind.group_resource;
        let name = &self.context.info.path_name;

        if !revision.is_empty() {
            let number = parse_uint(revision).map_err(ApiError::Plain)?;

            if number != 0 && number != self.entry.revision.0 {
                return Err(ApiError::conflict(resource, name, MODIFIED));
            }
        }

        if matches!(revision, "" | "0") {
            if !self.kind.strategy.allow_unconditional_update() {
                return Err(ApiError::invalid(
                    &resource.group,
                    &resource.resource,
                    name,
                    &[meta::missing_resource_version()],
                ));
            }

            crate::resources::storage::codec::set_revision(wanted, self.entry.revision);
        }

        Ok(())
    }

    /// Refuses a result that lacks a part of the stored object without the writer's knowledge.
    fn check_is_whole(&self, wanted: &Tree) -> ApiResult<()> {
        if wanted["metadata"]["annotations"].get(TRUNCATED).is_some()
            && self.context.server.codec.is_too_deep(self.entry)
        {
            return Err(ApiError::Unprocessable(format!(
                "the stored object has {}, and this update would drop the deeper ones: delete the object, or remove the \
                 annotation {TRUNCATED} to accept that",
                TreeLimitError::Depth(OBJECT.depth)
            )));
        }

        Ok(())
    }

    /// Refuses a result that exceeds the limits. An object that is larger since an earlier release can be changed as long as it does
    /// not grow.
    fn check_size(&self, wanted: &Tree) -> ApiResult<()> {
        if OBJECT.check(wanted).is_ok() {
            return Ok(());
        }

        let limits = OBJECT.max(TreeSize::of(&self.old));
        limits.check(wanted).map_err(ApiError::too_large)
    }

    /// Whether a custom resource is stored in another version, or with other defaults and fields, than its definition now
    /// demands. Clients migrate objects with updates that change nothing.
    fn is_outdated(&self, key: &Key) -> ApiResult<bool> {
        let kind = self.kind;
        let stored = &self.entry.object;
        let codec = &self.context.server.codec;

        if kind.custom.is_none() {
            return Ok(false);
        }

        if stored.version != kind.stored.api_version {
            return Ok(true);
        }

        if !kind.converts || kind.translation.is_some() {
            return Ok(false);
        }

        let rewritten = codec.object(kind, key.clone(), &self.old)?;
        Ok(codec.stored_tree(&rewritten)? != codec.stored_tree(stored)?)
    }

    async fn store(
        &self,
        key: &Key,
        wanted: Tree,
        consequence: UpdateEffect,
        effects: AdmissionEffects,
    ) -> ApiResult<UpdateOutcome> {
        self.check_is_whole(&wanted)?;

        if self.options.dry_run {
            self.check_size(&wanted)?;

            let read = Box::pin(conversion::as_if_stored(
                &self.context.server,
                self.kind,
                key.clone(),
                wanted,
            ));

            return Ok(UpdateOutcome::Written(WriteOutcome::NotStored(read.await?)));
        }

        if consequence == UpdateEffect::Deletion {
            self.check_size(&wanted)?;
            return Box::pin(self.finish(key, wanted, effects)).await;
        }

        if consequence == UpdateEffect::Nothing && !self.is_outdated(key)? {
            return Ok(UpdateOutcome::Written(WriteOutcome::Updated(self.entry.clone())));
        }

        // The tree is much larger than its encoding, and is not kept while the write is replicated.
        let check_size = || self.check_size(&wanted);
        let object = create::encode(self.context, self.kind, key.clone(), &wanted, check_size).await?;
        drop(wanted);

        let (preconditions, operations) = effects.with(mvcc::WriteOperation::Put(object));

        match propose(self.context, preconditions, operations).await? {
            ProposalOutcome::Applied(entries, _) => {
                let entry = entries.into_iter().last().expect("one entry for each operation");
                let entry = create::in_version(self.context, self.kind, entry).await?;
                Ok(UpdateOutcome::Written(WriteOutcome::Updated(entry)))
            }
            ProposalOutcome::Refused(index) => Ok(UpdateOutcome::of_failed_precondition(index)),
        }
    }

    /// Deletes an object whose last finalizer the update removed.
    async fn finish(&self, key: &Key, wanted: Tree, effects: AdmissionEffects) -> ApiResult<UpdateOutcome> {
        let (preconditions, operations) = effects.with(mvcc::WriteOperation::Delete(key.clone()));

        match propose(self.context, preconditions, operations).await? {
            ProposalOutcome::Applied(..) => Ok(UpdateOutcome::Written(WriteOutcome::NotStored(wanted))),
            ProposalOutcome::Refused(index) => Ok(UpdateOutcome::of_failed_precondition(index)),
        }
    }
}

/// Whether no finalizers are left in the spec of a namespace. Always true for other kinds.
pub(super) fn namespace_is_finished(kind: &ServedKind, tree: &Tree) -> bool {
    &*kind.stored_as != "namespaces" || tree::list_at(tree, "spec.finalizers").is_empty()
}

/// The error for a body with the UID of another object; the message is that of upstream's storage.
fn other_uid(context: &RequestContext, kind: &ServedKind, wanted: &str, have: &str) -> ApiError {
    failed_precondition(kind, &context.key(kind), "UID", wanted, have)
}

/// The error of upstream's storage for a field of the metadata that does not have the wanted value.
pub(super) fn failed_precondition(
    kind: &ServedKind,
    key: &Key,
    field: &str,
    wanted: &str,
    have: &str,
) -> ApiError {
    let text = format!(
        "StorageError: invalid object, Code: 4, Key: {}, ResourceVersion: 0, AdditionalErrorMsg: Precondition failed: {field} in precondition: {wanted}, {field} in object meta: {have}",
        storage_path(kind, key)
    );

    ApiError::conflict(&kind.group_resource, &key.name, text)
}

/// The path of the object in upstream's storage, for its error messages.
fn storage_path(kind: &ServedKind, key: &Key) -> String {
    let mut segments = vec!["/registry"];

    if kind.custom.is_some() {
        segments.push(&kind.resource.group);
    }

    segments.push(&kind.resource.plural);

    if !key.namespace.is_empty() {
        segments.push(&key.namespace);
    }

    segments.push(&key.name);
    segments.join("/")
}
