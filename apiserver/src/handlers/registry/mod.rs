//! Handlers for all resources: create, get, list, watch, update, patch, delete, deletecollection and the
//! subresources of objects. What differs between kinds is in their strategies; the renderer encodes
//! responses.
//!
//! [`serve`] selects the handler of a verb. Each write reads one view of the store, decides on it, and proposes a transaction
//! whose preconditions say what it has read. If the store refuses the transaction, the handler starts again. [`create`] is the
//! shortest example.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/handlers`, `k8s.io/apiserver/pkg/registry/generic/registry`.

mod apply;
mod body;
mod capacity;
mod chunks;
mod components;
mod continue_token;
mod create;
mod delete;
mod delete_collection;
mod get;
mod lean;
mod list;
mod managed;
mod owners;
mod patch;
mod pod_facts;
mod pods;
pub(crate) mod propose;
mod reclaiming;
mod remaining;
pub(crate) mod reviews;
pub(crate) mod route;
mod scale;
pub(crate) mod socket;
mod token;
mod update;
mod watch;

pub(crate) use body::decode as decode_body;
pub(crate) use continue_token::ContinueToken;
pub(crate) use create::{check_namespace, create_tree};
pub(crate) use managed::on_create as record_creator;

use crate::handlers::history;
use crate::polling::in_box;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::{AcceptedMedia, OfferedMedia, ResponseShape};
use crate::resources::encoding::render::{IncludeObjectPolicy, ObjectRenderer};
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::status::ApiResult;
use crate::resources::storage::codec::ResponseContent;
use crate::state::context::RequestContext;
use bytes::Bytes;
use futures::future::BoxFuture;
use kinds::Subresource;
use mvcc::{Entry, Key};
use route::{ResourceOperation, ResourceVerb};
use schema::Tree;
use std::sync::Arc;

/// The result of a write.
pub(crate) enum WriteOutcome {
    /// A new object was stored.
    Created(Arc<Entry>),
    /// The object was updated, or nothing changed.
    Updated(Arc<Entry>),
    /// A dry run would have created this object.
    WouldCreate(Tree),
    /// The result of the dry run of an update, or the last content of an object that an update has deleted.
    NotStored(Tree),
}

/// Handles a request for a resource or a subresource of an object.
pub(crate) async fn serve(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    target: ResourceOperation,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    if let Some(text) = kind.strategy.deprecation() {
        context.warnings.add(text);
    }

    if kind.resource.plural == components::PLURAL && kind.resource.group.is_empty() {
        return components::serve(context, kind, target.verb);
    }

    let is_read = matches!(target.verb, ResourceVerb::Get | ResourceVerb::List);
    let has_history = is_read && target.sub != Subresource::Scale;
    history::check_query(context, has_history)?;

    match target.verb {
        ResourceVerb::Create | ResourceVerb::Update | ResourceVerb::Patch | ResourceVerb::Delete => {
            propose::confirmed_by_write(context, || handler(context, kind, target, bytes.clone())).await
        }
        _ => handler(context, kind, target, bytes).await,
    }
}

/// Each handler is boxed; otherwise the future of a GET would be as large as that of the largest handler.
fn handler<'a>(
    context: &'a RequestContext,
    kind: &'a Arc<ServedKind>,
    target: ResourceOperation,
    bytes: Bytes,
) -> BoxFuture<'a, ApiResult<ApiResponse>> {
    match (target.verb, target.sub) {
        (ResourceVerb::Get, Subresource::Scale) => in_box(|| scale::get(context, kind)),
        (ResourceVerb::Update, Subresource::Scale) => in_box(|| scale::update(context, kind, bytes)),
        (ResourceVerb::Patch, Subresource::Scale) => in_box(|| scale::patch(context, kind, bytes)),
        (ResourceVerb::Create, Subresource::Binding) => in_box(|| pods::bind(context, kind, bytes)),
        (ResourceVerb::Create, Subresource::Eviction) => in_box(|| pods::evict(context, kind, bytes)),
        (ResourceVerb::Create, Subresource::Token) => in_box(|| token::create(context, kind, bytes)),
        (ResourceVerb::Get, _) if context.query.first("history").is_some() => {
            in_box(|| history::report(context, kind))
        }
        (ResourceVerb::Get, _) => in_box(|| get::get(context, kind)),
        (ResourceVerb::List, _) => in_box(|| list::list(context, kind)),
        (ResourceVerb::Watch, _) => in_box(|| watch::watch(context, kind)),
        (ResourceVerb::Create, _) => in_box(|| create::create(context, kind, bytes)),
        (ResourceVerb::Update, sub) => in_box(|| update::update(context, kind, sub, bytes)),
        (ResourceVerb::Patch, sub) => in_box(|| patch::patch(context, kind, sub, bytes)),
        (ResourceVerb::Delete, _) => in_box(|| delete::delete(context, kind, bytes)),
        (ResourceVerb::DeleteCollection, _) => {
            in_box(|| delete_collection::delete_collection(context, kind, bytes))
        }
    }
}

/// Returns `first` on the first call and the result of `again` on each further one: most writes need only one
/// attempt.
fn first_then(first: Tree, again: impl Fn() -> ApiResult<Tree>) -> impl FnMut() -> ApiResult<Tree> {
    let mut first = Some(first);

    move || match first.take() {
        Some(tree) => Ok(tree),
        None => again(),
    }
}

impl RequestContext {
    /// The namespace of the stored object; empty for cluster-scoped objects, including Namespaces.
    pub(crate) fn namespace(&self) -> &str {
        if self.info.in_namespace {
            &self.info.namespace
        } else {
            ""
        }
    }

    /// The key of the object in the request path.
    pub(crate) fn key(&self, kind: &ServedKind) -> Key {
        Key::new(
            kind.stored_as.clone(),
            self.namespace(),
            self.info.path_name.as_str(),
        )
    }

    /// Negotiates the format of a response with one object.
    pub(crate) fn accept_object(&self) -> ApiResult<AcceptedMedia> {
        self.negotiate(OfferedMedia {
            table: true,
            partial: true,
            partial_list: true,
            watch: false,
        })
    }

    /// A renderer for a kind and the accepted format.
    pub(crate) fn renderer<'a>(
        &'a self,
        kind: &'a ServedKind,
        accepted: AcceptedMedia,
    ) -> ApiResult<ObjectRenderer<'a>> {
        let include = if matches!(accepted.shape, ResponseShape::Table(_)) {
            IncludeObjectPolicy::parse(self.query.text("includeObject"))?
        } else {
            IncludeObjectPolicy::Metadata
        };

        Ok(ObjectRenderer {
            codec: &self.server.codec,
            forms: &self.server.forms,
            kind,
            accepted,
            include,
            now: self.now,
            is_lean: false,
        })
    }

    /// A response with one object.
    pub(crate) fn show(
        &self,
        kind: &ServedKind,
        accepted: AcceptedMedia,
        code: u16,
        content: ResponseContent<'_>,
    ) -> ApiResult<ApiResponse> {
        let body = self.renderer(kind, accepted)?.single(content)?;
        Ok(self.reply(code, accepted, body))
    }

    /// A response with an object that may have been converted just now. Encodings of earlier answers of the webhook are not
    /// used.
    pub(crate) fn show_fresh(
        &self,
        kind: &ServedKind,
        accepted: AcceptedMedia,
        code: u16,
        entry: &Entry,
    ) -> ApiResult<ApiResponse> {
        if kind.translation.is_none() {
            let content = ResponseContent::Entry(entry, entry.revision);
            return self.show(kind, accepted, code, content);
        }

        let tree = self.server.codec.tree(kind, entry, entry.revision)?;
        self.show(kind, accepted, code, ResponseContent::Tree(&tree))
    }

    /// The response to a write.
    pub(crate) fn show_written(
        &self,
        kind: &ServedKind,
        accepted: AcceptedMedia,
        written: &WriteOutcome,
    ) -> ApiResult<ApiResponse> {
        match written {
            WriteOutcome::Created(entry) => {
                self.created.get_or_init(|| entry.object.key.name.clone());
                self.show_fresh(kind, accepted, 201, entry)
            }
            WriteOutcome::Updated(entry) => self.show_fresh(kind, accepted, 200, entry),
            WriteOutcome::WouldCreate(tree) => self.show(kind, accepted, 201, ResponseContent::Tree(tree)),
            WriteOutcome::NotStored(tree) => self.show(kind, accepted, 200, ResponseContent::Tree(tree)),
        }
    }
}
