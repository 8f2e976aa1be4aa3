//! Decides which of the selected objects are written, deleted, left out, or left to their controllers.

use api_objects::tree::list_at;
use json_tree::Value;
use mvcc::Key;

use crate::state::{
    ADDRESSES, CLAIMS, CONFIG_MAPS, DEFINITIONS, JOBS, LEASES, NAMESPACES, NODES, PODS, REPLICA_SETS,
    REVISIONS, SECRETS, SERVICES, SLICES, VOLUMES, controller, is_ending, shown,
};
use crate::{
    ObjectDecision, RestorationObstacle, RestorationPlanner, RestorationRefusal, RestorationRequest,
    RestoreMode, records, runs,
};

const REQUESTS: &str = "certificatesigningrequests.certificates.k8s.io";

/// Existing objects of these resources stand for something outside the store, or hold other objects.
const BOUND: [&str; 9] = [
    PODS,
    NODES,
    CLAIMS,
    VOLUMES,
    LEASES,
    "resourceclaims.resource.k8s.io",
    ADDRESSES,
    DEFINITIONS,
    REQUESTS,
];

/// The resources whose objects a controller derives from its own object, or keeps as the history of that.
pub(crate) const DERIVED: [&str; 5] = [PODS, REPLICA_SETS, REVISIONS, SLICES, JOBS];
/// The resources whose content a controller cannot create again: data, and the passwords and settings that belong to it.
const STATEFUL: [&str; 3] = [CLAIMS, SECRETS, CONFIG_MAPS];
const LAST_ROUND: usize = 3;
/// The length of a chain of controllers that is followed. Operators nest two or three.
const DEPTH_MAX: usize = 8;

/// Whether an undelete of its namespace leaves an object to its controller, which creates it again.
pub fn is_recreated(resource: &str, object: &Value) -> bool {
    let Some(owner) = controller(object) else {
        return false;
    };

    // An operator would run its Job again. A CronJob that is new has missed no run.
    let is_finished_work = resource == JOBS && owner["kind"] != "CronJob" && runs::has_finished(object);

    !STATEFUL.contains(&resource) && !is_finished_work
}

impl RestorationPlanner<'_> {
    pub(crate) fn select(&mut self) -> Result<(), RestorationRefusal> {
        let RestorationRequest { keys, now, then, .. } = self.request;

        for key in keys.iter().filter(|key| now.object(key) != then.object(key)) {
            self.select_one(key)?;
        }

        // Each round relies on the decisions about the owners, which the rounds before have made.
        for round in 0..=LAST_ROUND {
            let mut own: Vec<_> = self.plan.decisions.keys().cloned().collect();
            own.retain(|key| round_of(key) == round);
            self.leave_to_controllers(&own);
            self.check_needs(&own)?;

            // The checks may have kept further controllers.
            self.leave_to_controllers(&own);
        }

        Ok(())
    }

    fn select_one(&mut self, key: &Key) -> Result<(), RestorationRefusal> {
        let RestorationRequest { now, then, mode, .. } = self.request;

        let is_record =
            (&*key.resource == "events" && mode != RestoreMode::Revert) || records::is_operation(key);

        if is_record && (!self.is_named(key) || (&*key.resource == "events" && now.has(key))) {
            return Ok(());
        }

        let earlier = then.get(key);
        let present = now.get(key);

        if earlier.is_none() && then.has(key) {
            return Err(RestorationRefusal {
                what: format!("the key that encrypts {} is missing", shown(key)),
                fix: "add it to encryption.key on all servers".to_owned(),
            });
        }

        let versions = || earlier.iter().chain(&present);
        let obstacle = versions().find_map(|object| records::obstacle(key, object, self.is_named(key)));

        if let Some(obstacle) = obstacle {
            if self.is_named(key) || !now.has(key) {
                return self.leave_out(key, obstacle);
            }

            self.keep(key);
        } else if (mode == RestoreMode::Restore && present.is_some_and(|present| self.stays(key, &present)))
            || self.keeps_access(key)
        {
            self.keep(key);
        } else {
            let decision = if earlier.is_some() {
                ObjectDecision::Write(None)
            } else {
                ObjectDecision::Delete
            };

            self.plan.decisions.insert(key.clone(), decision);
        }

        Ok(())
    }

    /// Whether only its controller can change or remove an existing object safely.
    fn stays(&self, key: &Key, present: &Value) -> bool {
        let is_same = self.request.now.uid(key) == self.request.then.uid(key);
        let is_held = &*key.resource == NAMESPACES || !list_at(present, "metadata.finalizers").is_empty();

        BOUND.contains(&&*key.resource)
            || is_ending(present)
            || (is_held && !is_same)
            || (is_same && &*key.resource == JOBS && runs::has_finished(present))
            || records::is_current(key, present)
            || (!self.request.then.has(key)
                && !records::token_settings(key, &Value::Null, present).is_empty())
    }

    /// An object that is left to its controller may be the controller of further ones.
    fn leave_to_controllers(&mut self, keys: &[Key]) {
        for _ in 0..DEPTH_MAX {
            let mut has_changed = false;

            for key in keys {
                if !self.is_named(key)
                    && self
                        .plan
                        .decisions
                        .get(key)
                        .is_some_and(|decision| *decision != ObjectDecision::Keep)
                    && self.is_left_to_controller(key)
                {
                    self.keep(key);
                    has_changed = true;
                }
            }

            if !has_changed {
                return;
            }
        }
    }

    fn is_left_to_controller(&mut self, key: &Key) -> bool {
        let RestorationRequest { now, then, mode, .. } = self.request;

        let Some(stored) = then.object(key).or_else(|| now.object(key)) else {
            return false;
        };

        // These Endpoints name no owner. The earlier ones would lead to addresses that other pods have now.
        if &*key.resource == "endpoints" && stored.label("endpoints.kubernetes.io/managed-by").is_some() {
            return then.has(key)
                || self
                    .uid_after(&Key::new(SERVICES, key.namespace.clone(), key.name.clone()))
                    .is_some();
        }

        let object = (!stored.owners.is_empty())
            .then(|| (then.open)(stored))
            .flatten()
            .unwrap_or_default();

        // The claim or the lock of a pod ends with that pod. Without its owner, it would block the next one.
        let references = list_at(&object, "metadata.ownerReferences");

        if !references.is_empty() && references.iter().all(|owner| owner["kind"] == "Pod") && then.has(key) {
            return self.is_orphan(key, &object);
        }

        let Some(reference) = controller(&object) else {
            return false;
        };

        let owner = self.living_owner(reference, &key.namespace);

        let survives = owner
            .as_ref()
            .is_some_and(|owner| now.has(owner) && !self.goes(owner));

        let is_held = owner
            .as_ref()
            .is_some_and(|owner| self.plan.decisions.get(owner) == Some(&ObjectDecision::Keep));

        let resource = &*key.resource;

        match mode {
            RestoreMode::Undelete => is_recreated(resource, &object),
            // The controller would create it again, for example with another password for the same data.
            _ if is_held && !then.has(key) => true,
            _ if !DERIVED.contains(&resource) => false,
            // The Job of an operator is its work, and not a record that it can derive again.
            _ if resource == JOBS && reference["kind"] != "CronJob" => false,
            _ if survives => true,
            _ if !then.has(key) => false,
            _ => match resource {
                JOBS => owner.is_none() || !runs::has_finished(&object),
                PODS | SLICES => true,
                _ => owner.is_none(),
            },
        }
    }

    /// Leaves out the written objects that the present cluster cannot take.
    fn check_needs(&mut self, keys: &[Key]) -> Result<(), RestorationRefusal> {
        for key in keys {
            let earlier = self.is_written(key).then(|| self.request.then.get(key));

            let Some(earlier) = earlier.flatten() else {
                continue;
            };

            let mut object = earlier.clone();

            match self.check_one(key, &mut object) {
                Err(obstacle) => self.leave_out(key, obstacle)?,
                Ok(()) if object == earlier => {}
                Ok(()) => drop(
                    self.plan
                        .decisions
                        .insert(key.clone(), ObjectDecision::Write(Some(object))),
                ),
            }
        }

        Ok(())
    }

    fn check_one(&mut self, key: &Key, object: &mut Value) -> Result<(), RestorationObstacle> {
        let is_absent = !self.request.now.has(key);

        if &*key.resource == REQUESTS && is_absent {
            return Err(RestorationObstacle::new(
                "it could get a certificate for a key that is no longer trusted",
                "let its client send a new request",
            ));
        }

        if is_ending(object) && self.request.mode != RestoreMode::Revert {
            if !self.is_named(key) && &*key.resource != NAMESPACES {
                return Err(RestorationObstacle::new(
                    "it was already being deleted then",
                    "choose an earlier time",
                ));
            }

            let rest = if &*key.resource == NAMESPACES {
                "; choose an earlier time for all its contents"
            } else {
                ""
            };

            self.remark(
                key,
                format!("was already being deleted then, and comes back without that mark{rest}"),
            );
        }

        self.check_copy(key, object)?;
        self.fit_version(key, object)?;
        self.check_account(key, object)?;

        if is_absent {
            self.check_classes(key, object)?;
            self.check_member(key)?;
        }

        self.check_run(key, object)
    }

    pub(crate) fn leave_out(
        &mut self,
        key: &Key,
        RestorationObstacle { why, fix }: RestorationObstacle,
    ) -> Result<(), RestorationRefusal> {
        if self.is_named(key) {
            return Err(RestorationRefusal {
                what: format!("{} cannot come back, because {why}", shown(key)),
                fix,
            });
        }

        self.keep(key);
        self.warn(key, format!("is left out, because {why}; {fix}"));
        Ok(())
    }

    /// An object that does not exist has nothing to keep, and is not reported.
    fn keep(&mut self, key: &Key) {
        match self.request.now.has(key) {
            true => self.plan.decisions.insert(key.clone(), ObjectDecision::Keep),
            false => self.plan.decisions.remove(key),
        };
    }
}

/// Pods come before their locks and claims, and workloads before what else is derived from them.
fn round_of(key: &Key) -> usize {
    match &*key.resource {
        PODS => 0,
        resource if DERIVED.contains(&resource) => 2,
        resource if STATEFUL.contains(&resource) => LAST_ROUND,
        "endpoints" => LAST_ROUND,
        _ => 1,
    }
}
