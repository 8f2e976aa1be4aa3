//! Creates a deleted object again, or a deleted namespace with its contents, as it was before its deletion began. The
//! objects are new ones, which the user creates in one transaction; their controllers create the dependents again.

use super::claims::{self, Claim, forget};
use super::commit;
use super::item::{self, GeneratedItem, Item, Link};
use crate::filters::bodies::weight;
use crate::handlers::history::reach::{self, Reach};
use crate::handlers::history::{self, Moment, too_old, unreadable};
use crate::handlers::registry::propose::linearizable;
use crate::resources::catalog::Kind;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::Context;
use access::GrantScope;
use access::rbac::Attributes;
use json_tree::json;
use kinds::tree;
use mvcc::{ChangeKind, Entry, Key, Revision, View};
use raft_store::past::{FLEETING, Reader, Record, Scope};
use schema::Tree;
use std::collections::BTreeMap;
use std::time::Duration;

/// Annotation of a Secret with a token: the uid of its service account. The Secret is deleted if the account has another.
const ACCOUNT: &str = "kubernetes.io/service-account.uid";
/// What admission needs before it accepts pods, in this order.
const FIRST: [&str; 2] = ["serviceaccounts", "limitranges"];

const CLAIMS: &str = "persistentvolumeclaims";
const SETS: &str = "statefulsets.apps";
/// The resources whose content a controller cannot create again: data, and the passwords and settings that belong to it.
const STATEFUL: [&str; 3] = [CLAIMS, "secrets", "configmaps"];
/// Number of times that the objects are chosen, if their volumes keep changing. The deletion of a volume takes five writes.
const ATTEMPTS_MAX: usize = 20;
/// All attempts together wait for ten seconds.
const CATCHING_UP_PAUSE: Duration = Duration::from_millis(500);

/// The objects to create.
struct RestoreSet {
    revision: Revision,
    objects: Vec<GeneratedItem>,
    /// The keys of the objects so far, by their earlier uids.
    keys: BTreeMap<String, Key>,
    /// The volumes of the claims, with their revisions if they exist.
    volumes: Vec<(Key, Option<Revision>)>,
    warnings: Vec<String>,
    /// Whether this is a namespace whose tenants get its history back.
    continues: bool,
    /// Whether the objects come back into the namespace that they had.
    is_at_home: bool,
}

/// Undeletes the object that the parameters `resource`, `namespace` and `name` identify.
pub(crate) async fn undelete(context: &Context) -> ApiResult<Tree> {
    let mut attempts = 0;
    loop {
        let RestoreSet { revision, objects, volumes, warnings, continues, .. } = read(context).await?;
        let continuing = continues.then(|| reach::continuing(context, revision));
        let error = match commit(continuing.as_ref().unwrap_or(context), objects).await {
            Ok(mut report) => {
                (report["revision"], report["warnings"]) = (json!(revision.0), json!(warnings));
                return Ok(report);
            }
            Err(error @ ApiError::Refused(_)) => error,
            Err(error) => return Err(error),
        };
        let now = linearizable(context).await?;
        attempts += 1;
        if attempts == ATTEMPTS_MAX
            || volumes.iter().all(|(key, read)| now.entry(key).map(|entry| entry.revision) == *read)
        {
            return Err(error);
        }
    }
}

/// While another namespace writes much, the history removes files that are being read, or is still saving their deletions.
async fn read(context: &Context) -> ApiResult<RestoreSet> {
    let (past, mut attempts) = (context.server.store.past(), 0);
    loop {
        let oldest = past.oldest();
        let found = history::read(context, |context, reader| match reader.include_deletions() {
            Ok(reader) => find(context, reader).map(Ok),
            Err(behind) => Ok(Err(ApiError::Unavailable(behind.to_string()))),
        });
        attempts += 1;
        match found.await {
            Err(ApiError::Internal(_)) if attempts < ATTEMPTS_MAX && past.oldest() != oldest => {}
            Ok(Err(_)) if attempts < ATTEMPTS_MAX => tokio::time::sleep(CATCHING_UP_PAUSE).await,
            found => return found?,
        }
    }
}

fn find(context: &Context, reader: &mut Reader) -> ApiResult<RestoreSet> {
    let (kind, key) = super::revert::addressed(context)?;
    let (resource, namespace, name) = (&*key.resource, &*key.namespace, &*key.name);
    let reach = Reach::of(context, reader, &permission("get", kind).in_namespace(namespace).named(name))?;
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
    // The beginning of its deletion is lost, and with it the contents that had gone by then.
    if resource == "namespaces"
        && view.revision() < reader.oldest().revision
        && context.server.codec.deleted(&main.object)?.is_some()
    {
        return Err(too_old(reader, resource));
    }
    let mut found = RestoreSet {
        revision: view.revision(),
        objects: Vec::new(),
        keys: BTreeMap::new(),
        volumes: Vec::new(),
        warnings: Vec::new(),
        continues: false,
        is_at_home: ![CLAIMS, SETS].contains(&resource)
            || Reach::in_namespace(context, reader, namespace)?.covers(view.revision()),
    };
    found.add(context, reader, main)?;
    match resource {
        "namespaces" => found.add_contents(context, reader, &view, name)?,
        SETS => found.add_claims_of(context, reader, main)?,
        _ => {}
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
    let (mut found, mut written) = (None::<Record>, None::<Revision>);
    let mut visit = |record: &Record| {
        // Of the time before its oldest state, the history has only some changes.
        if written.is_some_and(|written| written != record.revision) {
            return Ok(false);
        }
        if !reach.covers(record.revision) {
            return Ok(found.is_none());
        }
        let Some(previous) = record.previous()?.filter(|_| record.kind != ChangeKind::Created) else {
            return Ok(false);
        };
        (found, written) = (Some(record.clone()), Some(previous.revision));
        Ok(context.server.codec.deleted(&previous.object).map_err(std::io::Error::other)?.is_some())
    };
    reader.changes_of(key, &mut visit).map_err(unreadable)?;
    found.map(|record| reader.before_transaction(&record)).transpose().map_err(unreadable)
}

/// The kinds in a namespace, in the order of their creation. Quotas come last, because they have no usage yet.
fn contents(context: &Context) -> Vec<&Kind> {
    let is_wanted = |kind: &&Kind| {
        kind.resource.namespaced
            && kind.is_stored()
            && kind.represents_storage()
            // No conversion webhook is asked about deleted objects.
            && (kind.is_storage_version() || kind.translation.is_none())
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

/// The reference to the controller of an object.
fn controller(context: &Context, entry: &Entry) -> ApiResult<Option<Tree>> {
    if entry.object.owners.is_empty() {
        return Ok(None);
    }
    let object = context.server.codec.stored_tree(&entry.object)?;
    Ok(tree::list_at(&object, "metadata.ownerReferences")
        .iter()
        .find(|owner| owner["controller"] == true)
        .cloned())
}

impl RestoreSet {
    fn add_contents(
        &mut self,
        context: &Context,
        reader: &mut Reader,
        view: &View,
        namespace: &str,
    ) -> ApiResult<()> {
        let contents = contents(context);
        // The history contains more than what comes back, so the user must be able to read all of it already.
        self.continues = contents.iter().all(|kind| {
            reach::granted(context, &permission("list", kind).in_namespace(namespace))
                == Some(GrantScope::Cluster)
        });
        if !self.continues {
            let why = "that needs the permission to list every resource in all namespaces";
            self.warnings.push(format!("namespaces/{namespace} comes back without its history: {why}"));
        }
        let (mut controlled, mut quotas) = (Vec::new(), Vec::new());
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
                context.spend(0)?;
                match controller(context, entry)? {
                    _ if context.server.codec.deleted(&entry.object)?.is_some() => {}
                    Some(owner) if STATEFUL.contains(&&*kind.stored_as) => controlled.push((entry, owner)),
                    Some(_) => {}
                    None if &*kind.stored_as == "resourcequotas" => quotas.push(entry),
                    None => self.add(context, reader, entry)?,
                }
            }
        }
        for (entry, owner) in controlled {
            // The claim of a pod ends with that pod. Any other claim would come back empty if it were left to its controller.
            let is_data = &*entry.object.key.resource == CLAIMS && owner["kind"] != "Pod";
            if is_data || self.keys.contains_key(tree::str_at(&owner, "uid")) {
                self.add(context, reader, entry)?;
            }
        }
        quotas.into_iter().try_for_each(|entry| self.add(context, reader, entry))
    }

    /// Adds the claims that have gone with a StatefulSet or after it. Its controller would replace them with empty ones.
    fn add_claims_of(&mut self, context: &Context, reader: &mut Reader, set: &Entry) -> ApiResult<()> {
        let (Key { namespace, name: set_name, .. }, codec) = (&set.object.key, &context.server.codec);
        let Some(kind) = context.catalog.stored_as(CLAIMS) else { return Ok(()) };
        let scope = Scope { resource: CLAIMS, namespace: Some(namespace), name: None };
        let view = reader.view_at(&[scope], self.revision).map_err(unreadable)?;
        let (view, set) = (view.ok_or_else(|| too_old(reader, CLAIMS))?, codec.stored_tree(&set.object)?);
        let templates = tree::list_at(&set, "spec.volumeClaimTemplates").iter();
        let prefixes: Vec<String> = templates
            .map(|template| format!("{}-{set_name}-", tree::str_at(template, "metadata.name")))
            .collect();
        for entry in view.list(CLAIMS, Some(namespace), None) {
            let name = &*entry.object.key.name;
            let mut ordinals = prefixes.iter().filter_map(|prefix| name.strip_prefix(prefix));
            if !ordinals.any(|ordinal| ordinal.parse::<u32>().is_ok())
                || codec.deleted(&entry.object)?.is_some()
            {
                continue;
            }
            if let Some(present) = reader.now().entry(&entry.object.key) {
                if codec.deleted(&present.object)?.is_some() {
                    return Err(ApiError::BeingDeleted {
                        resource: kind.group_resource.clone(),
                        name: name.to_owned(),
                    });
                }
                continue;
            }
            let may =
                |verb| reach::granted(context, &permission(verb, kind).in_namespace(namespace).named(name));
            match may("get").filter(|_| may("create").is_some()) {
                Some(basis) if basis == GrantScope::Cluster || self.is_at_home => self.add(context, reader, entry)?,
                _ => self.warnings.push(format!(
                    "{SETS}/{set_name} gets a new, empty claim {name}, because you may not undelete that; an administrator can do so while the set is scaled to 0 and the new claim is deleted"
                )),
            }
        }
        Ok(())
    }

    fn add(&mut self, context: &Context, reader: &mut Reader, entry: &Entry) -> ApiResult<()> {
        context.spend(weight::of_json(&entry.object.bytes))?;
        let (mut object, key) = (context.server.codec.stored_tree(&entry.object)?, &entry.object.key);
        let links = self.begin_life(&mut object);
        let (mut warnings, mut volume) = (Vec::new(), None);
        if links.len() < entry.object.owners.len() {
            warnings.push("comes back without its owners".to_owned());
        }
        match &*key.resource {
            "pods" => ["spec.nodeName", "spec.ephemeralContainers"]
                .iter()
                .for_each(|path| drop(tree::remove(&mut object, path))),
            "jobs.batch" => {
                warnings.push("runs again".to_owned());
                renew_job(&mut object);
            }
            "secrets"
                if self
                    .keys
                    .contains_key(object["metadata"]["annotations"][ACCOUNT].as_str().unwrap_or("")) =>
            {
                warnings.push(
                    "gets a new token, because its service account is new; give that to its users".to_owned(),
                );
                forget(&mut object, "/metadata/annotations", &|name| name == ACCOUNT);
                tree::remove(&mut object, "data.token");
            }
            "persistentvolumes" => warnings.extend(claims::renew_volume(context, reader.now(), &mut object)?),
            CLAIMS => {
                let claim = Claim {
                    key,
                    uid: &entry.object.uid,
                    revision: self.revision,
                    is_at_home: self.is_at_home,
                };
                let renewed = claim.renew(context, reader, &mut object)?;
                warnings.extend(renewed.warning);
                self.volumes.extend(renewed.read);
                volume = renewed.volume;
            }
            _ => {}
        }
        self.warnings.extend(warnings.iter().map(|text| format!("{}/{} {text}", key.resource, key.name)));
        self.keys.insert(entry.object.uid.to_string(), key.clone());
        self.objects.push(GeneratedItem { item: Item::Create(object), links });
        self.objects.extend(volume);
        Ok(())
    }

    /// Removes what belongs to the earlier life of an object. It keeps the owners that have come back before it.
    fn begin_life(&self, object: &mut Tree) -> Vec<Link> {
        let owners = tree::list_at(object, "metadata.ownerReferences").iter();
        let (owners, keys): (Vec<Tree>, Vec<&Key>) = owners
            .filter_map(|owner| Some((owner.clone(), self.keys.get(tree::str_at(owner, "uid"))?)))
            .unzip();
        item::begin_life(object);
        if !owners.is_empty() {
            tree::set(object, "metadata.ownerReferences", owners);
        }
        keys.into_iter().enumerate().map(|(at, key)| Link::Owner(at, key.clone())).collect()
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
