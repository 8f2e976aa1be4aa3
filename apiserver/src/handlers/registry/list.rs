//! GET of a collection: selects the revision and the items, and splits lists into pages.

use super::continue_token::ContinueToken;
use super::pod_facts;
use super::propose::{linearizable, view_at_least};
use super::remaining::stored_bytes;
use crate::handlers::custom::conversion;
use crate::handlers::history;
use crate::handlers::registry::chunks;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::{OfferedMedia, ResponseShape};
use crate::resources::encoding::render::ListMeta;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::{ListOptions, ResourceVersionMatch};
use crate::resources::request::query::parse_uint;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::StorageCodec;
use crate::state::context::RequestContext;
use kinds::preview::is_new_selector;
use mvcc::{Entry, Key, Revision, View};
use schema::Tree;
use schema::go::quote;
use schema::selectors::fields::FieldSelector;
use std::sync::Arc;

/// The objects that a list, watch or deletecollection request selects.
pub(super) struct ListSelection {
    /// Name of the kind in the store.
    pub(super) resource: Arc<str>,
    /// The namespace from the path or a field selector; `None` selects all namespaces.
    pub(super) namespace: Option<Arc<str>>,
    /// The name from the path or a field selector.
    pub(super) name: Option<String>,
    pub(super) options: ListOptions,
    is_namespaced: bool,
    /// The kind, if its objects have to be read to compare selected fields.
    read: Option<(StorageCodec, Arc<ServedKind>)>,
}

impl ListSelection {
    /// Checks the field selector against the kind and translates its fields to their stored names.
    pub(super) fn new(
        context: &RequestContext,
        kind: &Arc<ServedKind>,
        mut options: ListOptions,
    ) -> ApiResult<Self> {
        for term in &mut options.fields.terms {
            if !context.catalog.gates.is_preview || !is_new_selector(&kind.resource, &term.field) {
                term.field = stored_field(kind, &term.field)?;
            }
        }

        let selected = options.fields.required("metadata.namespace");
        let selected = selected.filter(|namespace| kind.resource.namespaced && !namespace.is_empty());

        let namespace = if context.info.in_namespace {
            Some(context.info.namespace.as_str())
        } else {
            selected
        };

        let namespace = namespace.map(Arc::from);
        let selected = options.fields.required("metadata.name").map(str::to_owned);

        let name = if context.info.path_name.is_empty() {
            selected
        } else {
            Some(context.info.path_name.clone())
        };

        let is_read = options
            .fields
            .terms
            .iter()
            .any(|term| may_need_object(kind, &term.field));

        let read = is_read.then(|| (context.server.codec.clone(), kind.clone()));

        Ok(Self {
            resource: kind.stored_as.clone(),
            namespace,
            name,
            options,
            is_namespaced: kind.resource.namespaced,
            read,
        })
    }

    /// Whether an object is selected.
    pub(super) fn matches(&self, entry: &Entry) -> bool {
        self.matches_metadata(entry)
            && match &self.read {
                None => self.options.fields.matches(|field| field_value(entry, field)),
                Some((codec, kind)) if kind.custom.is_none() => {
                    matches_built_in(codec, kind, entry, &self.options.fields)
                }
                Some((codec, kind)) => matches_custom(codec, kind, entry, &self.options.fields),
            }
    }

    /// Whether an object has the selected name and labels.
    fn matches_metadata(&self, entry: &Entry) -> bool {
        let named = self
            .name
            .as_ref()
            .is_none_or(|name| **name == *entry.object.key.name);

        named
            && self
                .options
                .labels
                .matches(|key| entry.object.label(key).map(|value| &**value))
    }

    /// Whether objects may have to be decoded to compare their fields.
    pub(super) fn decodes(&self) -> bool {
        self.read.is_some()
    }

    /// The kind, if a conversion webhook has to be asked for the values of the selected fields.
    pub(super) fn translated(&self) -> Option<&Arc<ServedKind>> {
        self.read
            .as_ref()
            .map(|(_, kind)| kind)
            .filter(|kind| kind.translation.is_some())
    }

    /// A stored attribute that all selected objects have, if possible one that is indexed and is not the phase.
    pub(super) fn attribute(&self) -> Option<(&str, &str)> {
        let terms = self.options.fields.terms.iter().filter(|term| {
            self.read
                .as_ref()
                .is_none_or(|(_, kind)| !may_need_object(kind, &term.field))
        });

        let exact =
            terms.filter(|term| term.equal && !term.value.is_empty() && !term.field.starts_with("metadata."));

        let pairs = exact.map(|term| (term.field.as_str(), term.value.as_str()));

        pairs.min_by_key(|(name, value)| {
            (
                !mvcc::is_indexed(&self.resource, name, value),
                *name == "status.phase",
            )
        })
    }

    /// Whether all objects in the scope are selected, so that the remaining items can be counted.
    fn is_whole(&self) -> bool {
        self.options.labels.is_everything() && self.options.fields.is_everything() && self.name.is_none()
    }

    /// The answer to a list whose objects a conversion webhook cannot convert. Upstream reads lists from a cache of each
    /// version, which is not ready as long as the webhook fails, so that clients try again. Only a page of all objects is
    /// read from the store, and its error is final.
    fn refused(&self, error: ApiError) -> ApiError {
        match error {
            ApiError::Plain(text) if self.options.limit == 0 || !self.is_whole() => {
                ApiError::TooManyRequests {
                    text,
                    causes: Vec::new(),
                    retry_after: 1,
                }
            }
            error => error,
        }
    }

    /// Whether an object is in the selected namespace.
    pub(super) fn in_scope(&self, key: &Key) -> bool {
        self.namespace
            .as_ref()
            .is_none_or(|namespace| *namespace == key.namespace)
    }
}

/// Whether stored objects can lack the attribute for a selected field.
fn may_need_object(kind: &ServedKind, field: &str) -> bool {
    match kind.custom {
        Some(_) => !field.starts_with("metadata."),
        None => is_new_selector(&kind.resource, field),
    }
}

/// Whether an object has the selected fields. It is decoded only if all fields that have attributes match.
fn matches_built_in(
    codec: &StorageCodec,
    kind: &ServedKind,
    entry: &Entry,
    selector: &FieldSelector,
) -> bool {
    let mut stored = selector
        .terms
        .iter()
        .filter(|term| !may_need_object(kind, &term.field));
    let mut others = selector
        .terms
        .iter()
        .filter(|term| may_need_object(kind, &term.field));

    if !stored.all(|term| (field_value(entry, &term.field).unwrap_or_default() == term.value) == term.equal) {
        return false;
    }

    let object = codec.tree(kind, entry, entry.revision).unwrap_or_default();
    others.all(|term| (kinds::tree::str_at(&object, &term.field) == term.value) == term.equal)
}

/// Whether a custom resource has the selected fields. An object that was stored before a field became selectable is decoded.
fn matches_custom(codec: &StorageCodec, kind: &ServedKind, entry: &Entry, selector: &FieldSelector) -> bool {
    let Some(custom) = &kind.custom else { return false };
    let mut decoded: Option<Tree> = None;

    selector.terms.iter().all(|term| {
        let stored = custom
            .indexed(&term.field)
            .and_then(|name| entry.object.attribute(name));

        let value = match field_value(entry, &term.field).filter(|_| term.field.starts_with("metadata.")) {
            Some(value) => value.to_owned(),
            None => match stored {
                Some(value) => value.to_string(),
                None => {
                    let read = || codec.tree(kind, entry, entry.revision).unwrap_or_default();
                    custom.field(&term.field, decoded.get_or_insert_with(read))
                }
            },
        };

        (value == term.value) == term.equal
    })
}

fn field_value<'a>(entry: &'a Entry, field: &str) -> Option<&'a str> {
    Some(match field {
        "metadata.name" => &entry.object.key.name,
        "metadata.namespace" => &entry.object.key.namespace,
        other => entry.object.attribute(other)?,
    })
}

/// Returns the stored name of a field, or an error if the kind has no such field selector.
fn stored_field(kind: &ServedKind, field: &str) -> ApiResult<String> {
    if let Some(stored) = kind.strategy.stored_field(field) {
        return Ok(stored.to_owned());
    }

    if kind.custom.is_none() && kind.strategy.selectable().is_empty() {
        // Kinds without field selectors of their own share a conversion that also accepts metadata.namespace
        // for cluster-scoped kinds.
        if field == "metadata.namespace" {
            return Ok(field.to_owned());
        }

        let text = format!(
            "{} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
            quote(field)
        );

        return Err(ApiError::BadRequest(text));
    }

    // Two kinds have different error messages in upstream.
    Err(ApiError::BadRequest(match kind.resource.kind.as_str() {
        word @ "ResourceSlice" if kind.custom.is_none() => {
            format!(
                "field label not supported for {}, Kind={word}: {field}",
                kind.api_version
            )
        }
        "Job" if kind.custom.is_none() => format!("field label {} not supported for Job", quote(field)),
        _ => format!("field label not supported: {field}"),
    }))
}

/// One page of a list.
pub(super) struct ListPage {
    pub(super) items: Vec<Arc<Entry>>,
    /// Start of the next page, if there is one.
    pub(super) next: Option<String>,
    /// Number of items on the following pages, if known.
    pub(super) remaining: Option<usize>,
}

/// Namespace and name of the last item before a page.
type ListPosition = (String, String);

/// Responds with a list.
pub(super) async fn list(context: &RequestContext, kind: &Arc<ServedKind>) -> ApiResult<ApiResponse> {
    let accepted = context.negotiate(OfferedMedia {
        table: true,
        partial: true,
        partial_list: true,
        watch: false,
    })?;

    let selection = ListSelection::new(context, kind, ListOptions::parse(&context.query, false)?)?;

    let refused = |error| {
        if kind.translation.is_some() {
            selection.refused(error)
        } else {
            error
        }
    };

    let (mut items, meta) = select(context, &selection).await.map_err(refused)?;

    if accepted.shape == ResponseShape::Full {
        context.server.codec.check_readable(kind, &items)?;
    }

    if kind.translation.is_some() && !accepted.shape.is_metadata() {
        context.keep(stored_bytes(&items))?;

        items = conversion::all(&context.server, kind, items)
            .await
            .map_err(refused)?;
    }

    if let Some(node) =
        pod_facts::NodeReader::of(context, kind, selection.options.fields.required("spec.nodeName"))
    {
        return Ok(context.reply(
            200,
            accepted,
            node.list(context.renderer(kind, accepted)?, &items, &meta)?,
        ));
    }

    chunks::list(context, kind, accepted, items, &meta).await
}

/// The objects of one page as the options demand, which may name a revision or continue an earlier page.
pub(super) async fn select(
    context: &RequestContext,
    selection: &ListSelection,
) -> ApiResult<(Vec<Arc<Entry>>, ListMeta)> {
    let token = resume_token(&selection.options)?;
    let (view, paged) = view(context, selection, token.as_ref()).await?;
    let after = token.as_ref().map(|token| place(selection, &token.start));

    // A token for this revision has the number of items on the previous pages. For a token that continues at
    // the newest revision, that number may be wrong.
    let passed = token
        .as_ref()
        .map_or(Some(0), |token| token.passed.filter(|_| token.revision > 0));

    let converted = match selection.translated() {
        None => None,
        Some(kind) => {
            let found = candidates(&view, selection, after.as_ref().map(names));

            let found: Vec<_> = found
                .filter(|entry| selection.matches_metadata(entry))
                .cloned()
                .collect();

            context.keep(stored_bytes(&found))?;
            Some(conversion::all(&context.server, kind, found).await?)
        }
    };

    let page = page(
        &view,
        selection,
        after.as_ref(),
        passed,
        paged,
        converted.as_deref(),
    );

    let passed = passed.map(|passed| passed.saturating_add(page.items.len()));
    let revision = view.revision();
    let token_revision = i64::try_from(revision.0).unwrap_or(i64::MAX);

    let meta = ListMeta {
        revision,
        resume: page.next.map(|start| {
            ContinueToken {
                revision: token_revision,
                start,
                passed,
            }
            .encode()
        }),
        remaining: page.remaining,
    };

    Ok((page.items, meta))
}

fn resume_token(options: &ListOptions) -> ApiResult<Option<ContinueToken>> {
    if options.resume.is_empty() {
        return Ok(None);
    }

    let token = ContinueToken::decode(&options.resume).map_err(ApiError::BadRequest)?;

    if !matches!(options.revision.as_str(), "" | "0") {
        return Err(ApiError::BadRequest(
            "specifying resource version is not allowed when using continue".into(),
        ));
    }

    Ok(Some(token))
}

/// The store view for a list, and whether `limit` applies.
async fn view(
    context: &RequestContext,
    selection: &ListSelection,
    token: Option<&ContinueToken>,
) -> ApiResult<(View, bool)> {
    let options = &selection.options;

    if context.query.first("at").is_some() {
        let namespace = selection.namespace.as_deref();
        let name = selection.name.as_deref();

        return Ok((
            history::view(context, &selection.resource, namespace, name).await?,
            false,
        ));
    }

    if let Some(token) = token {
        return Ok((
            resumed_view(context, selection, token).await?,
            options.revision.is_empty(),
        ));
    }

    if options.revision.is_empty() {
        return Ok((linearizable(context).await?, true));
    }

    let revision = parse_uint(&options.revision).map_err(|why| {
        ApiError::BadRequest(format!(
            "invalid resource version: resourceVersion: Invalid value: {}: {why}",
            quote(&options.revision)
        ))
    })?;

    if revision == 0 {
        return Ok((context.server.store.view(), false));
    }

    let exact = options.matching == Some(ResourceVersionMatch::Exact)
        || (options.matching.is_none() && options.limit > 0);

    let newest = view_at_least(context, revision).await?;

    if !exact {
        return Ok((newest, true));
    }

    let old = old_view(context, selection, Revision(revision)).ok_or_else(|| ApiError::Expired {
        text: "The resourceVersion for the provided list is too old.".into(),
        resume: None,
    })?;

    Ok((old, true))
}

/// The view at a revision, unless it is compacted or the user may not read that far back.
fn old_view(context: &RequestContext, selection: &ListSelection, revision: Revision) -> Option<View> {
    let is_allowed = history::HistoryLimit::of(context, &selection.resource).includes(
        context,
        &selection.resource,
        revision,
    ) && revision >= context.server.reset_at();

    is_allowed
        .then(|| context.server.store.view_at(revision).ok())
        .flatten()
}

async fn resumed_view(
    context: &RequestContext,
    selection: &ListSelection,
    token: &ContinueToken,
) -> ApiResult<View> {
    let Ok(revision) = u64::try_from(token.revision) else {
        return linearizable(context).await;
    };

    view_at_least(context, revision).await?;
    let server = &context.server;

    let old = if server.ages.is_expired(revision) {
        None
    } else {
        old_view(context, selection, Revision(revision))
    };

    old.ok_or_else(|| ApiError::Expired {
        text: "The provided continue parameter is too old to display a consistent list result. You can start a new list without the continue parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - objects that were created, modified, or deleted between the time the first chunk was returned and now may show up in the list.".into(),
        resume: Some(ContinueToken { revision: -1, start: token.start.clone(), passed: None }.encode()),
    })
}

/// The last item before a page. A token contains the name for a list of one namespace, otherwise
/// `namespace/name`.
fn place(selection: &ListSelection, start: &str) -> ListPosition {
    match &selection.namespace {
        Some(namespace) => (namespace.to_string(), start.to_owned()),
        None => start.split_once('/').map_or_else(
            || (String::new(), start.to_owned()),
            |(namespace, name)| (namespace.to_owned(), name.to_owned()),
        ),
    }
}

fn start_of(selection: &ListSelection, key: &Key) -> String {
    match selection.namespace {
        None if !key.namespace.is_empty() => format!("{}/{}", key.namespace, key.name),
        _ => key.name.to_string(),
    }
}

fn names(place: &ListPosition) -> (&str, &str) {
    (&place.0, &place.1)
}

/// The page after `after`. `passed` is the number of items on the previous pages, if known. `converted` contains the objects
/// after `after` if their fields are known only to a conversion webhook.
fn page(
    view: &View,
    selection: &ListSelection,
    after: Option<&ListPosition>,
    passed: Option<usize>,
    limited: bool,
    converted: Option<&[Arc<Entry>]>,
) -> ListPage {
    let limit = if limited {
        usize::try_from(selection.options.limit).unwrap_or(0)
    } else {
        0
    };

    let all = selection.is_whole();

    let mut found: Box<dyn Iterator<Item = &Arc<Entry>>> = match converted {
        Some(converted) => Box::new(converted.iter()),
        None => candidates(view, selection, after.map(names)),
    };

    let mut items: Vec<Arc<Entry>> = Vec::new();

    for entry in found.by_ref().filter(|entry| all || selection.matches(entry)) {
        if limit > 0 && items.len() == limit {
            let last = items.last().map(|entry| start_of(selection, &entry.object.key));
            let whole = || view.count(&selection.resource, selection.namespace.as_deref());

            let remaining = all.then(|| match passed {
                Some(passed) => whole().saturating_sub(passed.saturating_add(items.len())),
                None => 1 + found.count(),
            });

            return ListPage {
                items,
                next: last,
                remaining,
            };
        }

        items.push(entry.clone());
    }

    ListPage {
        items,
        next: None,
        remaining: None,
    }
}

/// The objects that can match the selection: the one with its name, those with the value of an indexed field, or else all in the
/// scope.
pub(super) fn candidates<'a>(
    view: &'a View,
    selection: &ListSelection,
    after: Option<(&str, &str)>,
) -> Box<dyn Iterator<Item = &'a Arc<Entry>> + Send + 'a> {
    let namespace = selection.namespace.as_deref();
    let scope = namespace.or((!selection.is_namespaced).then_some(""));

    if let (Some(namespace), Some(name), None) = (scope, &selection.name, after) {
        return Box::new(view.find(&selection.resource, namespace, name).into_iter());
    }

    match (selection.attribute(), after) {
        (Some((name, value)), None) if mvcc::is_indexed(&selection.resource, name, value) => {
            Box::new(view.by_attribute_in(&selection.resource, namespace, name, value))
        }
        _ => Box::new(view.list(&selection.resource, namespace, after)),
    }
}
