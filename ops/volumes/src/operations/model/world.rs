//! The state of the model, what its controller, scheduler and nodes do in a tick, and the checks.
//!
//! The pod `set` has the claims `a` and `b` and a controller, and the pod `bare` has `a`. The data of a dataset is the
//! number of writes in it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use api_objects::datasets::{Dataset, LOCK};
use api_objects::directories::{annotation, hostname};
use api_objects::tree::{set, str_at};
use json_tree::Value;
use raft_store::Key;
use tokio::sync::Notify;

use crate::inventory::claims_of;
use crate::operations::fixtures::{self, SHOP};
use crate::operations::objects::{
    self, CONFIG_MAPS, ConditionalWrite, InMemoryObjects, NODES, ObjectLookup as _, PODS, VOLUMES,
    WriteEffect,
};
use crate::operations::record::{
    CANCEL, NAMESPACE, OperationKind, OperationPhase, OperationRecord, OperationRequest, RecoverParams,
    StoredOperation,
};

pub(super) const SERVERS: usize = 3;
/// The data of every backup.
pub(super) const BACKED_UP: u64 = 1_000_000;
const NAMES: [&str; 2] = ["pvc-a", "pvc-b"];
const USERS: [(&str, &[&str]); 2] = [("set", &["a", "b"]), ("bare", &["a"])];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OperationViolation {
    /// A volume names a dataset that lacks a write, or that of a restore before it was filled.
    LostWrite,
    TwoWriters,
    NamedDatasetIsGone,
    /// The volumes are neither all old nor all new, or not as the record says.
    Mixed,
    Locked,
    PodIsNotBack,
    NotCleanedUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperationBug {
    IdleAtOnce,
    IgnoredLock,
    NoPreconditions,
    PartialSwitch,
    LastingLock,
    NoPodCreation,
    NoRetirement,
}

/// A node, and a dataset on it.
pub(super) type NodeDataset = (String, Dataset);

pub(super) struct SharedModel {
    world: Mutex<OperationModel>,
    pub(super) changed: [Notify; SERVERS],
}

pub(super) struct OperationModel {
    random: u64,
    kind: OperationKind,
    pub(super) bug: Option<OperationBug>,
    pub(super) is_faulty: bool,
    pub(super) violations: BTreeSet<OperationViolation>,
    pub(super) ticks: i64,
    pub(super) objects: Arc<InMemoryObjects>,
    revision: u64,
    pub(super) term: u64,
    pub(super) servers: [HostCondition; SERVERS],
    /// The commits that are on their way.
    pub(super) delayed: usize,
    /// The number of commits after which the user cancels.
    cancel_after: Option<u64>,
    pub(super) datasets: BTreeMap<NodeDataset, u64>,
    /// What the pods of each volume have written, and the dataset that it named at the last check.
    written: BTreeMap<String, (u64, NodeDataset)>,
    /// The datasets of the running pods, by uid.
    pub(super) running: BTreeMap<String, Vec<NodeDataset>>,
    /// The node that the scheduler has chosen for a pod, by uid.
    chosen: BTreeMap<String, String>,
}

#[derive(Clone, Default)]
pub(super) enum HostCondition {
    #[default]
    Up,
    Down,
    /// It runs on with these objects and its term, and its commits wait.
    Frozen(Arc<InMemoryObjects>, u64),
}

impl SharedModel {
    pub(super) fn new(seed: u64, kind: OperationKind, bug: Option<OperationBug>) -> Self {
        Self {
            world: Mutex::new(OperationModel::new(seed, kind, bug)),
            changed: Default::default(),
        }
    }

    pub(super) fn world(&self) -> MutexGuard<'_, OperationModel> {
        self.world.lock().unwrap()
    }

    /// Returns which servers run.
    pub(super) fn tick(&self, is_faulty: bool) -> [bool; SERVERS] {
        let mut world = self.world();
        let before = (world.revision, world.term);
        world.is_faulty = is_faulty;
        world.ticks += 1;
        world.change_servers();

        USERS
            .into_iter()
            .for_each(|(name, claims)| world.run_pod(name, claims));

        world.check();

        if before != (world.revision, world.term) {
            self.changed.iter().for_each(Notify::notify_one);
        }

        world
            .servers
            .each_ref()
            .map(|server| !matches!(server, HostCondition::Down))
    }
}

impl OperationModel {
    fn new(seed: u64, kind: OperationKind, bug: Option<OperationBug>) -> Self {
        let first = NAMES.map(|name| {
            (
                "m".to_owned(),
                Dataset::parse(&format!("{name}_first")).expect("a place"),
            )
        });

        let mut world = Self {
            random: seed,
            kind,
            bug,
            is_faulty: true,
            violations: BTreeSet::new(),
            ticks: 0,
            objects: Arc::new(fixtures::cluster()),
            revision: 1,
            term: 0,
            servers: Default::default(),
            delayed: 0,
            cancel_after: None,
            datasets: first.iter().map(|held| (held.clone(), 0)).collect(),
            written: first
                .iter()
                .map(|held| (held.1.volume.to_string(), (0, held.clone())))
                .collect(),
            running: BTreeMap::new(),
            chosen: BTreeMap::new(),
        };

        world.cancel_after = Some(world.below(30)).filter(|commits| *commits < 10);

        for (name, claims) in USERS {
            let mut pod = fixtures::pod(name, claims);
            set(&mut pod, "spec.nodeName", "m");
            world.put(PODS, pod);
        }

        let request = match kind {
            OperationKind::Restore => OperationRequest::Restore(Default::default()),
            OperationKind::Recover => OperationRequest::Recover(RecoverParams {
                lost: "m".to_owned(),
                ..RecoverParams::default()
            }),
            _ => OperationRequest::Move(Default::default()),
        };

        let record = OperationRecord::new(request, SHOP, ["a".to_owned(), "b".to_owned()]);

        if kind == OperationKind::Recover {
            let mut node = fixtures::node("m");
            node["status"]["conditions"][0]["status"] = "Unknown".into();
            world.put(NODES, node);
        }

        world.put(CONFIG_MAPS, record.config_map("x"));
        world
    }

    /// Returns the next pseudo-random number below `bound`, from the generator `SplitMix64`.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    /// Whether a fault happens that has one chance in this many.
    pub(super) fn strikes(&mut self, one_in: u64) -> bool {
        self.is_faulty && self.below(one_in) == 0
    }

    pub(super) fn put(&mut self, resource: &str, mut object: Value) {
        self.revision += 1;
        set(&mut object, "metadata.resourceVersion", self.revision.to_string());
        Arc::make_mut(&mut self.objects).insert(resource, object);
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.revision += 1;
        Arc::make_mut(&mut self.objects).0.remove(key);
    }

    pub(super) fn create_pod(&mut self, mut pod: Value) {
        if self.objects.get(PODS, SHOP, objects::name(&pod)).is_none() {
            set(&mut pod, "metadata.uid", self.revision.to_string());
            self.put(PODS, pod);
        }
    }

    pub(super) fn commit(&mut self, writes: Vec<ConditionalWrite>, term: Option<u64>) -> bool {
        self.cancel_if_due();

        let holds = |write: &ConditionalWrite| {
            self.objects.0.get(&write.key).and_then(objects::revision) == write.revision
        };

        if self.bug != Some(OperationBug::NoPreconditions)
            && !(writes.iter().all(holds) && term.is_none_or(|term| term == self.term))
        {
            return false;
        }

        for ConditionalWrite { key, change, .. } in writes {
            let lock = self
                .objects
                .0
                .get(&key)
                .and_then(|old| annotation(old, LOCK))
                .map(str::to_owned);

            match change {
                WriteEffect::Put(new)
                    if self.bug == Some(OperationBug::PartialSwitch)
                        && *key.name == *"pvc-b"
                        && hostname(&new) == "n" => {}
                WriteEffect::Put(mut new) => {
                    if self.bug == Some(OperationBug::LastingLock) && lock.is_some() {
                        objects::annotate(&mut new, LOCK, lock.as_deref());
                    }

                    self.put(&key.resource, new);
                }
                WriteEffect::Delete => self.remove(&key),
                WriteEffect::Nothing => {}
            }
        }

        self.check();
        true
    }

    fn cancel_if_due(&mut self) {
        if self.cancel_after == Some(0) {
            let mut object = self.objects.list(CONFIG_MAPS, NAMESPACE, "").remove(0);
            object["data"][CANCEL] = "true".into();
            self.put(CONFIG_MAPS, object);
        }

        self.cancel_after = self.cancel_after.and_then(|commits| commits.checked_sub(1));
    }

    pub(super) fn record(&self) -> OperationRecord {
        StoredOperation::read(&*self.objects, "x")
            .expect("the record stays")
            .record
    }

    fn change_servers(&mut self) {
        for index in 0..SERVERS {
            self.servers[index] = match self.servers[index].clone() {
                HostCondition::Up if self.strikes(400) => HostCondition::Down,
                HostCondition::Up if self.strikes(400) => {
                    HostCondition::Frozen(self.objects.clone(), self.term)
                }
                _ if !self.is_faulty || self.below(200) == 0 => HostCondition::Up,
                other => other,
            };
        }

        let is_led = matches!(self.servers[self.term as usize % SERVERS], HostCondition::Up);

        if self.strikes(300) || (!is_led && self.below(10) == 0) {
            self.term += 1;
        }
    }

    /// What the controller, the scheduler and the node do for one pod. Each may be slow.
    fn run_pod(&mut self, name: &str, claims: &[&str]) {
        let Some(mut pod) = self.objects.get(PODS, SHOP, name) else {
            if name == "set" {
                self.create_pod(fixtures::pod(name, claims));
            }

            return;
        };

        let uid = objects::uid(&pod).to_owned();
        let node = str_at(&pod, "spec.nodeName").to_owned();

        let volumes: Vec<_> = claims_of(&pod)
            .iter()
            .map(|claim| self.volume(&format!("pvc-{claim}")))
            .collect();

        let is_free =
            self.bug == Some(OperationBug::IgnoredLock) || volumes.iter().all(|(_, is_locked)| !is_locked);

        let named: Vec<_> = volumes.into_iter().map(|(held, _)| held).collect();

        if self.kind == OperationKind::Recover && node == "m" {
            return;
        }

        for held in self.running.get(&uid).into_iter().flatten() {
            self.datasets.entry(held.clone()).and_modify(|data| *data += 1);

            self.written
                .entry(held.1.volume.to_string())
                .and_modify(|(count, _)| *count += 1);
        }

        if objects::is_being_deleted(&pod) {
            if self.below(10) == 0 {
                self.running.remove(&uid);
                self.remove(&Key::new(PODS, SHOP, name));
            }
        } else if let Some(chosen) = self.chosen.remove(&uid) {
            set(&mut pod, "spec.nodeName", chosen);
            self.put(PODS, pod);
        } else if node.is_empty() && is_free && !(self.kind == OperationKind::Recover && named[0].0 == "m") {
            self.chosen.insert(uid, named[0].0.clone());
        } else if is_free && named.iter().all(|(host, _)| *host == node) {
            self.running.entry(uid).or_insert(named);
        }
    }

    /// The dataset that a volume names, and whether it is locked.
    fn volume(&self, name: &str) -> (NodeDataset, bool) {
        let volume = &self.objects.0[&Key::new(VOLUMES, "", name)];

        (
            (hostname(volume).to_owned(), Dataset::of(volume).expect("a copy")),
            annotation(volume, LOCK).is_some(),
        )
    }

    /// What must hold at every moment.
    pub(super) fn check(&mut self) {
        let named = NAMES.map(|name| self.volume(name).0);

        for held in &named {
            let (count, before) = self.written.get_mut(held.1.volume.as_str()).expect("a volume");

            if std::mem::replace(before, held.clone()) != *held && self.kind != OperationKind::Move {
                *count = BACKED_UP;
            }

            let used: BTreeSet<_> = self
                .running
                .values()
                .flatten()
                .filter(|other| other.1.volume == held.1.volume)
                .collect();

            self.violations
                .extend((used.len() > 1).then_some(OperationViolation::TwoWriters));

            self.violations.extend(match self.datasets.get(held) {
                None => Some(OperationViolation::NamedDatasetIsGone),
                Some(data) => (data != count).then_some(OperationViolation::LostWrite),
            });
        }

        self.violations
            .extend((named[0].1.dataset_id != named[1].1.dataset_id).then_some(OperationViolation::Mixed));
    }

    /// What must hold in the end, and does not yet.
    pub(super) fn unfinished(&self) -> Vec<OperationViolation> {
        let record = self.record();
        let volumes = NAMES.map(|name| self.volume(name));
        let is_new = volumes[0].0.1.dataset_id.as_deref() != Some("first");
        let is_lost = self.kind == OperationKind::Recover;

        let is_back = |(name, _)| {
            let pod = self.objects.get(PODS, SHOP, name);

            pod.is_some_and(|pod| {
                (is_lost && !is_new)
                    || (self.running.contains_key(objects::uid(&pod)) && !objects::is_being_deleted(&pod))
            })
        };

        // The data of a lost node is kept. A dataset that a stale server has begun may stay, which only wastes room.
        let old = self
            .datasets
            .keys()
            .filter(|(_, place)| place.dataset_id.as_deref() == Some("first"))
            .count();

        let is_clean = record.leftovers.is_empty()
            && record.pods.is_empty()
            && old == if is_new && !is_lost { 0 } else { 2 };

        let failed = [
            (
                OperationViolation::Mixed,
                is_new != (record.phase == OperationPhase::Done),
            ),
            (
                OperationViolation::Locked,
                volumes.iter().any(|(_, is_locked)| *is_locked),
            ),
            (OperationViolation::PodIsNotBack, !USERS.into_iter().all(is_back)),
            (
                OperationViolation::NotCleanedUp,
                !record.phase.is_finished() || !is_clean,
            ),
        ];

        failed
            .into_iter()
            .filter_map(|(violation, has_failed)| has_failed.then_some(violation))
            .collect()
    }
}
