//! Finds the plans that a change concerns, and computes them. It sends no requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use netproxy::model::INGRESS_NAMESPACE;
use runtime::{Cache, Change, Key, Queue};

use super::claims::Claims;
use super::context::{CachedObject, Kind, PlanContext, Readers};
use super::plan::{self, CLASS, Plan};
use super::write::SOURCE;
use super::{backend_tls, gateways, ingresses, routes};
use crate::config::{CompiledConfig, INGRESS};

pub struct Planner {
    pub caches: BTreeMap<Kind, Cache<CachedObject>>,
    indexes: Arc<Mutex<Indexes>>,
}

#[derive(Default)]
struct Indexes {
    readers: Readers,
    claims: Claims,
}

/// The plan for one key of the queue.
pub struct ObjectPlan {
    pub kind: Kind,
    /// The name of the configuration and of the entrance.
    pub name: String,
    pub plan: Plan,
    /// The object, its entrance and its configuration.
    pub present: [Option<Arc<CachedObject>>; 3],
    /// Whether the plan relies on no cache that is not filled yet, and on no unreadable object.
    pub is_complete: bool,
}

impl Planner {
    /// Empty caches whose changes queue the plans that they concern.
    pub fn new(queue: &Queue) -> Self {
        let (mut caches, indexes) = (BTreeMap::new(), Arc::<Mutex<Indexes>>::default());
        queue.add(queued(Kind::IngressClass, &Key::default()));
        for kind in Kind::all() {
            let (cache, queue, indexes) = (Cache::new(), queue.clone(), Arc::clone(&indexes));
            cache.on_change(move |change| {
                concerned(kind, change, &indexes).into_iter().for_each(|key| queue.add(key))
            });
            caches.insert(kind, cache);
        }
        Self { caches, indexes }
    }

    /// `filled` has the kinds whose first list has been read. Returns `None` for a key that names no kind with plans.
    pub fn plan(&self, queued: &Key, filled: &[Kind]) -> Option<ObjectPlan> {
        let kind = Kind::PLANNED.into_iter().find(|kind| kind.resource().kind == queued.namespace)?;
        let (namespace, name) = queued.name.split_once('/').unwrap_or(("", &queued.name));
        let key = Key::new(namespace, name);
        let own = Key::new(INGRESS_NAMESPACE, plan::name_of(kind, &key));
        // While this lock is held, a change waits to look for its readers, and so finds this plan.
        let Indexes { readers, claims } = &mut *lock(&self.indexes);
        let (read, has_gap, admitted) = Default::default();
        let context = PlanContext {
            caches: &self.caches,
            claims,
            read,
            has_gap,
            admitted,
            now: jiff::Timestamp::now(),
        };
        let present = [
            context.get(kind, &key),
            context.get(Kind::Service, &own),
            context.get(Kind::CompiledConfig, &own),
        ];
        let plan = values::compilation::within(|| match (kind, &present[0]) {
            (Kind::IngressClass, _) => Some(ingresses::entrance(&context)),
            (_, None) => None,
            (Kind::Ingress, Some(object)) => Some(ingresses::ingress(&context, object)),
            (Kind::GatewayClass, Some(object)) => Some(gateways::class(&context, object)),
            (Kind::Gateway, Some(object)) => Some(gateways::gateway(&context, object)),
            (Kind::BackendTlsPolicy, Some(object)) => Some(backend_tls::policy(&context, object)),
            (_, Some(object)) => Some(routes::route(&context, kind, object)),
        });
        let read = context.read.into_inner();
        let is_complete = !context.has_gap.get() && read.iter().all(|(kind, _)| filled.contains(kind));
        readers.set(queued, if plan.is_some() { read } else { BTreeSet::new() });
        Some(ObjectPlan { kind, name: own.name, plan: plan.unwrap_or_default(), present, is_complete })
    }
}

/// A plan that panics has only read the indexes.
fn lock(indexes: &Mutex<Indexes>) -> MutexGuard<'_, Indexes> {
    indexes.lock().unwrap_or_else(PoisonError::into_inner)
}

/// All IngressClasses have one plan, that of their entrance.
fn queued(kind: Kind, key: &Key) -> Key {
    Key::new(
        kind.resource().kind,
        if kind == Kind::IngressClass { CLASS.to_owned() } else { key.to_string() },
    )
}

/// Records the claims of a changed configuration, and returns the plans that a change concerns.
fn concerned(kind: Kind, change: &Change<'_, CachedObject>, indexes: &Mutex<Indexes>) -> Vec<Key> {
    let (name, mut keys) = (&change.latest().metadata.name, Vec::new());
    if kind == Kind::CompiledConfig && name.starts_with(INGRESS) {
        let config = change.new.and_then(|secret| CompiledConfig::decode(secret));
        let Indexes { readers, claims } = &mut *lock(indexes);
        keys = readers.of_topics(kind, claims.set(name, config.as_ref()));
    }
    for object in change.old.into_iter().chain(change.new) {
        keys.extend(lock(indexes).readers.of(kind, object));
        keys.extend(Kind::PLANNED.contains(&kind).then(|| queued(kind, &object.metadata.key())));
        let source = object
            .metadata
            .annotations
            .get(SOURCE)
            .filter(|_| object.metadata.namespace == INGRESS_NAMESPACE);
        keys.extend(source.and_then(|source| source.split_once('/')).map(|(kind, key)| Key::new(kind, key)));
    }
    keys
}
