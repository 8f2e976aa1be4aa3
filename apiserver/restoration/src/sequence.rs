//! The order in which the rules are applied.

use std::collections::{BTreeMap, BTreeSet};

use mvcc::Key;

use crate::lookups::{DefinitionLookup, OwnerKinds};
use crate::{
    ObjectDecision, RestorationPlan, RestorationPlanner, RestorationRefusal, RestorationRequest, RestoreMode,
    lives, records,
};

impl<'a> RestorationPlanner<'a> {
    pub(crate) fn new(request: RestorationRequest<'a>) -> Self {
        Self {
            request,
            plan: RestorationPlan::default(),
            is_copy: records::needs_confinement(request),
            uids: BTreeMap::new(),
            remarks: BTreeMap::new(),
            definitions: DefinitionLookup::default(),
            owner_kinds: OwnerKinds::default(),
            assigned: BTreeSet::new(),
            balancers: None,
            readers: None,
        }
    }

    pub(crate) fn adapt(&mut self, key: &Key) -> Result<(), RestorationRefusal> {
        let Some(earlier) = self.after(key) else {
            return Ok(());
        };

        let mut draft = self.draft(key, &earlier);
        self.confine(&mut draft);
        self.keep_token_settings(&mut draft);
        self.keep_access_fields(&mut draft);
        self.keep_owners(&mut draft, &earlier);
        self.keep_revoked(&mut draft, &earlier);
        self.assign_addresses(&mut draft, &earlier)?;
        self.limit_runs(&mut draft, &earlier);
        self.spare_claims(&draft, &earlier);
        self.spare_adopted_claims(&mut draft);
        self.outdate_adopted_pods(&mut draft);
        self.keep_default_class(&mut draft);
        self.check_definition(&mut draft)?;

        if self.request.mode == RestoreMode::Restore && !lives::count_generation(&mut draft) {
            self.plan.decisions.remove(key);
            return Ok(());
        }

        let is_as_it_was = self.plan.decisions[key] == ObjectDecision::Write(None) && draft.object == earlier;

        self.plan.decisions.insert(
            key.clone(),
            ObjectDecision::Write((!is_as_it_was).then_some(draft.object)),
        );

        Ok(())
    }

    /// Adds the warnings that depend on all decisions.
    pub(crate) fn announce(&mut self) {
        for key in self.plan.decisions.keys().cloned().collect::<Vec<_>>() {
            self.announce_permissions(&key);
            self.announce_lost_claims(&key);
            self.announce_releases(&key);
            self.announce_dependencies(&key);
            self.announce_readers(&key);
        }

        for key in self.request.keys {
            if !self.plan.decisions.contains_key(key) {
                self.announce_dependencies(key);
            }

            self.announce_rollout(key);
        }
    }

    pub(crate) fn finish(mut self) -> RestorationPlan {
        for (key, texts) in std::mem::take(&mut self.remarks) {
            if self.is_written(&key) {
                texts.into_iter().for_each(|text| self.warn(&key, text));
            }
        }

        // The garbage collector takes an object with its owner.
        let decisions = &self.plan.decisions;
        self.plan
            .kept_access
            .retain(|kept| decisions.get(&kept.key) != Some(&ObjectDecision::Collect));

        self.plan.warnings.sort_by(|one, other| one.key.cmp(&other.key));
        self.plan
    }
}
