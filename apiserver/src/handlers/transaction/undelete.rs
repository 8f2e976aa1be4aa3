//! Creates a deleted object again, or a deleted namespace with its contents, as it was before its deletion began. The
//! objects are new ones, which the user creates together; their controllers create the dependents again. This
//! module finds the objects and orders them, and the crate `restoration` decides how they come back.

use super::claims::{self, DeletedClaim};
use super::commit;
use super::item::{GeneratedItem, ItemLink, TransactionItem};
use super::rules::{RestorationScope, may_list};
use super::sources::{self, ImagesAtRevision};
use crate::filters::bodies::weight;
use crate::handlers::history::reach::{self, ReadableRevisions};
use crate::handlers::history::{self, HistoryPoint, too_old, unreadable};
use crate::handlers::registry::propose::linearizable;
use crate::resources::catalog::{DEFINITIONS, ServedKind};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::GrantScope;
use access::rbac::RequestAttributes;
use jiff::Timestamp;
use json_tree::json;
use kinds::tree;
use mvcc::{ChangeKind, Entry, Key, Revision, StoredObject, View};
use raft_store::history::{FLEETING, HistoryReader, HistoryRecord, HistoryScope};
use restoration::{ObjectDecision, RestoreMode, shown};
use restore_plan::{RestoreCommand, RestoreReportRow};
use schema::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use values::command_line;

/// What admission needs before it accepts pods, in this order.
const FIRST: [&str; 2] = ["serviceaccounts", "limitranges"];

const RBAC: &str = "rbac.authorization.k8s.io";
const CLAIMS: &str = "persistentvolumeclaims";
const SETS: &str = "statefulsets.apps";
/// The number of owners that are created ahead of their turn for one dependent. It ends circles.
const DEPTH_MAX: usize = 64;
/// Number of times that the objects are chosen, if their volumes keep changing. The deletion of a volume takes five writes.
const ATTEMPTS_MAX: usize = 20;
/// All attempts together wait for ten seconds.
const CATCHING_UP_PAUSE: Duration = Duration::from_millis(500);

/// The objects to create.
struct RestoreSet {
    revision: Revision,
    /// The objects of the earlier state, in the order of their creation.
    selected: Vec<Arc<Entry>>,
    objects: Vec<GeneratedItem>,
    /// The keys of the objects so far, by their earlier uids.
    keys: BTreeMap<String, Key>,
    /// The volumes of the claims and the records of images, with their revisions if they exist.
    volumes: Vec<(Key, Option<Revision>)>,
    warnings: Vec<String>,
    parts: Vec<RestoreReportRow>,
    /// The time that the user has asked for.
    at: Option<Timestamp>,
    /// Whether this is a namespace whose tenants get its history back.
    continues: bool,
    /// Whether the objects come back into the namespace that they had.
    is_at_home: bool,
}

/// Undeletes the object that the parameters `resource`, `namespace` and `name` identify.
pub(crate) async fn undelete(context: &RequestContext) -> ApiResult<Tree> {
    let mut attempts = 0;

    loop {
        let RestoreSet {
            revision,
            objects,
            volumes,
            mut warnings,
            parts,
            continues,
            ..
        } = read(context)
            .await
            .map_err(|error| with_way_out(context, error))?;

        let continuing = continues.then(|| reach::continuing(context, revision));

        let error = match commit(continuing.as_ref().unwrap_or(context), objects).await {
            Ok(mut report) => {
                let of_commit = tree::list_at(&report, "warnings").iter().filter_map(Tree::as_str);
                warnings.extend(of_commit.map(str::to_owned));

                report["revision"] = json!(revision.0);
                report["warnings"] = json!(warnings);
                report["plan"] = json!(parts);
                return Ok(report);
            }
            Err(error @ ApiError::Refused(_)) => error,
            Err(error) => return Err(error),
        };

        let now = linearizable(context).await?;
        attempts += 1;

        if attempts == ATTEMPTS_MAX
            || volumes
                .iter()
                .all(|(key, read)| now.entry(key).map(|entry| entry.revision) == *read)
        {
            return Err(error);
        }
    }
}

/// A restore has no limit for its memory, because only an administrator can ask for one.
fn with_way_out(context: &RequestContext, error: ApiError) -> ApiError {
    match error {
        ApiError::TooLarge(text) if context.query.text("resource") == "namespaces" => {
            let command = command_line!("kontiki restore -n {} --at TIME", context.query.text("name"));
            ApiError::TooLarge(format!(
                "{text}; an administrator brings all of it back with: {command}"
            ))
        }
        error => error,
    }
}

/// While another namespace writes much, the history removes files that are being read, or is still saving their deletions.
async fn read(context: &RequestContext) -> ApiResult<RestoreSet> {
    let past = context.server.store.history();
    let mut attempts = 0;

    loop {
        let oldest = past.oldest();

        let found = history::read(context, |context, reader| match reader.include_deletions() {
            Ok(reader) => find(context, reader).map(Ok),
            Err(behind) => Ok(Err(ApiError::Unavailable(behind.to_string()))),
        });

        attempts += 1;

        match found.await {
            Err(ApiError::Unavailable(_)) if attempts < ATTEMPTS_MAX && past.oldest() != oldest => {}
            Ok(Err(_)) if attempts < ATTEMPTS_MAX => tokio::time::sleep(CATCHING_UP_PAUSE).await,
            found => return found?,
        }
    }
}

fn find(context: &RequestContext, reader: &mut HistoryReader) -> ApiResult<RestoreSet> {
    let (kind, key) = super::revert::addressed(context)?;
    let resource = &*key.resource;
    let namespace = &*key.namespace;
    let name = &*key.name;

    let reach = ReadableRevisions::of(
        context,
        reader,
        &permission("get", kind).in_namespace(namespace).named(name),
    )?;

    let missing = || ApiError::not_found(&kind.group_resource, name);
    let at = HistoryPoint::of(context, "at")?;
    let is_repeated = is_repeated(context, reader, (kind, &key), at)?;
    let is_last_state = resource == "namespaces" && at.is_none();

    let revision = match at {
        Some(moment) => history::revision_of(reader, resource, moment)?,
        None => before_deletion(context, reader, &reach, &key)?.ok_or_else(missing)?,
    };

    let contents = if resource == "namespaces" {
        resources(context, reader, name, revision)?
    } else {
        Vec::new()
    };

    let within = contents.iter().map(|resource| HistoryScope {
        resource,
        namespace: Some(name),
        name: None,
    });

    let scopes: Vec<HistoryScope<'_>> = within.chain([HistoryScope::of(&key)]).collect();

    let view = reader
        .view_at(&scopes, revision)
        .map_err(unreadable)?
        .ok_or_else(|| too_old(reader, resource))?;

    let main = view
        .entry(&key)
        .filter(|_| reach.covers(view.revision()))
        .ok_or_else(missing)?;

    // The beginning of its deletion is lost, and with it the contents that had gone by then.
    if resource == "namespaces"
        && view.revision() < reader.oldest().revision
        && context.server.codec.deleted(&main.object)?.is_some()
    {
        return Err(too_old(reader, resource));
    }

    let mut found = RestoreSet {
        revision: view.revision(),
        selected: Vec::new(),
        objects: Vec::new(),
        keys: BTreeMap::new(),
        volumes: Vec::new(),
        warnings: Vec::new(),
        parts: Vec::new(),
        at: if let Some(HistoryPoint::Time(time)) = at {
            Some(time)
        } else {
            None
        },
        continues: false,
        is_at_home: ![CLAIMS, SETS].contains(&resource)
            || ReadableRevisions::in_namespace(context, reader, namespace)?.covers(view.revision()),
    };

    if !is_repeated {
        found.select(context, main)?;
    }

    match resource {
        "namespaces" => found.select_contents(context, reader, (&view, &contents), name)?,
        SETS => found.select_claims_of(context, reader, main)?,
        _ => {}
    }

    found.add_selected(context, reader, (kind, &key), is_last_state)?;

    if is_repeated {
        found.end_repetition(kind, name)?;
    }

    found.add_sources(context, reader, main)?;
    Ok(found)
}

/// Whether the user asks for another moment of a namespace that has come back already. Any other existing object is refused.
fn is_repeated(
    context: &RequestContext,
    reader: &mut HistoryReader,
    (kind, key): (&ServedKind, &Key),
    at: Option<HistoryPoint>,
) -> ApiResult<bool> {
    let Some(entry) = reader.now().get(key) else {
        return Ok(false);
    };

    let resource = kind.group_resource.clone();
    let name = key.name.to_string();

    if context.server.codec.deleted(&entry.object)?.is_some() {
        return Err(ApiError::BeingDeleted { resource, name });
    }

    if let Some(moment) = at.filter(|_| &*key.resource == "namespaces") {
        let revision = history::revision_of(reader, "namespaces", moment)?;

        if revision < entry.created
            && ReadableRevisions::in_namespace(context, reader, &name)?.covers(revision)
        {
            return Ok(true);
        }
    }

    Err(ApiError::AlreadyExists { resource, name })
}

fn permission(verb: &str, kind: &ServedKind) -> RequestAttributes {
    RequestAttributes::resource(verb, &kind.resource.group, &kind.resource.plural)
}

/// The last revision before the object was marked for deletion, or removed without a mark.
fn before_deletion(
    context: &RequestContext,
    reader: &mut HistoryReader,
    reach: &ReadableRevisions,
    key: &Key,
) -> ApiResult<Option<Revision>> {
    let mut found = None::<HistoryRecord>;
    let mut written = None::<Revision>;

    let mut visit = |record: &HistoryRecord| {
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

        found = Some(record.clone());
        written = Some(previous.revision);

        Ok(context
            .server
            .codec
            .deleted(&previous.object)
            .map_err(std::io::Error::other)?
            .is_some())
    };

    reader.changes_of(key, &mut visit).map_err(unreadable)?;

    found
        .map(|record| reader.before_transaction(&record))
        .transpose()
        .map_err(unreadable)
}

/// The kinds in a namespace, in the order of their creation. Quotas come last, because they have no usage yet.
fn contents(context: &RequestContext) -> Vec<&ServedKind> {
    let is_wanted = |kind: &&ServedKind| {
        kind.resource.namespaced
            && kind.is_stored()
            && kind.represents_storage()
            // No conversion webhook is asked about deleted objects.
            && (kind.is_storage_version() || kind.translation.is_none())
            && !FLEETING.contains(&&*kind.stored_as)
    };

    let mut kinds: Vec<&ServedKind> = context
        .catalog
        .kinds()
        .iter()
        .map(|kind| &**kind)
        .filter(is_wanted)
        .collect();

    kinds.sort_by_key(|kind| {
        (
            &*kind.stored_as == "resourcequotas",
            // A tenant's history resumes with the binding, and should have the return of the objects.
            kind.resource.group != RBAC,
            !FIRST.contains(&&*kind.stored_as),
        )
    });

    kinds
}

/// The resources of [`contents`], and those that were defined then and are not served as they were. The rules announce the objects
/// of the latter, which only a user with permissions in all namespaces may know.
fn resources(
    context: &RequestContext,
    reader: &mut HistoryReader,
    namespace: &str,
    revision: Revision,
) -> ApiResult<Vec<Arc<str>>> {
    let mut resources: Vec<Arc<str>> = contents(context)
        .iter()
        .map(|kind| kind.stored_as.clone())
        .collect();

    let may_see = |resource: &str| may_list(context, resource, namespace) == Some(GrantScope::Cluster);

    if !may_see(DEFINITIONS) {
        return Ok(resources);
    }

    let scope = HistoryScope {
        resource: DEFINITIONS,
        namespace: None,
        name: None,
    };

    let then = reader
        .view_at(&[scope], revision)
        .map_err(unreadable)?
        .unwrap_or_default();

    let known: BTreeSet<Arc<str>> = resources.iter().cloned().collect();

    for Entry { object, .. } in then.list(DEFINITIONS, None, None).map(Arc::as_ref) {
        let name = &object.key.name;
        let present = reader.now().entry(&object.key);

        let is_global = context
            .catalog
            .stored_as(name)
            .is_some_and(|kind| !kind.resource.namespaced);

        let was_global = is_global && present.is_some_and(|present| present.object.uid == object.uid);
        resources.extend((!known.contains(name) && !was_global && may_see(name)).then(|| name.clone()));
    }

    Ok(resources)
}

impl RestoreSet {
    fn select(&mut self, context: &RequestContext, entry: &Arc<Entry>) -> ApiResult<()> {
        // The error names a missing key.
        let plain = context.server.codec.plain(&entry.object)?;
        context.spend(weight::of_json(&plain))?;

        self.selected.push(entry.clone());
        Ok(())
    }

    fn select_contents(
        &mut self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        (view, resources): (&View, &[Arc<str>]),
        namespace: &str,
    ) -> ApiResult<()> {
        // The history contains more than what comes back, so the user must be able to read all of it already.
        self.continues = resources
            .iter()
            .all(|resource| may_list(context, resource, namespace) == Some(GrantScope::Cluster));

        let exists = reader.now().find("namespaces", "", namespace).is_some();

        if !self.continues && !exists {
            let why = "that needs the permission to list every resource in all namespaces";

            self.warnings.push(format!(
                "namespaces/{namespace} comes back without its history: {why}"
            ));
        }

        for resource in resources {
            for (at, entry) in view.list(resource, Some(namespace), None).enumerate() {
                if at == 0 {
                    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
                    let list = RequestAttributes::resource("list", group, plural).in_namespace(namespace);

                    if !ReadableRevisions::of(context, reader, &list)?.covers(view.revision()) {
                        return Err(reach::refusal(
                            context,
                            &list,
                            "the permission was granted later, or by a RoleBinding, which does not cover a deleted namespace",
                        ));
                    }
                }

                context.spend(0)?;

                if exists && reader.now().entry(&entry.object.key).is_some() {
                    continue;
                }

                // Most objects of a large namespace are pods, which must not count against the memory of the request.
                if entry.object.owners.is_empty()
                    || !restoration::is_recreated(resource, &context.server.codec.stored_tree(&entry.object)?)
                {
                    self.select(context, entry)?;
                }
            }
        }

        Ok(())
    }

    fn add_sources(
        &mut self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        main: &Entry,
    ) -> ApiResult<()> {
        self.parts
            .insert(0, sources::objects_part(reader, self.revision, None)?);

        let key = &main.object.key;

        if &*key.resource == "namespaces" {
            return self.add_images(context, reader, main);
        }

        let object = context.server.codec.stored_tree(&main.object)?;

        let (parts, warnings) = sources::images_of(
            context,
            reader,
            (key, &object),
            (RestoreCommand::Undelete, self.revision),
        )?;

        self.parts.extend(parts);
        self.warnings.extend(warnings);
        Ok(())
    }

    /// Gives a namespace its pushed images. One that has come back before gets only those that it lacks.
    fn add_images(
        &mut self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        namespace: &Entry,
    ) -> ApiResult<()> {
        let StoredObject { key, uid, .. } = &namespace.object;
        let revision = self.revision;

        let images = ImagesAtRevision {
            namespace: &key.name,
            uid,
            revision,
            used: None,
        };

        let exists = reader.now().entry(key).is_some();

        for (own, image) in images.choose(context, reader, RestoreCommand::Undelete)? {
            self.parts.push(image.part(&key.name));
            self.warnings.extend(image.warning(&key.name, revision.0));
            let present = reader.now().entry(&own).map(|entry| entry.revision);

            if let Some(record) = image.record.filter(|_| !exists || present.is_none()) {
                self.objects
                    .push(sources::image_item(&own, &record, present, key));

                self.volumes.push((own, present));
            }
        }

        Ok(())
    }

    fn end_repetition(&mut self, kind: &ServedKind, name: &str) -> ApiResult<()> {
        if self.objects.is_empty() {
            return Err(ApiError::AlreadyExists {
                resource: kind.group_resource.clone(),
                name: name.to_owned(),
            });
        }

        let command = command_line!(
            "kontiki revert -n {} RESOURCE/NAME --to rev:{}",
            name,
            self.revision.0
        );
        self.warnings.push(format!(
            "namespaces/{name} gets only the objects that it lacks; to take back one that exists, \
             run: {command}"
        ));

        Ok(())
    }

    /// Selects the claims that have gone with a StatefulSet or after it.
    fn select_claims_of(
        &mut self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        set: &Entry,
    ) -> ApiResult<()> {
        let Key {
            namespace,
            name: set_name,
            ..
        } = &set.object.key;

        let codec = &context.server.codec;

        let Some(kind) = context.catalog.stored_as(CLAIMS) else {
            return Ok(());
        };

        let scope = HistoryScope {
            resource: CLAIMS,
            namespace: Some(namespace),
            name: None,
        };

        let view = reader.view_at(&[scope], self.revision).map_err(unreadable)?;
        let view = view.ok_or_else(|| too_old(reader, CLAIMS))?;
        let set = codec.stored_tree(&set.object)?;

        for entry in view.list(CLAIMS, Some(namespace), None) {
            let name = &*entry.object.key.name;

            if !restoration::is_claim_of(&set, name) || codec.deleted(&entry.object)?.is_some() {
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

            let on_claim = |verb| permission(verb, kind).in_namespace(namespace).named(name);
            let may = |verb| reach::granted(context, &on_claim(verb)).is_some();

            if may("get")
                && may("create")
                && ReadableRevisions::of(context, reader, &on_claim("get"))?.covers(self.revision)
            {
                self.select(context, entry)?;
            } else {
                self.warnings.push(format!(
                    "{SETS}/{set_name} gets a new, empty claim {name}, because you may not undelete that; an administrator can do so while the set is scaled to 0 and the new claim is deleted"
                ));
            }
        }

        Ok(())
    }

    /// Builds the items for the selected objects that the rules let come back.
    fn add_selected(
        &mut self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        named: (&ServedKind, &Key),
        is_last_state: bool,
    ) -> ApiResult<()> {
        let selected = std::mem::take(&mut self.selected);

        let versions: BTreeMap<Key, Option<Arc<Entry>>> = selected
            .iter()
            .map(|entry| (entry.object.key.clone(), Some(entry.clone())))
            .collect();

        let then = View::default().rewritten(self.revision, &versions);
        let keys = versions.into_keys().collect();

        let selection = RestorationScope {
            mode: RestoreMode::Undelete,
            named,
            keys: &keys,
            then: &then,
            is_last_state,
        };

        let mut plan = selection.plan(context, reader.now())?;

        self.warnings
            .extend(plan.warnings.iter().map(ToString::to_string));

        let returning: Vec<_> = selected
            .iter()
            .filter(|it| plan.decisions.contains_key(&it.object.key))
            .collect();

        let uids: BTreeSet<&str> = returning.iter().map(|entry| &*entry.object.uid).collect();

        for entry in owners_first(&returning) {
            let Some(ObjectDecision::Write(object)) = plan.decisions.remove(&entry.object.key) else {
                continue;
            };

            let object = object.map_or_else(|| context.server.codec.stored_tree(&entry.object), Ok)?;
            self.add(context, reader, (entry, object), &uids)?;
        }

        Ok(())
    }

    fn add(
        &mut self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        (entry, mut object): (&Entry, Tree),
        returning: &BTreeSet<&str>,
    ) -> ApiResult<()> {
        let key = &entry.object.key;
        let mut warnings = Vec::new();
        let mut volume = None;
        let links = self.link_owners(&mut object, returning, &mut warnings);

        match &*key.resource {
            "persistentvolumes" => warnings.extend(claims::renew_volume(context, reader.now(), &mut object)?),
            CLAIMS => {
                let claim = DeletedClaim {
                    key,
                    uid: &entry.object.uid,
                    revision: self.revision,
                    is_at_home: self.is_at_home,
                };

                let renewed = claim.renew(context, reader, &mut object)?;
                warnings.extend(renewed.warning);

                if renewed.read.is_some() && tree::at(&object, "spec.volumeName").is_none() {
                    warnings.extend(restoration::missing_class(reader.now(), &object));
                }

                self.volumes.extend(renewed.read);

                warnings.extend(
                    renewed
                        .data
                        .as_ref()
                        .and_then(|data| data.later_than(self.at?, key.namespace.as_ref(), &key.name)),
                );

                self.parts.extend(
                    renewed
                        .data
                        .map(|data| data.part(&key.namespace, &key.name, None)),
                );

                volume = renewed.volume;
            }
            _ => {}
        }

        self.warnings
            .extend(warnings.iter().map(|text| format!("{} {text}", shown(key))));

        self.keys.insert(entry.object.uid.to_string(), key.clone());

        self.objects.push(GeneratedItem {
            item: TransactionItem::Create(object),
            links,
        });

        self.objects.extend(volume);
        Ok(())
    }

    /// The uid of an undeleted owner is known only when that is staged. In a circle of owners, one reference is therefore lost.
    fn link_owners(
        &self,
        object: &mut Tree,
        returning: &BTreeSet<&str>,
        warnings: &mut Vec<String>,
    ) -> Vec<ItemLink> {
        let Some(owners) = tree::at_mut(object, "metadata.ownerReferences").and_then(Tree::as_array_mut)
        else {
            return Vec::new();
        };

        let before = owners.len();

        owners.retain(|owner| {
            let uid = tree::str_at(owner, "uid");
            self.keys.contains_key(uid) || !returning.contains(uid)
        });

        if owners.len() < before {
            warnings.push("comes back without its owners that depend on it".to_owned());
        }

        let link = |(at, owner)| {
            Some(ItemLink::Owner(
                at,
                self.keys.get(tree::str_at(owner, "uid"))?.clone(),
            ))
        };

        owners.iter().enumerate().filter_map(link).collect()
    }
}

/// The entries in their order, except that an owner comes before its first dependent.
fn owners_first<'a>(entries: &[&'a Arc<Entry>]) -> Vec<&'a Entry> {
    let mut open: BTreeMap<&str, &Entry> = entries
        .iter()
        .map(|entry| (&*entry.object.uid, &***entry))
        .collect();

    let mut ordered = Vec::new();

    for entry in entries {
        let mut path: Vec<_> = open.remove(&*entry.object.uid).into_iter().collect();

        while let Some(&last) = path.last() {
            let mut owners = last.object.owners.iter().take_while(|_| path.len() < DEPTH_MAX);

            match owners.find_map(|uid| open.remove(&**uid)) {
                Some(owner) => path.push(owner),
                None => ordered.extend(path.pop()),
            }
        }
    }

    ordered
}
