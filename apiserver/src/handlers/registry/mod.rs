//! Handlers for all resources: create, get, list, watch, update, patch, delete, deletecollection and the
//! subresources of objects. What differs between kinds is in their strategies; the renderer encodes
//! responses.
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
use crate::resources::catalog::Kind;
use crate::resources::encoding::negotiate::{Accepted, Offer, Shape};
use crate::resources::encoding::render::{Include, Renderer};
use crate::resources::encoding::reply::Reply;
use crate::resources::status::ApiResult;
use crate::resources::storage::codec::Content;
use crate::state::context::Context;
use bytes::Bytes;
use futures::future::BoxFuture;
use kinds::Subresource;
use mvcc::{Entry, Key};
use route::{ResourceOperation, Verb};
use schema::Tree;
use std::sync::Arc;

/// The result of a write.
pub(crate) enum WriteOutcome {
    /// A new object was stored.
    Created(Arc<Entry>),
    /// The object was updated, or nothing changed.
    Updated(Arc<Entry>),
    /// Nothing is stored: the result of a dry run, with whether the object would be created, or the last
    /// content of an object that was deleted by an update.
    Only(Tree, bool),
}

/// Handles a request for a resource or a subresource of an object.
pub(crate) async fn serve(
    context: &Context,
    kind: &Arc<Kind>,
    target: ResourceOperation,
    bytes: Bytes,
) -> ApiResult<Reply> {
    if let Some(text) = kind.strategy.deprecation() {
        context.warnings.add(text);
    }
    if kind.resource.plural == components::PLURAL && kind.resource.group.is_empty() {
        return components::serve(context, kind, target.verb);
    }
    history::check_query(
        context,
        matches!(target.verb, Verb::Get | Verb::List) && target.sub != Subresource::Scale,
    )?;
    // Each handler is boxed; otherwise the future of a GET would be as large as that of the largest handler.
    let answer: BoxFuture<'_, ApiResult<Reply>> = match (target.verb, target.sub) {
        (Verb::Get, Subresource::Scale) => in_box(|| scale::get(context, kind)),
        (Verb::Update, Subresource::Scale) => in_box(|| scale::update(context, kind, bytes)),
        (Verb::Patch, Subresource::Scale) => in_box(|| scale::patch(context, kind, bytes)),
        (Verb::Create, Subresource::Binding) => in_box(|| pods::bind(context, kind, bytes)),
        (Verb::Create, Subresource::Eviction) => in_box(|| pods::evict(context, kind, bytes)),
        (Verb::Create, Subresource::Token) => in_box(|| token::create(context, kind, bytes)),
        (Verb::Get, _) if context.query.first("history").is_some() => {
            in_box(|| history::report(context, kind))
        }
        (Verb::Get, _) => in_box(|| get::get(context, kind)),
        (Verb::List, _) => in_box(|| list::list(context, kind)),
        (Verb::Watch, _) => in_box(|| watch::watch(context, kind)),
        (Verb::Create, _) => in_box(|| create::create(context, kind, bytes)),
        (Verb::Update, sub) => in_box(|| update::update(context, kind, sub, bytes)),
        (Verb::Patch, sub) => in_box(|| patch::patch(context, kind, sub, bytes)),
        (Verb::Delete, _) => in_box(|| delete::delete(context, kind, bytes)),
        (Verb::DeleteCollection, _) => in_box(|| delete_collection::delete_collection(context, kind, bytes)),
    };
    answer.await
}

/// Returns `first` on the first call and the result of `again` on each further one: most writes need only one
/// attempt.
fn first_then(first: Tree, again: impl Fn() -> ApiResult<Tree>) -> impl FnMut() -> ApiResult<Tree> {
    let mut first = Some(first);
    move || first.take().map_or_else(&again, Ok)
}

impl Context {
    /// The namespace of the stored object; empty for cluster-scoped objects, including Namespaces.
    pub(crate) fn namespace(&self) -> &str {
        if self.info.in_namespace { &self.info.namespace } else { "" }
    }

    /// The key of the object in the request path.
    pub(crate) fn key(&self, kind: &Kind) -> Key {
        Key::new(kind.stored_as.clone(), self.namespace(), self.info.path_name.as_str())
    }

    /// Negotiates the format of a response with one object.
    pub(crate) fn accept_object(&self) -> ApiResult<Accepted> {
        self.negotiate(Offer { table: true, partial: true, partial_list: true, watch: false })
    }

    /// A renderer for a kind and the accepted format.
    pub(crate) fn renderer<'a>(&'a self, kind: &'a Kind, accepted: Accepted) -> ApiResult<Renderer<'a>> {
        let include = if matches!(accepted.shape, Shape::Table(_)) {
            Include::parse(self.query.text("includeObject"))?
        } else {
            Include::Metadata
        };
        let (codec, forms) = (&self.server.codec, &self.server.forms);
        Ok(Renderer { codec, forms, kind, accepted, include, now: self.now, is_lean: false })
    }

    /// A response with one object.
    pub(crate) fn show(
        &self,
        kind: &Kind,
        accepted: Accepted,
        code: u16,
        content: Content<'_>,
    ) -> ApiResult<Reply> {
        let body = self.renderer(kind, accepted)?.single(content)?;
        Ok(self.reply(code, accepted, body))
    }

    /// A response with an object that may have been converted just now. Encodings of earlier answers of the webhook are not
    /// used.
    pub(crate) fn show_fresh(
        &self,
        kind: &Kind,
        accepted: Accepted,
        code: u16,
        entry: &Entry,
    ) -> ApiResult<Reply> {
        if kind.translation.is_none() {
            return self.show(kind, accepted, code, Content::Entry(entry, entry.revision));
        }
        let tree = self.server.codec.tree(kind, entry, entry.revision)?;
        self.show(kind, accepted, code, Content::Tree(&tree))
    }

    /// The response to a write.
    pub(crate) fn show_written(
        &self,
        kind: &Kind,
        accepted: Accepted,
        written: &WriteOutcome,
    ) -> ApiResult<Reply> {
        match written {
            WriteOutcome::Created(entry) => {
                self.created.get_or_init(|| entry.object.key.name.clone());
                self.show_fresh(kind, accepted, 201, entry)
            }
            WriteOutcome::Updated(entry) => self.show_fresh(kind, accepted, 200, entry),
            WriteOutcome::Only(tree, created) => {
                self.show(kind, accepted, if *created { 201 } else { 200 }, Content::Tree(tree))
            }
        }
    }
}
