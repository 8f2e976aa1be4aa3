//! Keeps the garbage collector from deleting what comes back, and announces what it deletes because an owner goes.

use api_objects::tree::{at, list_at, remove, set, str_at};
use json_tree::Value;
use mvcc::Key;

use crate::lookups::OwnerKind;
use crate::selection::DERIVED;
use crate::state::{DEFINITIONS, JOBS, PODS, REPLICA_SETS, controller, is_ending, shown};
use crate::{ObjectDecision, ObjectDraft, RestorationPlanner, RestorationRequest, RestoreMode};

const REFERENCES: &str = "metadata.ownerReferences";

impl RestorationPlanner<'_> {
    /// The owner that a reference names, if it exists once the plan is written.
    pub(crate) fn living_owner(&mut self, reference: &Value, namespace: &str) -> Option<Key> {
        let key = self.owner_key(reference, namespace)?;
        let RestorationRequest { now, then, mode, .. } = self.request;
        let uid = reference["uid"].as_str();

        let lives = match self.uid_after(&key) {
            None => false,
            Some(after) if self.is_written(&key) || self.uids.contains_key(&key) => {
                Some(after) == uid || then.uid(&key) == uid
            }
            // An import keeps a deletion that has begun, which the new cluster completes.
            Some(after) => {
                Some(after) == uid
                    && (mode == RestoreMode::Import || !now.get(&key).is_some_and(|owner| is_ending(&owner)))
            }
        };

        lives.then_some(key)
    }

    /// Leaves an object the references that hold. A revert does not touch them.
    pub(crate) fn keep_owners(&mut self, draft: &mut ObjectDraft<'_>, earlier: &Value) {
        let key = draft.key;

        if self.request.mode == RestoreMode::Revert {
            if controller(&draft.object).is_some() {
                self.warn(
                    key,
                    "has a controller, which may change it again; consider a revert of its owner",
                );
            }

            return;
        }

        let present = draft
            .present
            .as_ref()
            .map_or(&[][..], |present| list_at(present, REFERENCES));

        let mut kept = Vec::<Value>::new();
        let mut gone = Vec::new();

        for reference in list_at(earlier, REFERENCES) {
            // An owner that has replaced the earlier one may have adopted the object.
            let is_successor =
                |now: &&Value| now["kind"] == reference["kind"] && now["name"] == reference["name"];

            let mut candidates = [reference].into_iter().chain(present.iter().filter(is_successor));

            match candidates.find_map(|candidate| self.corrected(candidate, &key.namespace)) {
                Some(reference) => kept.push(reference),
                None => gone.push(format!(
                    "{} {}",
                    str_at(reference, "kind"),
                    str_at(reference, "name")
                )),
            }
        }

        if kept.is_empty() && !gone.is_empty() {
            kept.extend(
                present
                    .iter()
                    .filter_map(|reference| self.corrected(reference, &key.namespace)),
            );
        }

        if !gone.is_empty() {
            self.remark(
                key,
                format!("comes back without its owners that are gone: {}", gone.join(", ")),
            );
        }

        remove(&mut draft.object, REFERENCES);

        if !kept.is_empty() {
            set(&mut draft.object, REFERENCES, kept);
        }

        if let Some(owner) = controller(&draft.object).filter(|_| self.is_named(key)) {
            let kind = str_at(owner, "kind");
            let name = str_at(owner, "name");

            let text = format!(
                "has the controller {kind} {name}, which may change, replace or delete it at once; consider bringing that back instead"
            );

            self.remark(key, text);
        } else if self.is_named(key)
            && (controller(earlier).is_some()
                || &*key.resource == REPLICA_SETS
                || at(earlier, "metadata.generateName").is_some())
            && [PODS, REPLICA_SETS].contains(&&*key.resource)
        {
            self.remark(
                key,
                "gets the controller that selects its labels, if there is one, which may delete it at once",
            );
        }
    }

    /// A reference with the uid and the version that its owner has once the plan is written.
    fn corrected(&mut self, reference: &Value, namespace: &str) -> Option<Value> {
        let mut corrected = reference.clone();

        let OwnerKind::Stored { api_version, .. } = self.owner_kind(reference) else {
            return matches!(self.owner_kind(reference), OwnerKind::Aggregated).then_some(corrected);
        };

        let owner = self.living_owner(reference, namespace)?;
        set(&mut corrected, "apiVersion", api_version);
        set(&mut corrected, "uid", self.uid_after(&owner)?);

        if !self.is_written(&owner) {
            self.plan.owners.insert(owner);
        }

        Some(corrected)
    }

    /// Whether the garbage collector deletes an object with these references.
    pub(crate) fn is_orphan(&mut self, key: &Key, object: &Value) -> bool {
        let references = list_at(object, REFERENCES);

        !references.is_empty()
            && references.iter().all(|reference| {
                matches!(self.owner_kind(reference), OwnerKind::Stored { .. })
                    && self.living_owner(reference, &key.namespace).is_none()
            })
    }

    /// Decides about the present dependents of the objects that go.
    pub(crate) fn follow_dependents(&mut self) {
        let RestorationRequest { now, then, .. } = self.request;

        let mut open: Vec<_> = self
            .plan
            .decisions
            .keys()
            .filter(|key| self.goes(key))
            .cloned()
            .collect();

        while let Some(owner) = open.pop() {
            for entry in now.view.by_owner(now.uid(&owner).unwrap_or_default()) {
                let key = &entry.object.key;

                let is_open = self
                    .plan
                    .decisions
                    .get(key)
                    .is_none_or(|decision| *decision == ObjectDecision::Keep);

                let present = is_open.then(|| now.get(key)).flatten();

                let Some(present) = present.filter(|now| !is_ending(now) && self.is_orphan(key, now)) else {
                    continue;
                };

                let is_derived = DERIVED.contains(&&*key.resource) && &*key.resource != JOBS;

                // One that was created again since then stands for the earlier one. An undeleted claim even has its data.
                let earlier = then
                    .get(key)
                    .filter(|_| !is_derived || then.uid(key) == now.uid(key));

                // The object was adopted since then, so it gets its earlier owners back.
                if let Some(earlier) = earlier.filter(|then| !is_derived || !self.is_orphan(key, then)) {
                    let mut draft = ObjectDraft {
                        key,
                        object: present,
                        present: None,
                        is_continued: true,
                    };

                    self.keep_owners(&mut draft, &earlier);

                    self.plan
                        .decisions
                        .insert(key.clone(), ObjectDecision::Write(Some(draft.object)));

                    if then.uid(key) != now.uid(key) {
                        self.uids.insert(key.clone(), entry.object.uid.to_string());
                        self.warn(key, "was created again since then; it keeps its present content, and only gets its earlier owners");
                    }

                    continue;
                }

                if !is_derived {
                    let place = match key.namespace == owner.namespace || key.namespace.is_empty() {
                        true => String::new(),
                        false => format!("in {} ", key.namespace),
                    };

                    let why = format!("because its owner {} goes", shown(&owner));
                    self.warn(key, format!("{place}is deleted by the garbage collector, {why}"));
                }

                self.plan.decisions.insert(key.clone(), ObjectDecision::Collect);
                open.push(key.clone());
            }
        }
    }

    pub(crate) fn owner_key(&mut self, reference: &Value, namespace: &str) -> Option<Key> {
        let OwnerKind::Stored {
            resource,
            is_namespaced,
            ..
        } = self.owner_kind(reference)
        else {
            return None;
        };

        Some(Key::new(
            resource,
            if is_namespaced { namespace } else { "" },
            str_at(reference, "name"),
        ))
    }

    fn owner_kind(&mut self, reference: &Value) -> OwnerKind {
        let id = (
            str_at(reference, "apiVersion").to_owned(),
            str_at(reference, "kind").to_owned(),
        );

        if let Some(known) = self.owner_kinds.0.get(&id) {
            return known.clone();
        }

        let kind = built_in(&id.0, &id.1).unwrap_or_else(|| self.custom_kind(&id.0, &id.1));
        self.owner_kinds.0.insert(id, kind.clone());
        kind
    }

    fn custom_kind(&mut self, api_version: &str, kind: &str) -> OwnerKind {
        let now = self.request.now;
        let (group, version) = api_version.split_once('/').unwrap_or_default();
        let is_in_group = |key: &&Key| key.name.split_once('.').is_some_and(|(_, own)| own == group);

        for key in now
            .objects(DEFINITIONS, None)
            .map(|object| &object.key)
            .filter(is_in_group)
        {
            let Some(defined) = self.defined(&key.name).filter(|one| one.definition.kind == kind) else {
                continue;
            };

            let definition = &defined.definition;

            let mut served = definition
                .versions
                .iter()
                .filter(|known| known.served)
                .map(|known| &*known.name);

            let version = served
                .clone()
                .find(|name| *name == version)
                .or(served.next())
                .unwrap_or(version);

            return OwnerKind::Stored {
                resource: key.name.clone(),
                is_namespaced: definition.namespaced,
                api_version: format!("{group}/{version}"),
            };
        }

        let mut services = now
            .objects("apiservices.apiregistration.k8s.io", None)
            .map(|object| &object.key);

        let is_remote = |key: &Key| {
            now.get(key)
                .is_some_and(|service| at(&service, "spec.service").is_some())
        };

        match services.any(|key| is_in_group(&key) && is_remote(key)) {
            true => OwnerKind::Aggregated,
            false => OwnerKind::Gone,
        }
    }
}

fn built_in(api_version: &str, kind: &str) -> Option<OwnerKind> {
    let group = api_version.split_once('/').map_or("", |(group, _)| group);
    let all = kinds::all().iter().map(|strategy| strategy.resource());

    // The kinds of the group `extensions` have moved to others.
    let mut own = all.filter(|known| known.kind == kind && (known.group == group || group == "extensions"));

    let resource = own
        .clone()
        .find(|known| known.api_version() == api_version)
        .or(own.next())?;

    Some(OwnerKind::Stored {
        resource: resource.stored_as.as_str().into(),
        is_namespaced: resource.namespaced,
        api_version: resource.api_version(),
    })
}
