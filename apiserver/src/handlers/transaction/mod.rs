//! Transactions: writes of several objects that are committed together or not at all. Each write passes through the
//! whole chain as a request of its own, with authorization, admission and an audit event, but its result is only
//! staged. One proposal then commits all results. Only an undelete may need more, and then goes through a journal.

mod claims;
mod item;
mod large;
mod managers;
mod revert;
mod rules;
mod sources;
mod undelete;

pub(crate) use revert::revert;
pub(crate) use undelete::undelete;

use crate::filters::authentication::{RequestOrigin, TransportIdentity};
use crate::filters::bodies::{self, MemoryShare};
use crate::handlers::registry::propose::{ProposalOutcome, linearizable, propose};
use crate::resources::catalog::ServedKind;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::staging::TransactionStaging;
use crate::state::context::RequestContext;
use access::UserInfo;
use axum::body::Body;
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT, WARNING};
use http::{Method, Request};
use http_body_util::BodyExt as _;
use item::{GeneratedItem, ItemHead, ItemLink, ItemMetadata, TransactionItem};
use json_tree::json;
use kinds::tree;
use mvcc::{CommandOutcome, Entry, Key, Transaction, WriteOperation};
use schema::Tree;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use values::percent;

/// Size limit of a transaction's body, which is about that of an entry of the log.
const BYTES_MAX: usize = 16 << 20;
/// Size limit of the objects that the items of a client write. The store refuses more, so staging can stop there.
const STAGED_BYTES_MAX: usize = 17 << 20;
/// Number of times that all items are staged, if other writers keep changing the objects.
const ATTEMPTS_MAX: usize = 10;
/// Only the metadata of the answers is needed, and errors are sent as JSON.
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

/// The user that writes the volumes of undeleted claims.
const BINDER: &str = "system:serviceaccount:kube-system:persistent-volume-binder";
/// The user that gives an undeleted namespace its pushed images. No part of these records comes from the request.
const IMAGE_KEEPER: &str = "kontiki-images";

/// Marks a request as a part of a transaction.
#[derive(Clone)]
pub(crate) struct InTransaction(pub(crate) Arc<TransactionStaging>);

/// An item with its place in the API.
struct ResolvedItem {
    item: TransactionItem<Bytes>,
    kind: Arc<ServedKind>,
    key: Key,
    /// The uid and the resourceVersion that a deletion requires.
    preconditions: [Option<String>; 2],
    /// The references of an undeleted object to others; `None` for the item of a client.
    links: Option<Vec<ItemLink>>,
}

/// Commits the items of a request body.
pub(crate) async fn serve(context: &RequestContext, body: &mut Body) -> ApiResult<Tree> {
    let bodies = &context.server.bodies;
    let mut share = context.share();
    let body = bodies.receive(&mut share, body, BYTES_MAX).await?;

    // The items wait for their own weights.
    bodies.admit(&mut share, 0).await?;
    let steps = bodies::pass(body.len(), || steps(context, item::split(&body)?))?;
    run(context, &steps, (share, body.len())).await
}

/// Whether the request only asks what would happen.
fn is_dry_run(query: &crate::resources::request::query::QueryParams) -> ApiResult<bool> {
    match query.first("dryRun") {
        None => Ok(false),
        Some("All") => Ok(true),
        Some(_) => Err(ApiError::BadRequest("the parameter dryRun must be All".into())),
    }
}

/// Commits objects that this server has built.
async fn commit(context: &RequestContext, items: Vec<GeneratedItem>) -> ApiResult<Tree> {
    let texts = items
        .iter()
        .map(|built| built.item.map(|object| object.to_string().into()))
        .collect();

    let mut steps = steps(context, texts)?;

    steps
        .iter_mut()
        .zip(items)
        .for_each(|(step, built)| step.links = Some(built.links));

    run(context, &steps, (context.share(), 0)).await
}

fn steps(context: &RequestContext, items: Vec<TransactionItem<Bytes>>) -> ApiResult<Vec<ResolvedItem>> {
    let mut keys = BTreeSet::new();
    let mut steps = Vec::new();

    for (index, item) in items.into_iter().enumerate() {
        let refusal = |why| format!("nothing was changed: items[{index}] {why}");

        if item.object().len() > bodies::BYTES_MAX {
            return Err(ApiError::TooLarge(refusal(format!(
                "has more than {} bytes",
                bodies::BYTES_MAX
            ))));
        }

        let step = ResolvedItem::of(context, item).map_err(|why| ApiError::BadRequest(refusal(why)))?;

        if !keys.insert(step.key.clone()) {
            return Err(ApiError::BadRequest(refusal(format!("repeats {}", step.name()))));
        }

        steps.push(step);
    }

    Ok(steps)
}

/// Stages and proposes the steps. The share holds the bytes of the body, and grows by those of the staged objects.
async fn run(
    context: &RequestContext,
    steps: &[ResolvedItem],
    (mut share, body_bytes): (MemoryShare, usize),
) -> ApiResult<Tree> {
    let bodies = &context.server.bodies;
    let dry_run = is_dry_run(&context.query)?;
    let is_generated = steps.iter().all(|step| step.links.is_some());

    for _ in 0..ATTEMPTS_MAX {
        let mut staging = TransactionStaging::new(linearizable(context).await?, dry_run);
        staging.keeps_managers = is_generated;
        let staging = Arc::new(staging);
        let mut staged_bytes = 0;

        for step in steps {
            step.stage(context, &staging).await?;
            staging.pin(step.key.clone());
            staged_bytes += step.written_bytes(&staging);

            if staged_bytes > STAGED_BYTES_MAX && !is_generated {
                let text = format!(
                    "nothing was changed: the objects have more than {STAGED_BYTES_MAX} bytes; split the transaction"
                );

                return Err(ApiError::TooLarge(text));
            }

            // The scan that has found generated items has counted them against a larger limit.
            bodies.count(&mut share, body_bytes + staged_bytes.min(STAGED_BYTES_MAX))?;
            bodies.admit(&mut share, 0).await?;

            // Staging waits for nothing, and thousands of items must not keep the thread.
            tokio::task::coop::consume_budget().await;
        }

        let (preconditions, operations) = staging.finish();

        // Without writes, the items were decided on one state, which was the newest during this request.
        if dry_run || operations.is_empty() {
            return Ok(report(steps, &staging, &[], None));
        }

        let copy = is_generated.then(|| (preconditions.clone(), operations.clone()));

        match (propose(context, preconditions, operations).await, copy) {
            (Ok(ProposalOutcome::Applied(entries, last)), _) => {
                let revisions = last.0 + 1 - entries.len() as u64..=last.0;
                return Ok(report(steps, &staging, &entries, Some(revisions)));
            }
            (Ok(ProposalOutcome::Refused(_)), _) => {}
            (Err(ApiError::TooLarge(_)), Some(writes)) => {
                if let Some(report) = Box::pin(large::commit(context, steps, &staging, writes)).await? {
                    return Ok(report);
                }
            }
            (Err(error), _) => return Err(error),
        }
    }

    let resource = crate::resources::status::GroupResource::new("", "transactions");
    let text = "other writers keep changing its objects";

    Err(ApiError::conflict(
        &resource,
        "",
        format!("{text}; nothing was changed"),
    ))
}

fn report(
    steps: &[ResolvedItem],
    staging: &TransactionStaging,
    written: &[Arc<Entry>],
    range: Option<RangeInclusive<u64>>,
) -> Tree {
    let staged = staging.view();

    let revisions: std::collections::BTreeMap<_, _> = written
        .iter()
        .map(|entry| (&entry.object.key, entry.revision))
        .collect();

    let item = |ResolvedItem { item, kind, key, .. }: &ResolvedItem| {
        let before = staging.base().entry(key);
        let after = staged.entry(key);

        let result = match (before, after) {
            _ if matches!(item, TransactionItem::Delete(_)) => "deleted",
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

    let (first, last) = range.map(RangeInclusive::into_inner).unzip();
    json!({"firstRevision": first, "lastRevision": last, "items": steps.iter().map(item).collect::<Tree>()})
}

impl ResolvedItem {
    fn of(context: &RequestContext, item: TransactionItem<Bytes>) -> Result<Self, String> {
        let ItemHead {
            api_version,
            kind,
            metadata,
        } = serde_json::from_slice(item.object())
            .map_err(|error| format!("needs apiVersion, kind and metadata.name: {error}"))?;

        let ItemMetadata {
            namespace,
            name,
            uid,
            resource_version,
        } = metadata.unwrap_or_default();

        let [version, word, namespace, name] =
            [&api_version, &kind, &namespace, &name].map(|text| text.as_deref().unwrap_or_default());

        if [version, word, name].contains(&"") {
            return Err("needs apiVersion, kind and metadata.name".to_owned());
        }

        let word = match item {
            TransactionItem::Bind(_) if word != "Binding" => {
                return Err(format!("is a {word}, but must be a Binding"));
            }
            TransactionItem::Bind(_) => "Pod",
            _ => word,
        };

        let kind = context.catalog.of_object(version, word).filter(|kind| kind.is_stored()).ok_or_else(|| {
            format!("is a {word} of {version}, which this cluster does not store; its definition has to exist before")
        })?;

        let namespace = [namespace, context.query.text("namespace")]
            .into_iter()
            .find(|name| !name.is_empty());

        let namespace = if kind.resource.namespaced {
            namespace.unwrap_or("default")
        } else {
            ""
        };

        // These would make the path that of another object, or of a subresource.
        if let Some(part) = [namespace, name]
            .into_iter()
            .find(|part| part.contains(['/', '%']) || matches!(*part, "." | ".."))
        {
            return Err(format!("has the invalid name {part:?}"));
        }

        let key = Key::new(kind.stored_as.clone(), namespace, name);

        Ok(Self {
            item,
            key,
            kind: kind.clone(),
            preconditions: [uid, resource_version],
            links: None,
        })
    }

    /// The size of the object, if this step has changed it.
    fn written_bytes(&self, staging: &TransactionStaging) -> usize {
        let view = staging.view();
        let before = staging.base().entry(&self.key).map(|entry| entry.revision);

        view.entry(&self.key)
            .filter(|entry| Some(entry.revision) != before)
            .map_or(0, |entry| entry.object.bytes.len())
    }

    fn name(&self) -> String {
        let Key {
            resource,
            namespace,
            name,
        } = &self.key;

        if namespace.is_empty() {
            format!("{resource}/{name}")
        } else {
            format!("{resource}/{name} in {namespace}")
        }
    }

    /// The object with the uids that the earlier steps have got.
    fn linked(&self, staging: &TransactionStaging) -> ApiResult<Bytes> {
        let Some(links) = self.links.as_ref().filter(|links| !links.is_empty()) else {
            return Ok(self.item.object().clone());
        };

        let staged = staging.view();
        let lost = || ApiError::Internal(format!("cannot link {}", self.name()));
        let mut object: Tree = serde_json::from_slice(self.item.object()).map_err(|_| lost())?;

        links
            .iter()
            .try_for_each(|link| link.resolve(&staged, &mut object))
            .ok_or_else(lost)?;

        Ok(object.to_string().into())
    }

    async fn stage(&self, context: &RequestContext, staging: &Arc<TransactionStaging>) -> ApiResult<()> {
        let deputy = self.links.iter().flatten().find_map(|link| match link {
            ItemLink::Claim(_) => Some(UserInfo::authenticated(BINDER, &[])),
            ItemLink::Namespace(_) => Some(UserInfo::authenticated(IMAGE_KEEPER, &["system:masters"])),
            ItemLink::Owner(..) => None,
        });

        let is_of_sender = deputy.is_none();

        let user = deputy.map_or_else(
            || context.sender.user.as_ref().unwrap_or(&context.user).clone(),
            Arc::new,
        );

        let origin = RequestOrigin {
            caller: TransportIdentity::Known(user),
            peer: context.sender.peer,
        };

        let request = self.request(context, &self.linked(staging)?);
        let mut request = request.map_err(|error| ApiError::BadRequest(error.to_string()))?;

        // Each item impersonates for itself, because the permission for that can depend on the verb and the resource.
        for (name, value) in context
            .headers
            .iter()
            .filter(|(name, _)| is_of_sender && is_about_sender(name.as_str()))
        {
            request.headers_mut().append(name, value.clone());
        }

        request.extensions_mut().insert(InTransaction(staging.clone()));
        let Ok(reply) = (context.server.chain)(context.server.clone(), origin, request).await;

        for warning in reply.headers().get_all(WARNING) {
            context.warnings.add(format!(
                "{}: {}",
                self.name(),
                crate::resources::encoding::reply::warning_text(warning)
            ));
        }

        let code = reply.status();

        if code.is_success() {
            return self.keep_finished(context, staging);
        }

        let body = reply
            .into_body()
            .collect()
            .await
            .map(|body| body.to_bytes())
            .unwrap_or_default();

        let mut status = serde_json::from_slice(&body)
            .ok()
            .filter(Tree::is_object)
            .unwrap_or_else(|| {
                ApiError::Internal(format!("{code}: {}", String::from_utf8_lossy(&body))).status()
            });

        status["message"] = json!(format!(
            "nothing was changed: {}: {}",
            self.name(),
            tree::str_at(&status, "message")
        ));

        Err(ApiError::Refused(Box::new(status)))
    }

    /// Gives an undeleted Job or pod the status that its creation has dropped, so that it does not run again. The rules leave a
    /// status only to one that had finished. It comes from the history, so the user needs no permission to write it.
    fn keep_finished(&self, context: &RequestContext, staging: &TransactionStaging) -> ApiResult<()> {
        let is_undeleted = self.links.is_some() && matches!(self.item, TransactionItem::Create(_));

        if !is_undeleted || !["jobs.batch", "pods"].contains(&&*self.key.resource) {
            return Ok(());
        }

        let lost = || ApiError::Internal(format!("cannot keep the status of {}", self.name()));
        let earlier: Tree = serde_json::from_slice(self.item.object()).map_err(|_| lost())?;

        if earlier["status"].is_null() {
            return Ok(());
        }

        let codec = &context.server.codec;
        let created = staging.view().get(&self.key).ok_or_else(lost)?;
        let mut object = codec.stored_tree(&created.object)?;
        tree::carry_over(&mut object, &earlier, "status");

        let transaction = Transaction {
            operations: vec![WriteOperation::Put(codec.object(
                &self.kind,
                self.key.clone(),
                &object,
            )?)],
            ..Transaction::default()
        };

        match staging.stage(transaction) {
            CommandOutcome::Applied { .. } => Ok(()),
            CommandOutcome::Refused { .. } => Err(lost()),
        }
    }

    fn request(&self, context: &RequestContext, object: &Bytes) -> Result<Request<Body>, http::Error> {
        let resource = &self.kind.resource;

        let mut path = format!(
            "/{}/{}",
            if resource.group.is_empty() { "api" } else { "apis" },
            self.kind.api_version
        );

        if resource.namespaced {
            path += &format!("/namespaces/{}", percent::component(&self.key.namespace));
        }

        path += &format!("/{}", resource.plural);
        let one = format!("{path}/{}", percent::component(&self.key.name));
        let query = &context.query;

        let manager = query
            .first("fieldManager")
            .map_or_else(|| context.user_agent_manager(), Into::into);

        let validation = query.first("fieldValidation").unwrap_or("Warn");

        let options = format!(
            "fieldManager={}&fieldValidation={}",
            percent::component(&manager),
            percent::component(validation)
        );

        let (method, uri, body) = match self.item {
            TransactionItem::Apply(_) => (
                Method::PATCH,
                format!("{one}?{options}&force={}", query.flag("force")),
                object.clone(),
            ),
            TransactionItem::Create(_) => (Method::POST, format!("{path}?{options}"), object.clone()),
            TransactionItem::Update(_) => (Method::PUT, format!("{one}?{options}"), object.clone()),
            TransactionItem::Bind(_) => (Method::POST, format!("{one}/binding?{options}"), object.clone()),
            TransactionItem::Delete(_) => {
                let [uid, version] = &self.preconditions;
                let preconditions = json!({"uid": uid, "resourceVersion": version});

                (
                    Method::DELETE,
                    one,
                    json!({"propagationPolicy": "Background", "preconditions": preconditions})
                        .to_string()
                        .into(),
                )
            }
        };

        let media = if method == Method::PATCH {
            "application/apply-patch+yaml"
        } else {
            "application/json"
        };

        let agent = context
            .headers
            .get(USER_AGENT)
            .cloned()
            .unwrap_or(HeaderValue::from_static("unknown"));

        let request = Request::builder()
            .method(method)
            .uri(uri)
            .header(CONTENT_TYPE, media)
            .header(ACCEPT, METADATA);

        // The audit events of all items have the id of the transaction's own.
        request
            .header(USER_AGENT, agent)
            .header("audit-id", &context.audit_id)
            .body(body.into())
    }
}

/// Whether a header names the impersonated user or the address of the client.
fn is_about_sender(name: &str) -> bool {
    name.starts_with("impersonate-") || matches!(name, "x-forwarded-for" | "x-real-ip")
}
