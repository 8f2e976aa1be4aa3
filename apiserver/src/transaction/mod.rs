//! Writes of several objects that are committed together or not at all. Each one is a request of its own through the whole
//! chain, with its authorization, admission and audit event, but its result is only staged.

mod undelete;

pub(crate) use undelete::undelete;

use crate::catalog::Kind;
use crate::context::Context;
use crate::identity::{Caller, Origin};
use crate::registry::propose::{Proposed, linearizable, propose};
use crate::request::query::escape;
use crate::status::{ApiError, ApiResult};
use crate::storage::staging::Staging;
use axum::body::Body;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT, WARNING};
use http::{Method, Request};
use http_body_util::BodyExt as _;
use kinds::tree;
use mvcc::{Entry, Key};
use schema::Tree;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of objects in one transaction. The size of the log's entries limits their sum. The changes fit into the backlog of a
/// watch, so one transaction does not end the watches of a resource.
const ITEMS_MAX: usize = 4000;
/// Number of times that all items are staged, if other writers keep changing the objects.
const ATTEMPTS_MAX: usize = 10;
/// Only the metadata of the answers is needed, and errors are sent as JSON.
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

/// Marks a request as a part of a transaction.
#[derive(Clone)]
pub(crate) struct Part(pub(crate) Arc<Staging>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    items: Vec<Item>,
}

/// An object with what to do with it.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Item {
    Apply(Tree),
    Create(Tree),
    Update(Tree),
    Delete(Tree),
    /// The Binding of a pod.
    Bind(Tree),
}

/// An item with its place in the API.
struct Step<'a> {
    item: &'a Item,
    kind: Arc<Kind>,
    key: Key,
}

/// Commits the items of a request body.
pub(crate) async fn serve(context: &Context, body: &[u8]) -> ApiResult<Tree> {
    let Wanted { items } = serde_json::from_slice(body).map_err(|error| {
        ApiError::BadRequest(format!(
            "the body must have the form {{\"items\": [{{\"apply\": OBJECT}}, …]}}: {error}"
        ))
    })?;
    commit(context, &items).await
}

/// Whether the request only asks what would happen.
fn is_dry_run(query: &crate::request::query::Query) -> ApiResult<bool> {
    match query.first("dryRun") {
        None => Ok(false),
        Some("All") => Ok(true),
        Some(_) => Err(ApiError::BadRequest("the parameter dryRun must be All".into())),
    }
}

async fn commit(context: &Context, items: &[Item]) -> ApiResult<Tree> {
    if items.len() > ITEMS_MAX {
        return Err(ApiError::TooLarge(format!(
            "a transaction has at most {ITEMS_MAX} items, not {}",
            items.len()
        )));
    }
    let (dry_run, mut keys, mut steps) = (is_dry_run(&context.query)?, BTreeSet::new(), Vec::new());
    for (index, item) in items.iter().enumerate() {
        let refused = |why| ApiError::BadRequest(format!("nothing was changed: items[{index}] {why}"));
        let step = Step::of(context, item).map_err(refused)?;
        if !keys.insert(step.key.clone()) {
            return Err(refused(format!("repeats {}", step.name())));
        }
        steps.push(step);
    }
    for _ in 0..ATTEMPTS_MAX {
        let staging = Arc::new(Staging::new(linearizable(context).await?, dry_run));
        for step in &steps {
            step.stage(context, &staging).await?;
            staging.pin(step.key.clone());
        }
        let (preconditions, operations) = staging.finish();
        // Without writes, the items were decided on one state, which was the newest during this request.
        if dry_run || operations.is_empty() {
            return Ok(report(&steps, &staging, &[], None));
        }
        if let Proposed::Applied(entries, last) = propose(context, preconditions, operations).await? {
            return Ok(report(&steps, &staging, &entries, Some(last.0)));
        }
    }
    let (resource, text) =
        (crate::status::GroupResource::new("", "transactions"), "other writers keep changing its objects");
    Err(ApiError::conflict(&resource, "", format!("{text}; nothing was changed")))
}

fn report(steps: &[Step<'_>], staging: &Staging, written: &[Arc<Entry>], last: Option<u64>) -> Tree {
    let staged = staging.view();
    let revisions: std::collections::BTreeMap<_, _> =
        written.iter().map(|entry| (&entry.object.key, entry.revision)).collect();
    let item = |Step { item, kind, key }: &Step<'_>| {
        let (before, after) = (staging.base().entry(key), staged.entry(key));
        let result = match (before, after) {
            _ if matches!(item, Item::Delete(_)) => "deleted",
            (None, _) => "created",
            (Some(before), Some(after)) if before.revision == after.revision => "unchanged",
            _ => "configured",
        };
        let revision = after.and(revisions.get(key).or(before.map(|entry| &entry.revision)));
        json!({
            "apiVersion": kind.api_version, "kind": kind.resource.kind, "namespace": key.namespace, "name": key.name,
            "result": result, "resourceVersion": revision.map(ToString::to_string),
        })
    };
    let first = last.map(|last| last + 1 - written.len() as u64);
    json!({"firstRevision": first, "lastRevision": last, "items": steps.iter().map(item).collect::<Tree>()})
}

impl Item {
    fn object(&self) -> &Tree {
        let (Self::Apply(object)
        | Self::Create(object)
        | Self::Update(object)
        | Self::Delete(object)
        | Self::Bind(object)) = self;
        object
    }
}

impl<'a> Step<'a> {
    fn of(context: &Context, item: &'a Item) -> Result<Self, String> {
        let [version, word, namespace, name] = ["apiVersion", "kind", "metadata.namespace", "metadata.name"]
            .map(|path| tree::str_at(item.object(), path));
        if [version, word, name].contains(&"") {
            return Err("needs apiVersion, kind and metadata.name".to_owned());
        }
        let word = match item {
            Item::Bind(_) if word != "Binding" => return Err(format!("is a {word}, but must be a Binding")),
            Item::Bind(_) => "Pod",
            _ => word,
        };
        let kind = context.catalog.of_object(version, word).filter(|kind| kind.is_stored()).ok_or_else(|| {
            format!("is a {word} of {version}, which this cluster does not store; its definition has to exist before")
        })?;
        let namespace =
            [namespace, context.query.text("namespace")].into_iter().find(|name| !name.is_empty());
        let namespace = if kind.resource.namespaced { namespace.unwrap_or("default") } else { "" };
        // These would make the path that of another object, or of a subresource.
        if let Some(part) = [namespace, name]
            .into_iter()
            .find(|part| part.contains(['/', '%']) || matches!(*part, "." | ".."))
        {
            return Err(format!("has the invalid name {part:?}"));
        }
        Ok(Self { item, key: Key::new(kind.stored_as.clone(), namespace, name), kind: kind.clone() })
    }

    fn name(&self) -> String {
        let Key { resource, namespace, name } = &self.key;
        if namespace.is_empty() {
            format!("{resource}/{name}")
        } else {
            format!("{resource}/{name} in {namespace}")
        }
    }

    async fn stage(&self, context: &Context, staging: &Arc<Staging>) -> ApiResult<()> {
        let origin = Origin { caller: Caller::Known(context.user.clone()), peer: None };
        let mut request = self.request(context).map_err(|error| ApiError::BadRequest(error.to_string()))?;
        request.extensions_mut().insert(Part(staging.clone()));
        let Ok(reply) = (context.server.answer)(context.server.clone(), origin, request).await;
        for warning in reply.headers().get_all(WARNING) {
            context.warnings.add(format!(
                "{}: {}",
                self.name(),
                crate::encoding::reply::warning_text(warning)
            ));
        }
        let code = reply.status();
        if code.is_success() {
            return Ok(());
        }
        let body = reply.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let mut status = serde_json::from_slice(&body).ok().filter(Tree::is_object).unwrap_or_else(|| {
            ApiError::Internal(format!("{code}: {}", String::from_utf8_lossy(&body))).status()
        });
        status["message"] =
            json!(format!("nothing was changed: {}: {}", self.name(), tree::str_at(&status, "message")));
        Err(ApiError::Refused(Box::new(status)))
    }

    fn request(&self, context: &Context) -> Result<Request<Body>, http::Error> {
        let (resource, object) = (&self.kind.resource, self.item.object());
        let mut path =
            format!("/{}/{}", if resource.group.is_empty() { "api" } else { "apis" }, self.kind.api_version);
        if resource.namespaced {
            path += &format!("/namespaces/{}", escape(&self.key.namespace));
        }
        path += &format!("/{}", resource.plural);
        let (one, query) = (format!("{path}/{}", escape(&self.key.name)), &context.query);
        let manager = query.first("fieldManager").map_or_else(|| context.user_agent_manager(), str::to_owned);
        let validation = query.first("fieldValidation").unwrap_or("Warn");
        let options = format!("fieldManager={}&fieldValidation={}", escape(&manager), escape(validation));
        let (method, uri, body) = match self.item {
            Item::Apply(_) => {
                (Method::PATCH, format!("{one}?{options}&force={}", query.flag("force")), object.to_string())
            }
            Item::Create(_) => (Method::POST, format!("{path}?{options}"), object.to_string()),
            Item::Update(_) => (Method::PUT, format!("{one}?{options}"), object.to_string()),
            Item::Bind(_) => (Method::POST, format!("{one}/binding?{options}"), object.to_string()),
            Item::Delete(_) => {
                let (uid, version) = (&object["metadata"]["uid"], &object["metadata"]["resourceVersion"]);
                let preconditions = json!({"uid": uid, "resourceVersion": version});
                (
                    Method::DELETE,
                    one,
                    json!({"propagationPolicy": "Background", "preconditions": preconditions}).to_string(),
                )
            }
        };
        let media = if method == Method::PATCH { "application/apply-patch+yaml" } else { "application/json" };
        let agent = context.headers.get(USER_AGENT).cloned().unwrap_or(HeaderValue::from_static("unknown"));
        let request =
            Request::builder().method(method).uri(uri).header(CONTENT_TYPE, media).header(ACCEPT, METADATA);
        // The audit events of all items have the id of the transaction's own.
        request.header(USER_AGENT, agent).header("audit-id", &context.audit_id).body(body.into())
    }
}
