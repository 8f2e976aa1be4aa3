//! Carries the access of a later state over to the earlier one in which a whole cluster is restored: the rules of `present_access`
//! and `credentials`, with the end of the backups as the present.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::directories::annotation;
use api_objects::tree::{list_at, list_at_mut, str_at};
use json_tree::Value;
use mvcc::Key;

use crate::permissions::{ADMISSION, BINDINGS, POLICIES, ROLES};
use crate::present_access::{is_access, keep_default_levels, keep_labels, selected_labels};
use crate::state::{ACCOUNTS, LEASES, NAMESPACES, SECRETS, SERVICES, StateAtRevision, is_ending};
use crate::{KeptAccess, ObjectDecision, RestorationPlan, RestorationWarning, credentials, records};

struct AccessCarrier<'a> {
    then: StateAtRevision<'a>,
    later: StateAtRevision<'a>,
    new_uid: &'a dyn Fn() -> String,
    /// The uids of all objects of the earlier state.
    uids: BTreeSet<&'a str>,
    plan: RestorationPlan,
}

/// What is written to the state `then`, so that it allows nothing that `later` has revoked.
pub fn later_access<'a>(
    then: StateAtRevision<'a>,
    later: StateAtRevision<'a>,
    new_uid: &'a dyn Fn() -> String,
) -> RestorationPlan {
    let mut carrier = AccessCarrier {
        then,
        later,
        new_uid,
        uids: then.view.entries().map(|entry| &*entry.object.uid).collect(),
        plan: RestorationPlan::default(),
    };

    carrier.carry_permissions();
    carrier.carry_admission();
    carrier.carry_labels();
    carrier.carry_default_levels();
    carrier.carry_join_tokens();
    let renewed = carrier.renew_accounts();
    carrier.renew_tokens(&renewed);
    carrier.follow_owners(&renewed);

    carrier.plan
}

impl<'a> AccessCarrier<'a> {
    fn carry_permissions(&mut self) {
        for resource in BINDINGS.into_iter().chain(ROLES).chain([POLICIES]) {
            for key in self.changed(resource) {
                if self.has_lasted(&key.namespace) && is_access(self.later, key) {
                    self.carry(key);
                }
            }
        }
    }

    /// One that was deleted later comes back, because it only restricts. A webhook needs the Service and the certificate of its
    /// own time, and would refuse all writes without them.
    fn carry_admission(&mut self) {
        for resource in ADMISSION {
            for key in self.changed(resource) {
                let Some(later) = self.later.get(key) else {
                    continue;
                };

                let needs_later_objects = |hook: &Value| {
                    let service = &hook["clientConfig"]["service"];
                    let service = Key::new(SERVICES, str_at(service, "namespace"), str_at(service, "name"));
                    let is_same =
                        self.then.has(&service) && self.then.uid(&service) == self.later.uid(&service);
                    let is_reachable = is_same && self.trusts_as_then(key, hook);

                    !service.name.is_empty() && !is_reachable
                };

                if !list_at(&later, "webhooks").iter().any(needs_later_objects) {
                    self.carry(key);
                }
            }
        }
    }

    /// Whether a webhook has the CA of an earlier one in its configuration, if that existed.
    fn trusts_as_then(&self, key: &Key, hook: &Value) -> bool {
        let has_same_ca =
            |other: &Value| other["clientConfig"]["caBundle"] == hook["clientConfig"]["caBundle"];

        self.then
            .get(key)
            .is_none_or(|earlier| list_at(&earlier, "webhooks").iter().any(has_same_ca))
    }

    fn carry_labels(&mut self) {
        let selected = selected_labels(self.later);

        for key in self.changed(NAMESPACES) {
            if let Some(mut namespace) = self.then.get(key)
                && let Some(later) = self.later.get(key)
                && keep_labels(&mut namespace, &later, &selected)
            {
                self.write(key, namespace);
                self.plan.kept_access.push(KeptAccess::of(self.then, key));
            }
        }
    }

    fn carry_default_levels(&mut self) {
        let key = records::settings_key();

        if let Some(mut settings) = self.then.get(&key)
            && let Some(later) = self.later.get(&key)
            && keep_default_levels(&mut settings, &later)
        {
            self.write(&key, settings);
            self.plan.kept_access.push(KeptAccess::of(self.then, &key));
        }
    }

    /// Also the counters of their uses, and the replacement of the servers' own token.
    fn carry_join_tokens(&mut self) {
        for key in self.changed(SECRETS).into_iter().chain(self.changed(LEASES)) {
            if !records::is_join_token(key, &self.then.get(key).unwrap_or_default())
                || records::is_shared_image(key)
            {
                continue;
            }

            match self.later.get(key) {
                Some(later) => self.write(key, later),
                None if &*key.resource == SECRETS && self.then.has(key) => {
                    self.plan.decisions.insert(key.clone(), ObjectDecision::Delete);
                    self.warn(
                        key,
                        "is left out, because its join token was revoked or has expired",
                    );
                }
                None => {}
            }
        }
    }

    /// Returns the new uids of the service accounts that were deleted later, by their earlier ones.
    fn renew_accounts(&mut self) -> BTreeMap<&'a str, String> {
        let mut renewed = BTreeMap::new();

        for key in self.changed(ACCOUNTS) {
            if let Some(earlier) = self.then.uid(key)
                && self.later.uid(key) != Some(earlier)
                && let Some(mut account) = self.then.get(key)
            {
                let uid = self.later.uid(key).map_or_else(self.new_uid, str::to_owned);
                account["metadata"]["uid"] = uid.as_str().into();

                self.write(key, account);
                self.warn(key, "gets a new uid, so that its earlier tokens stay invalid");
                renewed.insert(earlier, uid);
            }
        }

        renewed
    }

    fn renew_tokens(&mut self, renewed: &BTreeMap<&str, String>) {
        for (key, mut secret) in self.then.list(SECRETS, None) {
            if !credentials::is_token(key, &secret) {
                continue;
            }

            let account = annotation(&secret, credentials::ACCOUNT_UID).unwrap_or_default();
            let later = self
                .later
                .get(key)
                .filter(|later| credentials::is_token(key, later));

            match later {
                Some(later) if later["data"]["token"] != secret["data"]["token"] => {
                    self.write(key, later);
                    self.warn(
                        key,
                        "keeps its later token, so that the earlier one stays invalid",
                    );
                }
                Some(_) if !renewed.contains_key(account) => {}
                _ => {
                    credentials::ask_for_token(&mut secret, (self.new_uid)());
                    self.write(key, secret);
                    self.warn(key, credentials::NEW_TOKEN);
                }
            }
        }
    }

    /// The garbage collector would delete the dependents of a service account that has another uid.
    fn follow_owners(&mut self, renewed: &BTreeMap<&str, String>) {
        for (earlier, uid) in renewed {
            for entry in self.then.view.by_owner(earlier) {
                let key = &entry.object.key;

                let object = match self.plan.decisions.get(key) {
                    Some(ObjectDecision::Write(object)) => object.clone(),
                    Some(_) => None,
                    None => self.then.get(key),
                };

                let Some(mut object) = object else { continue };

                for owner in list_at_mut(&mut object, "metadata.ownerReferences") {
                    if owner["uid"] == *earlier {
                        owner["uid"] = uid.as_str().into();
                    }
                }

                self.write(key, object);
            }
        }
    }

    /// Gives an object its later version, or deletes it if it has none.
    fn carry(&mut self, key: &Key) {
        let decision = match self.later.get(key) {
            None => ObjectDecision::Delete,
            Some(later) => {
                let owners = list_at(&later, "metadata.ownerReferences");
                let has_owner = owners
                    .iter()
                    .any(|owner| self.uids.contains(str_at(owner, "uid")));

                let mut object = later.clone();

                if !owners.is_empty() && !has_owner {
                    // One that came with a later owner goes with it. An earlier one gets its earlier owners.
                    let Some(earlier) = self.then.get(key) else { return };
                    api_objects::tree::carry_over(&mut object, &earlier, "metadata.ownerReferences");
                }

                ObjectDecision::Write(Some(object))
            }
        };

        self.plan.decisions.insert(key.clone(), decision);
        self.plan.kept_access.push(KeptAccess::of(self.then, key));
    }

    /// Whether both states have a namespace. The cluster as a whole has no name.
    fn has_lasted(&self, namespace: &str) -> bool {
        let key = Key::new(NAMESPACES, "", namespace);

        namespace.is_empty()
            || (self.then.has(&key) && self.later.get(&key).is_some_and(|later| !is_ending(&later)))
    }

    /// The objects of a resource that differ between the states.
    fn changed(&self, resource: &str) -> BTreeSet<&'a Key> {
        let objects = self
            .then
            .objects(resource, None)
            .chain(self.later.objects(resource, None));

        objects
            .map(|object| &object.key)
            .filter(|key| self.then.object(key) != self.later.object(key))
            .collect()
    }

    fn write(&mut self, key: &Key, object: Value) {
        self.plan
            .decisions
            .insert(key.clone(), ObjectDecision::Write(Some(object)));
    }

    fn warn(&mut self, key: &Key, text: &str) {
        self.plan.warnings.push(RestorationWarning {
            key: key.clone(),
            text: format!("in {} {text}", key.namespace),
        });
    }
}
