//! The rules for a whole cluster, which an import or a restore puts into a new store. No present state remains to be kept.

use std::collections::BTreeSet;

use api_objects::tree::str_at;
use jiff::Timestamp;
use json_tree::Value;
use mvcc::{Key, StoredObject};

use crate::selection::DERIVED;
use crate::state::{CRON_JOBS, JOBS, LEASES, NODES, PODS, StateAtRevision, controller};
use crate::{
    ObjectDecision, ObjectDraft, RestorationObstacle, RestorationPlan, RestorationPlanner,
    RestorationRequest, RestorationWarning, RestoreMode, permissions, runs, versions,
};

/// Checks the objects of an import. Those with the decision [`ObjectDecision::Delete`] cannot be imported.
pub fn imported(state: StateAtRevision<'_>) -> RestorationPlan {
    let keys = BTreeSet::new();

    let mut planner = RestorationPlanner::new(RestorationRequest {
        mode: RestoreMode::Import,
        now: state,
        then: state,
        keys: &keys,
        named: None,
        is_last_state: true,
        time: Timestamp::UNIX_EPOCH,
        node_ports: (0, 0),
        new_uid: &String::new,
        may_list: &|_, _| true,
    });

    for resource in state
        .view
        .resources()
        .filter(|resource| versions::is_custom(resource))
    {
        state
            .objects(resource, None)
            .for_each(|object| planner.import_version(object));
    }

    let objects = || state.view.entries().map(|entry| &entry.object);

    let uids: BTreeSet<&str> = objects()
        .filter(|object| planner.uid_after(&object.key).is_some())
        .map(|object| &*object.uid)
        .collect();

    for object in objects().filter(|object| object.owners.iter().any(|uid| !uids.contains(&**uid))) {
        planner.import_owners(&object.key);
    }

    for (key, job) in state.list(JOBS, None) {
        if !runs::has_finished(&job) && job["spec"]["suspend"] != true {
            planner.warn(
                key,
                "has not finished, and runs again if the source completes it after it was read",
            );
        }
    }

    planner.finish()
}

impl RestorationPlanner<'_> {
    fn import_version(&mut self, StoredObject { key, version, .. }: &StoredObject) {
        let name = version.rsplit('/').next().unwrap_or_default();
        let defined = self.defined(&key.resource);

        if defined.is_none_or(|it| it.definition.versions.iter().any(|known| known.name == name)) {
            return;
        }

        let Some(mut object) = self.request.then.get(key) else {
            return;
        };

        let decision = match self.fit_version(key, &mut object) {
            Ok(()) => ObjectDecision::Write(Some(object)),
            Err(RestorationObstacle { why, fix }) => {
                self.warn(key, format!("is left out, because {why}; {fix}"));
                ObjectDecision::Delete
            }
        };

        self.plan.decisions.insert(key.clone(), decision);
    }

    fn import_owners(&mut self, key: &Key) {
        let Some(object) = self.after(key) else { return };

        if !self.is_orphan(key, &object) {
            return;
        }

        // The source was deleting them. Pods that lost their owners would run forever.
        if DERIVED.contains(&&*key.resource) || &*key.resource == LEASES {
            return self.warn(
                key,
                "is deleted by the garbage collector, because the import lacks its owners",
            );
        }

        let mut draft = ObjectDraft {
            key,
            object: object.clone(),
            present: None,
            is_continued: false,
        };

        self.keep_owners(&mut draft, &object);

        self.plan
            .decisions
            .insert(key.clone(), ObjectDecision::Write(Some(draft.object)));
    }
}

/// What a restore of the whole cluster allows or runs again, compared with a later state. `then` has its later access already.
pub fn revived(then: StateAtRevision<'_>, later: StateAtRevision<'_>) -> Vec<RestorationWarning> {
    let is_known = |resource: &str| {
        [NODES, JOBS, CRON_JOBS, PODS].contains(&resource) || permissions::concerns(resource)
    };

    let resources = then
        .view
        .resources()
        .chain(later.view.resources())
        .filter(|resource| is_known(resource));

    let objects =
        resources.flat_map(|resource| then.objects(resource, None).chain(later.objects(resource, None)));

    let keys: BTreeSet<&Key> = objects.map(|object| &object.key).collect();

    let warning = |key: &Key| {
        let restored = then.get(key);
        let last = later.get(key);

        let text = match &restored {
            _ if permissions::concerns(&key.resource) => {
                permissions::loosening(&key.resource, restored.as_ref(), last.as_ref())?
            }
            Some(restored) => revival(
                key,
                restored,
                last.filter(|_| later.uid(key) == then.uid(key)).as_ref(),
            )?
            .to_owned(),
            None => return None,
        };

        let place = if key.namespace.is_empty() {
            String::new()
        } else {
            format!("in {} ", key.namespace)
        };

        Some(RestorationWarning {
            key: key.clone(),
            text: place + &text,
        })
    };

    keys.into_iter()
        .filter(|key| then.object(key) != later.object(key))
        .filter_map(warning)
        .collect()
}

/// `later` is the same object in the later state, unless it was deleted.
fn revival(key: &Key, restored: &Value, later: Option<&Value>) -> Option<&'static str> {
    let differs = |path: &str| later.is_none_or(|later| str_at(later, path) != str_at(restored, path));
    let has_run = || !runs::has_finished(restored) && later.is_none_or(runs::has_finished);

    let (applies, text) = match &*key.resource {
        NODES => (
            later.is_none(),
            "was deleted later; delete it again, unless its host is to join again",
        ),
        JOBS => (has_run(), "runs again, although it has ended since"),
        CRON_JOBS => (
            later.is_some() && differs("status.lastScheduleTime") && restored["spec"]["suspend"] != true,
            "has run since, and runs again at once for the last time that was due",
        ),
        _ => (
            controller(restored).is_none() && has_run(),
            "runs again, although it has ended since, and the tokens that are bound to it are valid again",
        ),
    };

    applies.then_some(text)
}
