//! The objects of a cache by key, by group, by label and by selector.
//!
//! The indexes are built when they are first read, so that most caches never have them. The last two return candidates, which
//! the reader compares with the whole selector.

#![expect(
    clippy::mutable_key_type,
    reason = "slots are ordered by their keys, which never change"
)]

use std::borrow::Borrow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher as _, Hash, Hasher};
use std::sync::{Arc, OnceLock};

use api_objects::selector::LabelSelector;
use parking_lot::Mutex;

use crate::metadata::{Labels, ObjectKey};
use crate::object::ReflectedObject;

#[derive(Default)]
pub(super) struct IndexedObjects {
    all: BTreeSet<ObjectSlot>,
    /// The same slots, for lookups. Nothing iterates over them.
    by_key: HashSet<ObjectSlot, foldhash::fast::RandomState>,
    groups: OnceLock<Postings<String>>,
    /// An object is listed under each of its labels.
    labels: OnceLock<Postings<u64>>,
    /// An object is listed under one of the labels that it requires, or else under its namespace.
    selectors: OnceLock<Postings<u64>>,
}

/// The place of one key. The indexes point to it, so a new version of the object changes none of them.
#[derive(Clone)]
pub(super) struct ObjectSlot(Arc<(ObjectKey, Mutex<Arc<dyn ReflectedObject>>)>);

/// Nothing iterates over the terms.
#[derive(Default)]
struct Postings<T>(HashMap<T, BTreeSet<ObjectSlot>, foldhash::fast::RandomState>);

impl IndexedObjects {
    /// The objects of a list. Sets that are built at once need few comparisons, and have no half-empty nodes.
    pub(super) fn of(objects: Vec<Arc<dyn ReflectedObject>>) -> Self {
        let slot =
            |object: Arc<dyn ReflectedObject>| ObjectSlot(Arc::new((object.key(), Mutex::new(object))));
        let all: BTreeSet<ObjectSlot> = objects.into_iter().map(slot).collect();

        Self {
            by_key: all.iter().cloned().collect(),
            all,
            ..Self::default()
        }
    }

    pub(super) fn all(&self) -> &BTreeSet<ObjectSlot> {
        &self.all
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<&ObjectSlot> {
        self.by_key.get(key)
    }

    pub(super) fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &ObjectSlot> {
        self.all
            .range(ObjectKey::new(namespace, "")..)
            .take_while(move |slot| slot.key().namespace == namespace)
    }

    pub(super) fn group(&self, group: &str) -> &BTreeSet<ObjectSlot> {
        self.groups
            .get_or_init(|| Postings::of(&self.all, |slot| slot.object().groups()))
            .get(group)
    }

    /// The objects with the rarest of these labels. `None` without labels.
    pub(super) fn labelled(&self, namespace: &str, labels: &Labels) -> Option<&BTreeSet<ObjectSlot>> {
        let index = self.label_index();

        terms(namespace, labels)
            .map(|term| index.get(&term))
            .min_by_key(|slots| slots.len())
    }

    /// The objects that fulfill the rarest requirement among those that list the values of a label. `None` without one.
    pub(super) fn matching(
        &self,
        namespace: &str,
        selector: &LabelSelector,
    ) -> Option<BTreeSet<&ObjectSlot>> {
        let index = self.label_index();

        let fixed = selector
            .match_labels
            .iter()
            .map(|(name, value)| (name, std::slice::from_ref(value)));

        let listing = selector
            .match_expressions
            .iter()
            .filter(|requirement| requirement.operator == "In");

        let requirements =
            fixed.chain(listing.map(|requirement| (&requirement.key, &requirement.values[..])));

        let postings = requirements.map(|(name, values)| {
            values
                .iter()
                .map(|value| index.get(&term(namespace, Some((name, value)))))
                .collect::<Vec<_>>()
        });

        let rarest = postings.min_by_key(|sets| sets.iter().map(|slots| slots.len()).sum::<usize>())?;
        Some(rarest.into_iter().flatten().collect())
    }

    /// The objects whose selector may match these labels.
    pub(super) fn selecting(&self, namespace: &str, labels: &Labels) -> BTreeSet<&ObjectSlot> {
        let index = self.selectors.get_or_init(|| {
            let mut index = Postings::default();
            self.all.iter().for_each(|slot| index.add_selector(slot));
            index
        });

        terms(namespace, labels)
            .chain([term(namespace, None)])
            .flat_map(|term| index.get(&term))
            .collect()
    }

    /// Returns the version that the object replaces.
    pub(super) fn insert(
        &mut self,
        key: &ObjectKey,
        new: &Arc<dyn ReflectedObject>,
    ) -> Option<Arc<dyn ReflectedObject>> {
        let known = self.by_key.get(key).cloned();

        let old = known
            .as_ref()
            .map(|slot| std::mem::replace(&mut *slot.lock(), Arc::clone(new)));

        let slot = known.unwrap_or_else(|| {
            let slot = ObjectSlot(Arc::new((key.clone(), Mutex::new(Arc::clone(new)))));
            self.all.insert(slot.clone());
            self.by_key.insert(slot.clone());
            slot
        });

        if let Some(index) = self.groups.get_mut() {
            let before = old.as_ref().map(|old| old.groups()).unwrap_or_default();
            let after = new.groups();

            // Most changes keep all groups, or add one.
            let kept = if after.starts_with(&before) {
                before.len()
            } else {
                0
            };

            before[kept..].iter().for_each(|group| index.remove(group, key));

            after
                .into_iter()
                .skip(kept)
                .for_each(|group| index.add(group, &slot));
        }

        if old.as_ref().is_none_or(|old| {
            !same(old.labels(), new.labels()) || !same(old.required_labels(), new.required_labels())
        }) {
            old.iter().for_each(|old| self.remove_terms(key, &**old));

            self.labels
                .get_mut()
                .into_iter()
                .for_each(|index| index.add_labels(&slot));

            self.selectors
                .get_mut()
                .into_iter()
                .for_each(|index| index.add_selector(&slot));
        }

        old
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) -> Option<Arc<dyn ReflectedObject>> {
        let old = self.by_key.take(key)?.object();
        self.all.remove(key);

        if self.by_key.len() < self.by_key.capacity() / 8 {
            self.by_key.shrink_to(2 * self.by_key.len());
        }

        if let Some(index) = self.groups.get_mut() {
            old.groups().iter().for_each(|group| index.remove(group, key));
        }

        self.remove_terms(key, &*old);
        Some(old)
    }

    fn remove_terms(&mut self, key: &ObjectKey, old: &dyn ReflectedObject) {
        for (index, labels) in [
            (&mut self.labels, old.labels()),
            (&mut self.selectors, old.required_labels()),
        ] {
            let Some(index) = index.get_mut() else { continue };

            let own = labels
                .into_iter()
                .flat_map(|labels| terms(&key.namespace, labels));

            own.chain([term(&key.namespace, None)])
                .for_each(|term| index.remove(&term, key));
        }
    }

    fn label_index(&self) -> &Postings<u64> {
        let terms_of = |slot: &ObjectSlot| match slot.object().labels() {
            Some(labels) => terms(&slot.key().namespace, labels).collect(),
            None => Vec::new(),
        };

        self.labels.get_or_init(|| Postings::of(&self.all, terms_of))
    }
}

fn same(one: Option<&Labels>, other: Option<&Labels>) -> bool {
    one.map(std::ptr::from_ref) == other.map(std::ptr::from_ref) || one == other
}

fn terms(namespace: &str, labels: &Labels) -> impl Iterator<Item = u64> {
    labels.iter().map(move |label| term(namespace, Some(label)))
}

/// A collision only adds candidates.
fn term(namespace: &str, label: Option<(&String, &String)>) -> u64 {
    foldhash::quality::FixedState::default().hash_one((namespace, label))
}

impl Postings<u64> {
    fn add_labels(&mut self, slot: &ObjectSlot) {
        if let Some(labels) = slot.object().labels() {
            terms(&slot.key().namespace, labels).for_each(|term| self.add(term, slot));
        }
    }

    /// The label with the fewest selectors is chosen, so that one which all pods have does not collect them.
    fn add_selector(&mut self, slot: &ObjectSlot) {
        let namespace = &slot.key().namespace;
        let object = slot.object();
        let rarest = |labels| terms(namespace, labels).min_by_key(|term| self.get(term).len());

        self.add(
            object
                .required_labels()
                .and_then(rarest)
                .unwrap_or_else(|| term(namespace, None)),
            slot,
        );
    }
}

impl<T: Hash + Eq> Postings<T> {
    /// The slots of each term are collected in their order, so that its set is built without a search.
    fn of(all: &BTreeSet<ObjectSlot>, terms_of: impl Fn(&ObjectSlot) -> Vec<T>) -> Self {
        let mut lists = HashMap::<T, Vec<ObjectSlot>, foldhash::fast::RandomState>::default();

        for slot in all {
            for term in terms_of(slot) {
                lists.entry(term).or_default().push(slot.clone());
            }
        }

        let sets = lists
            .into_iter()
            .map(|(term, slots)| (term, slots.into_iter().collect()));
        Self(sets.collect())
    }

    fn get<Q: Hash + Eq + ?Sized>(&self, term: &Q) -> &BTreeSet<ObjectSlot>
    where
        T: Borrow<Q>,
    {
        static NONE: BTreeSet<ObjectSlot> = BTreeSet::new();
        self.0.get(term).unwrap_or(&NONE)
    }

    fn add(&mut self, term: T, slot: &ObjectSlot) {
        self.0.entry(term).or_default().insert(slot.clone());
    }

    fn remove(&mut self, term: &T, key: &ObjectKey) {
        if self
            .0
            .get_mut(term)
            .is_some_and(|slots| slots.remove(key) && slots.is_empty())
        {
            self.0.remove(term);

            if self.0.len() < self.0.capacity() / 8 {
                self.0.shrink_to(2 * self.0.len());
            }
        }
    }
}

impl ObjectSlot {
    pub(super) fn key(&self) -> &ObjectKey {
        &self.0.0
    }

    pub(super) fn object(&self) -> Arc<dyn ReflectedObject> {
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Arc<dyn ReflectedObject>> {
        self.0.1.lock()
    }
}

impl Borrow<ObjectKey> for ObjectSlot {
    fn borrow(&self) -> &ObjectKey {
        self.key()
    }
}

impl Ord for ObjectSlot {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for ObjectSlot {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ObjectSlot {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for ObjectSlot {}

impl Hash for ObjectSlot {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use api_objects::selector::{LabelSelectorRequirement, includes};

    use super::*;
    use crate::{Cache, ObjectMetadata, ObjectView};

    /// An object whose annotations are its selector.
    #[derive(serde::Deserialize)]
    struct Item(ObjectMetadata);

    impl ObjectView for Item {
        fn metadata(&self) -> &ObjectMetadata {
            &self.0
        }

        fn required_labels(&self) -> Option<&Labels> {
            Some(&self.0.annotations)
        }
    }

    fn item(ObjectKey { namespace, name }: ObjectKey, labels: Labels, selector: Labels) -> Item {
        Item(ObjectMetadata {
            namespace,
            name,
            labels: labels.into(),
            annotations: selector,
            ..ObjectMetadata::default()
        })
    }

    #[test]
    fn the_indexes_find_what_a_scan_finds_and_keep_nothing() {
        let cache = Cache::<Item>::new();
        let mut state = 1_u64;

        let mut random = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        };

        let names =
            |items: &mut dyn Iterator<Item = &Arc<Item>>| items.map(|item| item.0.key()).collect::<Vec<_>>();

        for step in 0..2000 {
            let key = ObjectKey::new(random(2).to_string(), random(12).to_string());

            let [labels, selector, asked]: [Labels; 3] = [(); 3].map(|()| {
                (0..random(4))
                    .map(|_| (random(3).to_string(), random(2).to_string()))
                    .collect()
            });

            if random(4) == 0 {
                cache.remove(&key)
            } else {
                cache.insert(item(key, labels, selector))
            }

            // The indexes are built when objects exist already.
            if step >= 20 {
                let all = cache.in_namespace("0");
                let labelled = names(&mut all.iter().filter(|item| includes(&item.0.labels, &asked)));
                assert_eq!(names(&mut cache.labelled("0", &asked).iter()), labelled);
                let operator = ["In", "In", "NotIn", "Exists"][random(4) as usize].to_owned();
                let values = (0..random(3)).map(|_| random(2).to_string()).collect();

                let match_expressions = vec![LabelSelectorRequirement {
                    key: random(3).to_string(),
                    operator,
                    values,
                }];

                let selector = LabelSelector {
                    match_labels: asked.clone(),
                    match_expressions,
                };

                let matching = names(&mut all.iter().filter(|item| selector.matches(&item.0.labels)));
                assert_eq!(names(&mut cache.matching("0", &selector).iter()), matching);
                let selecting = names(&mut all.iter().filter(|item| includes(&asked, &item.0.annotations)));
                assert_eq!(names(&mut cache.selecting("0", &asked).iter()), selecting);
            }
        }

        cache.all().iter().for_each(|item| cache.remove(&item.0.key()));
        let objects = &cache.store().read().objects;

        assert!(
            [&objects.labels, &objects.selectors]
                .iter()
                .all(|index| index.get().unwrap().0.is_empty())
        );
    }

    #[test]
    fn a_label_that_all_objects_have_adds_no_candidates() {
        let labels =
            |number: usize| Labels::from([("all".into(), "same".into()), ("own".into(), number.to_string())]);

        let cache = Cache::<Item>::new();

        (0..500).for_each(|number| {
            cache.insert(item(
                ObjectKey::new("a", number.to_string()),
                labels(number),
                labels(number),
            ))
        });

        let objects = &cache.store().read().objects;
        assert_eq!(objects.labelled("a", &labels(7)).map(BTreeSet::len), Some(1));
        assert_eq!(objects.selecting("a", &labels(7)).len(), 2);

        let own = LabelSelectorRequirement {
            key: "own".into(),
            operator: "In".into(),
            values: vec!["7".into(), "8".into()],
        };

        let all = Labels::from([("all".into(), "same".into())]);

        let selector = LabelSelector {
            match_labels: all,
            match_expressions: vec![own],
        };

        assert_eq!(objects.matching("a", &selector).map(|slots| slots.len()), Some(2));
    }
}
