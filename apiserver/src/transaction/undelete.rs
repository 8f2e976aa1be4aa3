//! Creates a deleted object again, or a deleted namespace with its contents, as it was before its deletion began. The
//! objects are new ones, which the user creates in one transaction; their controllers create the dependents again.

use super::{Item, commit};
use crate::catalog::Kind;
use crate::context::Context;
use crate::history::reach::{self, Reach};
use crate::history::{self, Moment, too_old, unreadable};
use crate::status::{ApiError, ApiResult};
use access::Basis;
use access::rbac::Attributes;
use kinds::tree;
use mvcc::{ChangeKind, Entry, Key, Revision, View};
use raft_store::past::{FLEETING, Reader, Record, Scope};
use schema::Tree;
use serde_json::json;

/// The fields that the server and the controllers set for one life of an object.
const OF_ONE_LIFE: [&str; 7] = [
    "metadata.uid",
    "metadata.creationTimestamp",
    "metadata.generation",
    "metadata.deletionTimestamp",
    "metadata.deletionGracePeriodSeconds",
    "metadata.ownerReferences",
    "status",
];
/// What admission needs before it accepts pods, in this order.
const FIRST: [&str; 2] = ["serviceaccounts", "limitranges"];

/// The objects to create.
struct Found {
    revision: Revision,
    objects: Vec<Tree>,
    warnings: Vec<String>,
    /// Whether this is a namespace whose tenants get its history back.
    continues: bool,
}

/// Undeletes the object that the parameters `resource`, `namespace` and `name` identify.
pub(crate) async fn undelete(context: &Context) -> ApiResult<Tree> {
    let Found { revision, objects, warnings, continues } = history::read(context, find).await?;
    let continuing = continues.then(|| reach::continuing(context, revision));
    let context = continuing.as_ref().unwrap_or(context);
    let mut report = commit(context, &objects.into_iter().map(Item::Create).collect::<Vec<_>>()).await?;
    (report["revision"], report["warnings"]) = (json!(revision.0), json!(warnings));
    Ok(report)
}

fn find(context: &Context, reader: &mut Reader) -> ApiResult<Found> {
    let [resource, namespace, name] = ["resource", "namespace", "name"].map(|name| context.query.text(name));
    let kind = context
        .catalog
        .stored_as(resource)
        .filter(|kind| !name.is_empty() && kind.resource.namespaced != namespace.is_empty());
    let kind = kind.ok_or_else(|| {
        let text = "the parameters resource (such as deployments.apps), name and, if the resource has one, namespace are needed";
        ApiError::BadRequest(text.into())
    })?;
    let reach = Reach::of(context, reader, &permission("get", kind).in_namespace(namespace).named(name))?;
    let key = Key::new(resource, namespace, name);
    if let Some(entry) = reader.now().entry(&key) {
        let (resource, name) = (kind.group_resource.clone(), name.to_owned());
        return Err(match context.server.codec.deleted(&entry.object)? {
            Some(_) => ApiError::BeingDeleted { resource, name },
            None => ApiError::AlreadyExists { resource, name },
        });
    }
    let missing = || ApiError::not_found(&kind.group_resource, name);
    let revision = match Moment::of(context, "at")? {
        Some(moment) => history::revision_of(reader, resource, moment)?,
        None => before_deletion(context, reader, &reach, &key)?.ok_or_else(missing)?,
    };
    let contents = if resource == "namespaces" { contents(context) } else { Vec::new() };
    let within =
        contents.iter().map(|kind| Scope { resource: &kind.stored_as, namespace: Some(name), name: None });
    let scopes: Vec<Scope<'_>> = within.chain([Scope::of(&key)]).collect();
    let view =
        reader.view_at(&scopes, revision).map_err(unreadable)?.ok_or_else(|| too_old(reader, resource))?;
    let main = view.entry(&key).filter(|_| reach.covers(view.revision())).ok_or_else(missing)?;
    let mut found =
        Found { revision: view.revision(), objects: Vec::new(), warnings: Vec::new(), continues: false };
    found.add(context, reader.now(), main)?;
    if resource == "namespaces" {
        found.add_contents(context, reader, &view, name)?;
    }
    Ok(found)
}

fn permission(verb: &str, kind: &Kind) -> Attributes {
    Attributes::resource(verb, &kind.resource.group, &kind.resource.plural)
}

/// The last revision before the object was marked for deletion, or removed without a mark.
fn before_deletion(
    context: &Context,
    reader: &mut Reader,
    reach: &Reach,
    key: &Key,
) -> ApiResult<Option<Revision>> {
    let mut found = None;
    let mut visit = |record: &Record| {
        if !reach.covers(record.revision) {
            return Ok(found.is_none());
        }
        let Some(previous) = record.previous()?.filter(|_| record.kind != ChangeKind::Created) else {
            return Ok(false);
        };
        found = Some(record.revision);
        Ok(context.server.codec.deleted(&previous.object).map_err(std::io::Error::other)?.is_some())
    };
    reader.changes_of(key, &mut visit).map_err(unreadable)?;
    found.map(|revision| reader.before_transaction(revision)).transpose().map_err(unreadable)
}

/// The kinds in a namespace, in the order of their creation. Quotas come last, because they have no usage yet.
fn contents(context: &Context) -> Vec<&Kind> {
    let is_wanted = |kind: &&Kind| {
        kind.resource.namespaced
            && kind.is_stored()
            && kind.is_storage_version()
            && !FLEETING.contains(&&*kind.stored_as)
    };
    let mut kinds: Vec<&Kind> =
        context.catalog.kinds().iter().map(|kind| &**kind).filter(is_wanted).collect();
    kinds.sort_by_key(|kind| (&*kind.stored_as == "resourcequotas", !FIRST.contains(&&*kind.stored_as)));
    kinds
}

/// Whether these are Endpoints that a controller writes, although they name no owner.
fn is_derived(view: &View, entry: &Entry) -> bool {
    let Key { resource, namespace, name } = &entry.object.key;
    &**resource == "endpoints"
        && entry.object.label("endpoints.kubernetes.io/managed-by").is_some()
        && view.find("services", namespace, name).is_some()
}

fn has_controller(context: &Context, entry: &Entry) -> ApiResult<bool> {
    if entry.object.owners.is_empty() {
        return Ok(false);
    }
    let object = context.server.codec.stored_tree(&entry.object)?;
    Ok(tree::list_at(&object, "metadata.ownerReferences").iter().any(|owner| owner["controller"] == true))
}

impl Found {
    fn add_contents(
        &mut self,
        context: &Context,
        reader: &mut Reader,
        view: &View,
        namespace: &str,
    ) -> ApiResult<()> {
        let contents = contents(context);
        // The history contains more than what comes back, so the user must be able to read all of it already.
        self.continues = contents
            .iter()
            .all(|kind| reach::granted(context, &permission("list", kind)) == Some(Basis::Cluster));
        if !self.continues {
            let why = "that needs the permission to list every resource in all namespaces";
            self.warnings.push(format!("namespaces/{namespace} comes back without its history: {why}"));
        }
        for kind in contents {
            let entries = view.list(&kind.stored_as, Some(namespace), None);
            for (at, entry) in entries.filter(|entry| !is_derived(view, entry)).enumerate() {
                if at == 0 {
                    let list = permission("list", kind).in_namespace(namespace);
                    if !Reach::of(context, reader, &list)?.covers(view.revision()) {
                        return Err(reach::refusal(
                            context,
                            &list,
                            "a RoleBinding does not cover a deleted namespace",
                        ));
                    }
                }
                if context.server.codec.deleted(&entry.object)?.is_none() && !has_controller(context, entry)?
                {
                    self.add(context, reader.now(), entry)?;
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, context: &Context, now: &View, entry: &Entry) -> ApiResult<()> {
        let (mut object, Key { resource, name, .. }) =
            (context.server.codec.stored_tree(&entry.object)?, &entry.object.key);
        let mut warn = |text: &str| self.warnings.push(format!("{resource}/{name} {text}"));
        if !entry.object.owners.is_empty() {
            warn("comes back without its owners");
        }
        OF_ONE_LIFE.iter().for_each(|path| drop(tree::remove(&mut object, path)));
        match &**resource {
            "pods" => ["spec.nodeName", "spec.ephemeralContainers"]
                .iter()
                .for_each(|path| drop(tree::remove(&mut object, path))),
            "jobs.batch" => {
                warn("runs again");
                renew_job(&mut object);
            }
            "persistentvolumeclaims" if !tree::str_at(&object, "spec.volumeName").is_empty() => {
                warn(&renew_claim(&mut object, now))
            }
            _ => {}
        }
        self.objects.push(object);
        Ok(())
    }
}

/// The generated selector of a Job contains its uid.
fn renew_job(job: &mut Tree) {
    if tree::bool_at(job, "spec.manualSelector") != Some(true) {
        tree::remove(job, "spec.selector");
        for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
            forget(job, labels, &|name| name.rsplit('/').next() == Some("controller-uid"));
        }
    }
}

/// Removes the binding of a claim, and says what becomes of its data.
fn renew_claim(claim: &mut Tree, now: &View) -> String {
    forget(claim, "/metadata/annotations", &|name| name.starts_with("pv.kubernetes.io/"));
    let volume = tree::str_at(claim, "spec.volumeName").to_owned();
    if now.find("persistentvolumes", "", &volume).is_some() {
        return format!(
            "waits for its volume, which still names the old claim: remove spec.claimRef of persistentvolumes/{volume}"
        );
    }
    tree::remove(claim, "spec.volumeName");
    format!("gets a new, empty volume, because persistentvolumes/{volume} was deleted")
}

fn forget(object: &mut Tree, pointer: &str, is_outdated: &dyn Fn(&str) -> bool) {
    if let Some(map) = object.pointer_mut(pointer).and_then(Tree::as_object_mut) {
        map.retain(|name, _| !is_outdated(name));
    }
}
