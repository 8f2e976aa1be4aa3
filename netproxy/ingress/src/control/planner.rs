//! Finds the plans that a change concerns, and computes them. It sends no requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller_runtime::{Cache, ObjectKey, WorkQueue};
use netproxy::model::INGRESS_NAMESPACE;
use parking_lot::Mutex;

use super::claims::HostClaims;
use super::context::{CachedObject, DependencyIndex, PlanContext, PlanInputKind};
use super::plan::{self, CLASS, ConfigPlan};
use super::shares::ConfigShares;
use super::{backend_tls, gateways, ingresses, listener_sets, routes, shared_hosts};
use crate::config::{CompiledConfig, INGRESS, SOURCE};

pub struct IngressPlanner {
    pub caches: BTreeMap<PlanInputKind, Cache<CachedObject>>,
    changes: Arc<PlannerChanges>,
}

/// A plan locks the indexes, and can take a second. The caches do not wait for it: their changes are indexed after it.
struct PlannerChanges {
    queue: WorkQueue,
    waiting: Mutex<Vec<(PlanInputKind, ObjectTransition)>>,
    indexes: Mutex<PlannerIndexes>,
}

/// An object before and after a change.
type ObjectTransition = [Option<Arc<CachedObject>>; 2];

#[derive(Default)]
struct PlannerIndexes {
    readers: DependencyIndex,
    claims: HostClaims,
    shares: ConfigShares,
}

/// The plan for one key of the queue.
pub struct ObjectPlan {
    pub kind: PlanInputKind,
    /// The name of the configuration and of the entrance.
    pub name: String,
    pub plan: ConfigPlan,
    /// The object, its entrance and its configuration.
    pub present: [Option<Arc<CachedObject>>; 3],
    /// Whether the plan relies on no cache that is not filled yet, and on no unreadable object.
    pub is_complete: bool,
    /// Whether the other configurations of its namespace leave too little room for it.
    pub lacks_room: bool,
    pub reads_config_maps: bool,
}

impl IngressPlanner {
    /// Empty caches whose changes queue the plans that they concern.
    pub fn new(queue: &WorkQueue) -> Self {
        let changes = PlannerChanges {
            queue: queue.clone(),
            waiting: Mutex::default(),
            indexes: Mutex::default(),
        };

        let mut caches = BTreeMap::new();
        let changes = Arc::new(changes);
        queue.add(queued(PlanInputKind::IngressClass, &ObjectKey::default()));

        for kind in PlanInputKind::all() {
            let cache = Cache::new();
            let changes = changes.clone();

            cache.on_change(move |change| {
                changes
                    .waiting
                    .lock()
                    .push((kind, [change.old.cloned(), change.new.cloned()]));
                changes.index_unless_locked();
            });

            caches.insert(kind, cache);
        }

        Self { caches, changes }
    }

    /// `filled` has the kinds whose first list has been read. Returns `None` for a key that names no kind with plans.
    pub fn plan(&self, queued: &ObjectKey, filled: &[PlanInputKind]) -> Option<ObjectPlan> {
        let mut indexes = self.changes.indexes.lock();
        self.changes.index(&mut indexes);
        let plan = self.plan_with(&mut indexes, queued, filled);
        drop(indexes);
        self.changes.index_unless_locked();
        plan
    }

    /// A change that arrives meanwhile looks for its readers afterwards, and so finds this plan.
    fn plan_with(
        &self,
        indexes: &mut PlannerIndexes,
        queued: &ObjectKey,
        filled: &[PlanInputKind],
    ) -> Option<ObjectPlan> {
        let (kind, key) = queued.name.split_once('/')?;

        let kind = PlanInputKind::PLANNED
            .into_iter()
            .find(|planned| planned.resource().kind == kind)?;

        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let key = ObjectKey::new(namespace, name);
        let own = ObjectKey::new(INGRESS_NAMESPACE, plan::name_of(kind, &key));

        let PlannerIndexes {
            readers,
            claims,
            shares,
        } = indexes;

        let (read, has_gap, admitted, lacks_room) = Default::default();

        let context = PlanContext {
            caches: &self.caches,
            claims,
            read,
            has_gap,
            admitted,
            stored: self.caches[&PlanInputKind::CompiledConfig].get(&own),
            weight_max: shares.left_for(&own.name, namespace),
            lacks_room,
            now: jiff::Timestamp::now(),
        };

        let present = [
            context.get(kind, &key),
            context.get(PlanInputKind::Service, &own),
            context.get(PlanInputKind::CompiledConfig, &own),
        ];

        let plan = values::compilation::within(|| match (kind, &present[0]) {
            (PlanInputKind::IngressClass, _) => Some(ingresses::entrance(&context)),
            (_, None) => None,
            (PlanInputKind::Ingress, Some(object)) => Some(ingresses::ingress(&context, object)),
            (PlanInputKind::GatewayClass, Some(object)) => Some(gateways::class(&context, object)),
            (PlanInputKind::Gateway, Some(object)) => Some(gateways::gateway(&context, object)),
            (PlanInputKind::ListenerSet, Some(object)) => Some(listener_sets::listener_set(&context, object)),
            (PlanInputKind::BackendTlsPolicy, Some(object)) => Some(backend_tls::policy(&context, object)),
            (_, Some(object)) => Some(routes::route(&context, kind, object)),
        });

        let read = context.read.into_inner();
        let is_complete = !context.has_gap.get() && read.iter().all(|(kind, _)| filled.contains(kind));
        let reads_config_maps = read.iter().any(|(kind, _)| *kind == PlanInputKind::ConfigMap);
        readers.set(queued, if plan.is_some() { read } else { BTreeSet::new() });
        let plan = plan.unwrap_or_default();
        let lacks_room = context.lacks_room.get();

        // The next plan of the namespace can precede the write of this one.
        if is_complete {
            shares.set(&own.name, plan.config.as_ref());
        }

        Some(ObjectPlan {
            kind,
            name: own.name,
            plan,
            present,
            is_complete,
            lacks_room,
            reads_config_maps,
        })
    }
}

impl PlannerChanges {
    /// Each holder of the indexes calls this after it has unlocked them, so no change stays behind.
    fn index_unless_locked(&self) {
        while !self.waiting.lock().is_empty() {
            let Some(mut indexes) = self.indexes.try_lock() else {
                return;
            };

            self.index(&mut indexes);
        }
    }

    fn index(&self, indexes: &mut PlannerIndexes) {
        let waiting = std::mem::take(&mut *self.waiting.lock());

        for (kind, versions) in waiting {
            concerned(kind, &versions, indexes)
                .into_iter()
                .for_each(|key| self.queue.add(key));
        }
    }
}

/// All IngressClasses have one plan, that of their entrance.
fn queued(kind: PlanInputKind, key: &ObjectKey) -> ObjectKey {
    let name = if kind == PlanInputKind::IngressClass {
        CLASS.to_owned()
    } else {
        key.to_string()
    };

    of_source(&format!("{}/{name}", kind.resource().kind))
}

/// The key of the plan for `KIND/NAME` or `KIND/NAMESPACE/NAME`.
fn of_source(source: &str) -> ObjectKey {
    let namespace = source.split_once('/').and_then(|(_, key)| key.split_once('/'));
    ObjectKey::new(namespace.map_or("", |(namespace, _)| namespace), source)
}

/// Records the claims and the weight of a changed configuration, and returns the plans that a change concerns.
fn concerned(
    kind: PlanInputKind,
    [old, new]: &ObjectTransition,
    PlannerIndexes {
        readers,
        claims,
        shares,
    }: &mut PlannerIndexes,
) -> Vec<ObjectKey> {
    let mut keys = Vec::new();

    if let Some(latest) = new
        .as_ref()
        .or(old.as_ref())
        .filter(|_| kind == PlanInputKind::CompiledConfig)
    {
        let name = &latest.metadata.name;
        let config = new.as_ref().and_then(|secret| CompiledConfig::decode(secret));
        shares.set(name, config.as_ref());

        let claiming = match config {
            Some(config) if !name.starts_with(INGRESS) => Some(shared_hosts::as_ingress(&config)),
            config => config,
        };

        keys = readers.of_topics(kind, claims.set(name, claiming.as_ref()));
    }

    for object in old.iter().chain(new) {
        keys.extend(readers.of(kind, object));

        keys.extend(
            PlanInputKind::PLANNED
                .contains(&kind)
                .then(|| queued(kind, &object.metadata.key())),
        );

        let source = object
            .metadata
            .annotations
            .get(SOURCE)
            .filter(|_| object.metadata.namespace == INGRESS_NAMESPACE);

        keys.extend(source.map(|source| of_source(source)));
    }

    keys
}
