//! POST of a new object: generates names, sets UID and creation time, and checks that the object does not
//! exist. The strategy of the kind decides which objects are valid.

use super::propose::{OWN_PRECONDITION, ProposalOutcome, RETRIES_MAX, linearizable, propose};
use super::{WriteOutcome, body, managed, owners};
use crate::handlers::admission::{
    self, AdmissionEffects, AdmissionOperation, PluginRequest, WriteAttributes,
};
use crate::handlers::custom::conversion;
use crate::resources::catalog::{DEFINITIONS, NO_NAMESPACE, ServedKind};
use crate::resources::clock;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::{WriteOptions, WriteVerb};
use crate::resources::request::query::parse_uint;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::empties;
use crate::state::context::RequestContext;
use crate::state::reviewers::WriteAttempts;
use bytes::Bytes;
use json_tree::json;
use kinds::{Subresource, field, preview, tree, write};
use mvcc::{Entry, Key, Precondition};
use schema::Tree;
use schema::budget::OBJECT;
use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

/// Number of names tried for one `generateName`.
const NAMES_MAX: usize = 8;
/// Length of the generated suffix.
const SUFFIX: usize = 5;
/// Length at which the prefix of a generated name is cut off.
const PREFIX_MAX: usize = 58;
/// Some kinds allow any length of names. With three bytes for each, a name still fits into a request head of HTTP/2, so that
/// the object can be read and deleted.
const NAME_BYTES_MAX: usize = 4096;
/// Length of a JSON text up to which its tree has neither too many values nor too many bytes: each value takes two bytes of text, and
/// counts at most one byte for each level.
const SMALL_BYTES_MAX: usize = OBJECT.bytes / 128;

/// Creates the object in the request body.
pub(super) async fn create(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    crate::resources::encoding::negotiate::body_format(context.content_type())?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Create)?;

    let read = || -> ApiResult<Tree> {
        let mut tree = body::decode(context, kind, &bytes, options.validation)?;
        remove_system_fields(&mut tree);
        check_namespace(context, kind, &mut tree)?;
        context.was_sent(&tree);
        owners::deduplicate(context, &mut tree);
        managed::on_create(context, kind, &options, &mut tree);
        Ok(tree)
    };

    let written = create_with_managers(context, kind, read, &options).await?;
    context.show_written(kind, accepted, &written)
}

/// Removes fields that only the server sets, so that they get no field manager.
fn remove_system_fields(tree: &mut Tree) {
    let Some(Tree::Object(metadata)) = tree.get_mut("metadata") else {
        return;
    };

    for name in [
        "creationTimestamp",
        "uid",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
    ] {
        metadata.remove(name);
    }
}

/// Checks that the namespace in the body is that of the path, or sets it.
pub(crate) fn check_namespace(context: &RequestContext, kind: &ServedKind, tree: &mut Tree) -> ApiResult<()> {
    let requested = if kind.resource.namespaced {
        context.namespace()
    } else {
        NO_NAMESPACE
    };

    write::match_namespace(tree, requested).map_err(ApiError::BadRequest)
}

/// Creates a decoded object with defaults.
pub(crate) async fn create_tree(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    mut tree: Tree,
    options: &WriteOptions,
) -> ApiResult<WriteOutcome> {
    managed::on_create(context, kind, options, &mut tree);
    create_with_managers(context, kind, || Ok(tree.clone()), options).await
}

/// Creates an object whose managedFields are complete. `make` returns a new copy of the object for each
/// attempt; most creations need only one.
pub(super) async fn create_with_managers(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    mut make: impl FnMut() -> ApiResult<Tree>,
    options: &WriteOptions,
) -> ApiResult<WriteOutcome> {
    let mut taken_names = 0;
    let mut stale_attempts = 0;
    let mut tries = WriteAttempts::default();
    let mut identity = NewObjectIdentity::new(context);

    loop {
        let tree = make()?;

        if let Some(custom) = &kind.custom
            && custom.definition.terminating
        {
            return Err(definition_is_terminating(kind, &tree));
        }

        admission::await_default_account(context, kind, &tree).await;

        let is_name_generated = tree::str_at(&tree, "metadata.name").is_empty()
            && !tree::str_at(&tree, "metadata.generateName").is_empty();

        let outcome = attempt(context, kind, tree, options, &mut identity, &mut tries).await?;

        match outcome {
            CreateOutcome::Done(written) => return Ok(written),
            CreateOutcome::Taken(name) => {
                taken_names += 1;
                identity.suffix = None;

                if !is_name_generated {
                    return Err(ApiError::AlreadyExists {
                        resource: kind.group_resource.clone(),
                        name,
                    });
                }

                if taken_names == NAMES_MAX {
                    return Err(ApiError::NoFreeName {
                        resource: kind.group_resource.clone(),
                        name,
                    });
                }
            }
            CreateOutcome::Stale => {
                stale_attempts += 1;

                // Writers that depend on the same object, such as a quota, take turns instead of conflicting again.
                if tries.turn.is_none() {
                    tries.turn = Some(Box::pin(context.server.turns.take(&context.info.namespace)).await);
                }

                if stale_attempts == RETRIES_MAX {
                    return Err(ApiError::timed_out());
                }
            }
        }
    }
}

enum CreateOutcome {
    Done(WriteOutcome),
    /// The name is in use.
    Taken(String),
    /// Another object that the attempt depends on has changed.
    Stale,
}

/// Takes the object through the phases of [`admission`] and proposes it.
async fn attempt(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    tree: Tree,
    options: &WriteOptions,
    identity: &mut NewObjectIdentity,
    tries: &mut WriteAttempts,
) -> ApiResult<CreateOutcome> {
    let sub = Subresource::None;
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

    // Webhooks can take seconds, so they answer before the view is taken.
    let mut tree = admission::ask_to_mutate(subject, tree, None, tries).await?;

    let view = linearizable(context).await?;
    let mut effects = AdmissionEffects::requiring(Precondition::Absent(placeholder(kind)));
    let mut request = PluginRequest::new(context, kind, sub, operation, &view, dry_run, &mut effects);
    require_definition(&mut request, &tree)?;

    admission::mutate(&mut request, &mut tree, None)?;
    owners::deduplicate_admitted(context, &mut tree);
    prepare(context, kind, identity, &mut tree);
    admission::allocate(&mut request, &mut tree, None)?;

    validate(context, kind, &tree)?;
    admission::validate(&mut request, &tree, None)?;
    let charged = admission::charge(&mut request, &tree, None);
    kind.strategy.settle(&mut tree);

    let name = tree::str_at(&tree, "metadata.name");
    let namespace = tree::str_at(&tree, "metadata.namespace");
    let key = Key::new(kind.stored_as.clone(), namespace, name);
    let taken = view.entry(&key).map(|entry| existing(context, kind, entry));
    drop(view);

    // Upstream's order: webhooks and policies, quotas, and then the checks of the storage.
    admission::ask_to_validate(subject, &tree, None, tries).await?;
    charged?;

    if !dry_run {
        check_has_no_revision(&mut tree)?;
    }

    if let Some(taken) = taken {
        return taken;
    }

    store(context, kind, key, tree, effects, options).await
}

/// Sets the fields that the server and the strategy of the kind choose for a new object.
fn prepare(context: &RequestContext, kind: &ServedKind, identity: &mut NewObjectIdentity, tree: &mut Tree) {
    let now = clock::seconds(context.now);
    identity.assign(context, tree, &now);
    write::prepare_create(&*kind.strategy, context.catalog.gates, tree);

    if !context.empties.had_labels() {
        kind.strategy.inherit_labels(tree);
    }

    kind.strategy.stamp(Subresource::None, tree, None, &now);
}

/// Applies the validation of the kind. Only a valid object gets the warnings of the kind.
fn validate(context: &RequestContext, kind: &Arc<ServedKind>, tree: &Tree) -> ApiResult<()> {
    let gates = context.catalog.gates;

    let errors = context.validating(kind, || {
        preview::validating(gates, &kind.resource, tree, None, || {
            write::validate_create(&*kind.strategy, &context.empties.get().put_back(tree))
        })
    })?;

    let errors = gates.relax(&kind.resource, errors);
    let mut errors = preview::correct(gates, &kind.resource, tree, None, errors);
    let name = tree::str_at(tree, "metadata.name");

    if errors.is_empty() && name.len() > NAME_BYTES_MAX {
        let path = field::FieldPath::new("metadata.name");
        errors.push(field::too_long(&path, NAME_BYTES_MAX));
    }

    if !errors.is_empty() {
        let (kind_name, group) = kind.strategy.error_kind();
        return Err(ApiError::invalid(group, kind_name, name, &errors));
    }

    for warning in kind.strategy.warnings(tree, None) {
        context.warnings.add(warning);
    }

    Ok(())
}

/// As in upstream, a resourceVersion that is zero or not a number is dropped.
fn check_has_no_revision(tree: &mut Tree) -> ApiResult<()> {
    let revision = tree::str_at(tree, "metadata.resourceVersion");

    if !revision.is_empty() && parse_uint(revision).is_ok_and(|revision| revision != 0) {
        return Err(ApiError::Plain(
            "resourceVersion should not be set on objects to be created".into(),
        ));
    }

    tree::remove(tree, "metadata.resourceVersion");
    Ok(())
}

/// A precondition with this key is replaced once the name of the object is known.
fn placeholder(kind: &ServedKind) -> Key {
    let unknown_name = "";
    Key::new(kind.stored_as.clone(), NO_NAMESPACE, unknown_name)
}

async fn store(
    context: &RequestContext,
    kind: &ServedKind,
    key: Key,
    tree: Tree,
    mut effects: AdmissionEffects,
    options: &WriteOptions,
) -> ApiResult<CreateOutcome> {
    let check_size = || OBJECT.check(&tree).map_err(ApiError::too_large);

    if options.dry_run {
        check_size()?;
        let settled = empties::settled(&kind.schema, Cow::Owned(tree)).into_owned();
        let read = Box::pin(conversion::as_if_stored(&context.server, kind, key, settled));
        return Ok(CreateOutcome::Done(WriteOutcome::WouldCreate(read.await?)));
    }

    effects.preconditions[OWN_PRECONDITION] = Precondition::Absent(key.clone());
    let name = key.name.clone();

    // The tree is much larger than its encoding, and is not kept while the write is replicated.
    let object = encode(context, kind, key, &tree, check_size).await?;
    drop(tree);

    let (preconditions, operations) = effects.with(mvcc::WriteOperation::Put(object));

    match propose(context, preconditions, operations).await? {
        ProposalOutcome::Applied(entries, _) => {
            let entry = entries.into_iter().last().expect("one operation, one entry");
            let entry = in_version(context, kind, entry).await?;
            Ok(CreateOutcome::Done(WriteOutcome::Created(entry)))
        }
        ProposalOutcome::Refused(OWN_PRECONDITION) => Ok(CreateOutcome::Taken(name.to_string())),
        ProposalOutcome::Refused(_) => Ok(CreateOutcome::Stale),
    }
}

/// Encodes an object for the store. `check_size` walks the tree, which is needless if the encoding is short.
pub(super) async fn encode(
    context: &RequestContext,
    kind: &ServedKind,
    key: Key,
    tree: &Tree,
    check_size: impl FnOnce() -> ApiResult<()>,
) -> ApiResult<mvcc::StoredObject> {
    if kind.converts || kind.translation.is_some() {
        check_size()?;
        return Box::pin(conversion::object(&context.server, kind, key, tree)).await;
    }

    let object = context.server.codec.object(kind, key, tree);
    let is_small = matches!(&object, Ok(object) if object.bytes.len() <= SMALL_BYTES_MAX);

    if !is_small {
        check_size()?;
    }

    object
}

/// A stored object in the version of the request.
pub(super) async fn in_version(
    context: &RequestContext,
    kind: &ServedKind,
    entry: Arc<Entry>,
) -> ApiResult<Arc<Entry>> {
    if !kind.is_foreign(&entry.object) {
        return Ok(entry);
    }

    Box::pin(conversion::entry(&context.server, kind, &entry)).await
}

fn existing(context: &RequestContext, kind: &ServedKind, entry: &Entry) -> ApiResult<CreateOutcome> {
    let name = entry.object.key.name.to_string();

    if context.server.codec.deleted_version(entry)?.is_some() {
        return Err(ApiError::BeingDeleted {
            resource: kind.group_resource.clone(),
            name,
        });
    }

    Ok(CreateOutcome::Taken(name))
}

/// The generated parts of a new object. All attempts use the same ones.
struct NewObjectIdentity {
    uid: String,
    /// End of a generated name; another one when the name is in use.
    suffix: Option<String>,
}

impl NewObjectIdentity {
    fn new(context: &RequestContext) -> Self {
        Self {
            uid: clock::uid(&context.server.env),
            suffix: None,
        }
    }

    /// Sets the uid and the creation time, and the name if the client asks for a generated one.
    fn assign(&mut self, context: &RequestContext, tree: &mut Tree, now: &str) {
        static KEYS: LazyLock<[json_tree::JsonKey; 3]> =
            LazyLock::new(|| ["metadata", "uid", "creationTimestamp"].map(json_tree::JsonKey::from));

        let prefix = tree::str_at(tree, "metadata.generateName");

        if tree::str_at(tree, "metadata.name").is_empty() && !prefix.is_empty() {
            let short = match prefix.char_indices().nth(PREFIX_MAX) {
                Some((end, _)) => &prefix[..end],
                None => prefix,
            };

            let suffix = self
                .suffix
                .get_or_insert_with(|| clock::suffix(&context.server.env, SUFFIX));

            let name = [short, suffix.as_str()].concat();
            tree::set(tree, "metadata.name", name);
        }

        let [metadata_key, uid_key, created_key] = &*KEYS;

        if let Some(object) = tree.as_object_mut()
            && let Some(Tree::Object(metadata)) = object.get_key_mut(metadata_key)
        {
            metadata.put(uid_key.clone(), self.uid.as_str().into());
            metadata.put(created_key.clone(), now.into());
        } else {
            let metadata = json!({"uid": self.uid, "creationTimestamp": now});
            tree::set(tree, "metadata", metadata);
        }
    }
}

/// Makes the write depend on the definition of a custom resource. A request can wait for a webhook while the definition is
/// deleted. Its object would then stay in the store, and appear again with the next definition of this name.
fn require_definition(request: &mut PluginRequest<'_>, tree: &Tree) -> ApiResult<()> {
    let kind = request.kind;
    let view = request.view;

    if kind.custom.is_none() {
        return Ok(());
    }

    let entry = view
        .find(DEFINITIONS, NO_NAMESPACE, &kind.stored_as)
        .ok_or(ApiError::NoSuchResource)?;

    if entry.revision != kind.defined_at && request.context.server.codec.deleted_version(entry)?.is_some() {
        return Err(definition_is_terminating(kind, tree));
    }

    request.require(Precondition::AtRevision(entry.object.key.clone(), entry.revision));
    Ok(())
}

fn definition_is_terminating(kind: &ServedKind, tree: &Tree) -> ApiError {
    let text = "create not allowed while custom resource definition is terminating";
    ApiError::forbidden(&kind.group_resource, tree::str_at(tree, "metadata.name"), text)
}
