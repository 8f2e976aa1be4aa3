//! Plans for single states, and a simulated cluster that must converge without leaving the bounds of the
//! rollout.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use json_tree::{Value, json};
use proptest::prelude::*;

use super::plan::{DeploymentAction, DeploymentPlan, DeploymentView, NameConflict, name_taken, plan};
use super::revision::{DESIRED, MAX, REVISION};
use crate::described::{self, Described};
use crate::views::{Deployment, ReplicaSet, WithText};

fn deployment(replicas: i32, surge: i32, unavailable: i32, template: &str) -> Value {
    json!({
        "metadata": { "name": "web", "namespace": "a", "uid": "dep", "generation": 1, "annotations": { "team": "x" } },
        "spec": {
            "replicas": replicas,
            "selector": { "matchLabels": { "app": "web" } },
            "template": template_of(template),
            "progressDeadlineSeconds": 600,
            "revisionHistoryLimit": 2,
            "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxSurge": surge, "maxUnavailable": unavailable } },
        },
        "status": {},
    })
}

fn template_of(letter: &str) -> Value {
    json!({ "metadata": { "labels": { "app": "web" } }, "spec": { "containers": [{ "name": "c", "image": letter }] } })
}

/// The sets are listed from old to new, and named by their image. The deployment's own image is `z`. The result has the
/// writes, followed by the reason of the condition `Progressing`.
fn check(given: &str, given_sets: &str, expect: &str) {
    let spec = Described::new(
        given,
        &["replicas", "maxSurge", "maxUnavailable", "recreate", "paused"],
    );
    let number = |key: &str| spec.value(key).unwrap().parse::<i32>().unwrap();
    let replicas = number("replicas");
    let surge = number("maxSurge");
    let mut tree = deployment(replicas, surge, number("maxUnavailable"), "z");

    if spec.is("recreate") {
        tree["spec"]["strategy"] = json!({ "type": "Recreate" });
    }

    if spec.is("paused") {
        tree["spec"]["paused"] = true.into();
    }

    let sets: Vec<Arc<WithText<ReplicaSet>>> = described::each(given_sets)
        .enumerate()
        .map(|(at, set)| Arc::new(json_tree::from_value(set_of(set, at, replicas, surge)).unwrap()))
        .collect();

    let pods: BTreeMap<String, usize> = sets
        .iter()
        .map(|set| {
            (
                set.metadata.uid.clone(),
                usize::try_from(set.status.replicas).unwrap(),
            )
        })
        .collect();

    let sum = |of: &dyn Fn(&ReplicaSet) -> i32| sets.iter().map(|set| of(set)).sum::<i32>();

    tree["status"] = json!({
        "observedGeneration": 1,
        "replicas": sum(&|set| set.status.replicas),
        "updatedReplicas": sum(&|set| if set.metadata.name == "z" { set.status.replicas } else { 0 }),
        "readyReplicas": sum(&|set| set.status.ready_replicas),
        "availableReplicas": sum(&|set| set.status.available_replicas),
    });

    let deployment: WithText<Deployment> = json_tree::from_value(tree).unwrap();
    let now = Timestamp::from_second(5000).unwrap();

    let plan = plan(&DeploymentView {
        deployment: &deployment,
        sets: &sets,
        pods: &pods,
        now,
    });

    let mut done: Vec<String> = plan.actions.iter().map(|action| word(action, &sets)).collect();

    let progress = plan
        .status
        .conditions
        .iter()
        .find(|condition| condition.r#type == "Progressing");

    let reason = progress.map_or("no progress condition", |condition| condition.reason.as_str());
    done.push(reason.to_owned());

    assert_eq!(done.join(", "), expect, "{given}; sets: {given_sets}");
}

/// The word `desired` is the deployment's size in the annotations of the set, if it differs from the parameter.
fn set_of(text: &str, at: usize, desired: i32, surge: i32) -> Value {
    let set = Described::new(text, &["replicas", "available", "desired"]);
    let number = |key: &str| set.value(key).map(|value| value.parse::<i32>().unwrap());

    let image = set.name;
    let replicas = number("replicas").unwrap();
    let available = number("available").unwrap();
    let size = number("desired").unwrap_or(desired);
    let owner = json!([{ "apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "dep", "controller": true }]);

    json!({
        "metadata": {
            "name": image,
            "namespace": "a",
            "uid": image,
            "generation": 1,
            "creationTimestamp": Timestamp::from_second(i64::try_from(at).unwrap()).unwrap().to_string(),
            "annotations": {
                "team": "x",
                REVISION: (at + 1).to_string(),
                DESIRED: size.to_string(),
                MAX: (size + surge).to_string(),
            },
            "ownerReferences": owner,
        },
        "spec": { "replicas": replicas, "template": template_of(image) },
        "status": { "replicas": replicas, "availableReplicas": available, "readyReplicas": available, "observedGeneration": 1 },
    })
}

fn word(action: &DeploymentAction, sets: &[Arc<WithText<ReplicaSet>>]) -> String {
    match action {
        DeploymentAction::Create { tree, .. } => format!("create with {}", tree["spec"]["replicas"]),
        DeploymentAction::Update { name, tree, .. } => {
            let before = sets
                .iter()
                .find(|set| set.metadata.name == *name)
                .unwrap()
                .spec
                .replicas;

            format!("scale {name} from {before} to {}", tree["spec"]["replicas"])
        }
        DeploymentAction::Delete { name, .. } => format!("delete {name}"),
    }
}

#[test]
fn a_rollout_scales_up_the_new_set_and_then_scales_down_the_old_ones() {
    check(
        "web replicas=10 maxSurge=3 maxUnavailable=2",
        "",
        "create with 10, NewReplicaSetCreated",
    );
    check(
        "web replicas=10 maxSurge=3 maxUnavailable=2",
        "a replicas=10 available=10",
        "create with 3, scale a from 10 to 8, NewReplicaSetCreated",
    );
    check(
        "web replicas=10 maxSurge=3 maxUnavailable=2",
        "a replicas=8 available=8, z replicas=3 available=0",
        "scale z from 3 to 5, FoundNewReplicaSet",
    );
    check(
        "web replicas=10 maxSurge=3 maxUnavailable=2",
        "a replicas=8 available=8, z replicas=5 available=0",
        "FoundNewReplicaSet",
    );
    check(
        "web replicas=10 maxSurge=3 maxUnavailable=2",
        "a replicas=8 available=8, z replicas=5 available=2",
        "scale a from 8 to 6, FoundNewReplicaSet",
    );
    check(
        "web replicas=10 maxSurge=3 maxUnavailable=2",
        "a replicas=8 available=7, z replicas=5 available=1",
        "scale a from 8 to 7, FoundNewReplicaSet",
    );
    check(
        "web replicas=3 maxSurge=0 maxUnavailable=1",
        "a replicas=3 available=3",
        "create with 0, scale a from 3 to 2, NewReplicaSetCreated",
    );
    check(
        "web replicas=3 maxSurge=0 maxUnavailable=1",
        "z replicas=3 available=3",
        "NewReplicaSetAvailable",
    );
}

#[test]
fn recreate_waits_for_the_old_pods() {
    check(
        "web replicas=3 maxSurge=0 maxUnavailable=0 recreate",
        "a replicas=3 available=3",
        "scale a from 3 to 0, no progress condition",
    );

    check(
        "web replicas=3 maxSurge=0 maxUnavailable=0 recreate",
        "a replicas=2 available=2 desired=2, z replicas=1 available=0 desired=2",
        "scale a from 2 to 0, FoundNewReplicaSet",
    );

    check(
        "web replicas=3 maxSurge=0 maxUnavailable=0 recreate",
        "a replicas=0 available=0",
        "create with 3, NewReplicaSetCreated",
    );
}

#[test]
fn recreate_waits_for_terminating_pods_and_for_a_current_status() {
    let mut tree = deployment(3, 0, 0, "z");
    tree["spec"]["strategy"] = json!({ "type": "Recreate" });
    let deployment: WithText<Deployment> = json_tree::from_value(tree).unwrap();

    let writes = |generation: i64, pods: usize| {
        let mut set = set_of("a replicas=0 available=0", 0, 3, 0);
        set["metadata"]["generation"] = generation.into();
        let sets = [Arc::new(json_tree::from_value(set).unwrap())];
        let pods = BTreeMap::from([("a".to_owned(), pods)]);

        plan(&DeploymentView {
            deployment: &deployment,
            sets: &sets,
            pods: &pods,
            now: Timestamp::UNIX_EPOCH,
        })
        .actions
        .len()
    };

    assert_eq!([writes(1, 0), writes(1, 1), writes(2, 0)], [1, 0, 0]);
}

#[test]
fn scaling_is_proportional_during_a_rollout() {
    check(
        "web replicas=20 maxSurge=3 maxUnavailable=2",
        "a replicas=8 available=8 desired=10, z replicas=5 available=3 desired=10",
        "scale z from 5 to 9, scale a from 8 to 14, FoundNewReplicaSet",
    );

    check(
        "web replicas=5 maxSurge=3 maxUnavailable=2",
        "z replicas=3 available=3 desired=3",
        "scale z from 3 to 5, FoundNewReplicaSet",
    );
    check(
        "web replicas=5 maxSurge=3 maxUnavailable=2 paused",
        "a replicas=3 available=3 desired=5, z replicas=1 available=1 desired=5",
        "scale a from 3 to 7, DeploymentPaused",
    );
}

#[test]
fn sets_beyond_the_history_limit_are_deleted() {
    let mut tree = deployment(1, 1, 0, "z");

    tree["status"] = json!({
        "replicas": 1, "updatedReplicas": 1, "availableReplicas": 1, "readyReplicas": 1, "observedGeneration": 1,
    });

    let sets: Vec<Arc<WithText<ReplicaSet>>> = [
        "a replicas=0 available=0",
        "b replicas=0 available=0",
        "c replicas=0 available=0",
        "d replicas=0 available=0",
        "z replicas=1 available=1",
    ]
    .iter()
    .enumerate()
    .map(|(at, set)| Arc::new(json_tree::from_value(set_of(set, at, 1, 1)).unwrap()))
    .collect();

    let deployment: WithText<Deployment> = json_tree::from_value(tree).unwrap();
    let now = Timestamp::from_second(5000).unwrap();

    let plan = plan(&DeploymentView {
        deployment: &deployment,
        sets: &sets,
        pods: &BTreeMap::new(),
        now,
    });

    let words: Vec<String> = plan.actions.iter().map(|action| word(action, &sets)).collect();
    assert_eq!(words, ["delete a", "delete b"]);
}

#[test]
fn lack_of_progress_is_a_failure_after_the_deadline() {
    let mut tree = deployment(3, 1, 0, "z");

    tree["status"] = json!({ "replicas": 3, "updatedReplicas": 3, "conditions": [{
        "type": "Progressing", "status": "True", "reason": "NewReplicaSetCreated",
        "lastUpdateTime": "1970-01-01T00:00:00Z", "lastTransitionTime": "1970-01-01T00:00:00Z",
    }] });

    let deployment: WithText<Deployment> = json_tree::from_value(tree).unwrap();
    let sets = [Arc::new(
        json_tree::from_value(set_of("z replicas=3 available=0", 0, 3, 1)).unwrap(),
    )];

    let at = |second| {
        let now = Timestamp::from_second(second).unwrap();

        plan(&DeploymentView {
            deployment: &deployment,
            sets: &sets,
            pods: &BTreeMap::new(),
            now,
        })
    };

    let early = at(100);
    assert_eq!(early.wake_at, Some(Timestamp::from_second(601).unwrap()));
    let late = at(601);

    let condition = late
        .status
        .conditions
        .iter()
        .find(|condition| condition.r#type == "Progressing")
        .unwrap();

    assert_eq!(
        (
            condition.status.as_str(),
            condition.reason.as_str(),
            condition.message.as_str()
        ),
        (
            "False",
            "ProgressDeadlineExceeded",
            "ReplicaSet \"z\" has timed out progressing."
        )
    );
}

fn planned(deployment: &Value, sets: &[Value], second: i64) -> DeploymentPlan {
    let deployment: WithText<Deployment> = json_tree::from_value(deployment.clone()).unwrap();

    let sets: Vec<_> = sets
        .iter()
        .map(|set| Arc::new(json_tree::from_value(set.clone()).unwrap()))
        .collect();

    let now = Timestamp::from_second(second).unwrap();

    plan(&DeploymentView {
        deployment: &deployment,
        sets: &sets,
        pods: &BTreeMap::new(),
        now,
    })
}

/// The set that the first action writes.
fn written(plan: &DeploymentPlan) -> Value {
    match &plan.actions[0] {
        DeploymentAction::Create { tree, .. } | DeploymentAction::Update { tree, .. } => tree.clone(),
        DeploymentAction::Delete { name, .. } => panic!("{name} is deleted"),
    }
}

#[test]
fn a_pause_does_not_count_towards_the_deadline() {
    let mut tree = deployment(3, 1, 0, "z");
    let sets = [set_of("z replicas=3 available=0", 0, 3, 1)];

    for (second, is_paused, reason) in [
        (0, false, "ReplicaSetUpdated"),
        (10, true, "DeploymentPaused"),
        (5000, true, "DeploymentPaused"),
        (6000, false, "DeploymentResumed"),
        (6601, false, "ProgressDeadlineExceeded"),
    ] {
        tree["spec"]["paused"] = is_paused.into();
        let status = planned(&tree, &sets, second).status;

        assert!(
            status
                .conditions
                .iter()
                .any(|condition| condition.reason == reason),
            "{second}: {status:?}"
        );

        tree["status"] = json!(status);
    }
}

#[test]
fn the_new_set_has_a_valid_free_name_and_follows_min_ready_seconds() {
    let mut tree = deployment(3, 1, 0, "z");
    tree["metadata"]["name"] = "w".repeat(253).into();
    tree["spec"]["minReadySeconds"] = 7.into();
    let created = written(&planned(&tree, &[], 0));
    assert_eq!(created["metadata"]["name"].as_str().unwrap().len(), 253);
    let updated = written(&planned(&tree, &[set_of("z replicas=3 available=3", 0, 3, 1)], 0));

    assert_eq!(
        [
            &created["spec"]["minReadySeconds"],
            &updated["spec"]["minReadySeconds"]
        ],
        [7, 7]
    );

    let deployment: WithText<Deployment> = json_tree::from_value(tree.clone()).unwrap();
    let taken = |set: Value| name_taken(&deployment, &json_tree::from_value(set).unwrap());
    assert_eq!(taken(created.clone()), NameConflict::NewSet);

    let NameConflict::Collision(status) = taken(set_of("a replicas=0 available=0", 0, 3, 1)) else {
        panic!("no collision")
    };

    assert_eq!(status.collision_count, Some(1));
    tree["status"] = json!(status);

    assert_ne!(
        written(&planned(&tree, &[], 0))["metadata"]["name"],
        created["metadata"]["name"]
    );
}

#[test]
fn a_set_is_recognized_without_labels_and_by_the_amounts_of_its_resources() {
    let mut tree = deployment(3, 1, 0, "z");
    let container = |memory: &str| json!({ "spec": { "containers": [{ "resources": { "limits": { "memory": memory } } }] } });
    tree["spec"]["template"] = container("1Ki");
    let sets = [written(&planned(&tree, &[], 0))];

    for (memory, is_new) in [("1Ki", false), ("1024", false), ("1k", true)] {
        tree["spec"]["template"] = container(memory);
        let creates = |action: &DeploymentAction| matches!(action, DeploymentAction::Create { .. });

        assert_eq!(
            planned(&tree, &sets, 0).actions.iter().any(creates),
            is_new,
            "{memory}"
        );
    }
}

#[test]
fn the_status_has_the_failures_and_terminating_pods_of_the_sets() {
    let mut tree = deployment(3, 1, 0, "z");
    let mut sets = [
        set_of("a replicas=0 available=0", 0, 3, 1),
        set_of("z replicas=3 available=3", 1, 3, 1),
    ];
    sets[0]["status"]["terminatingReplicas"] = 2.into();

    sets[1]["status"]["conditions"] =
        json!([{ "type": "ReplicaFailure", "status": "True", "reason": "FailedCreate" }]);

    let mut summary = |sets: &[Value]| {
        let status = planned(&tree, sets, 0).status;
        tree["status"] = json!(status);

        (
            status
                .conditions
                .iter()
                .any(|condition| condition.reason == "FailedCreate"),
            status.terminating_replicas,
        )
    };

    assert_eq!(summary(&sets), (true, None));
    sets[1]["status"] = json!({ "observedGeneration": 1, "terminatingReplicas": 1 });
    assert_eq!(summary(&sets), (false, Some(3)));
}

#[test]
fn a_step_is_reported_with_the_answer_of_the_sets_or_after_five_seconds() {
    let mut tree = deployment(4, 1, 0, "z");

    let mut sets = [
        set_of("a replicas=4 available=4", 0, 4, 1),
        set_of("z replicas=1 available=0", 1, 4, 1),
    ];

    tree["status"] = json!(planned(&tree, &sets, 100).status);
    let ready = |tree: &Value, sets: &[Value], second| planned(tree, sets, second).status.ready_replicas;

    sets[1] = set_of("z replicas=1 available=1", 1, 4, 1);
    let step = planned(&tree, &sets, 101);
    assert_eq!(written(&step)["spec"]["replicas"], 3);
    assert_eq!(json!(step.status), tree["status"]);
    assert_eq!(step.wake_at, Timestamp::from_second(105).ok());

    sets[0]["spec"]["replicas"] = 3.into();
    sets[0]["metadata"]["generation"] = 2.into();
    sets[1]["spec"]["replicas"] = 2.into();
    assert_eq!(
        [99, 104, 105].map(|second| ready(&tree, &sets, second)),
        [5, 4, 5]
    );

    let mut changed = tree.clone();
    changed["metadata"]["generation"] = 2.into();
    assert_eq!(ready(&changed, &sets, 101), 5, "a new generation");

    let mut lost = sets.clone();
    lost[0]["status"] = json!({ "replicas": 4, "observedGeneration": 1 });
    assert_eq!(
        ready(&tree, &lost, 101),
        1,
        "the deployment is no longer available"
    );

    sets[0] = set_of("a replicas=3 available=3", 0, 4, 1);
    sets[1] = set_of("z replicas=2 available=1", 1, 4, 1);
    assert_eq!(
        planned(&tree, &sets, 101).status.updated_replicas,
        2,
        "the sets have answered"
    );
}

/// A simulated cluster with sets, whose pods are ready or not. The set controller and the update of its
/// status are separate steps, so that the plan gets outdated numbers as in a real cluster.
struct Cluster {
    deployment: Value,
    sets: Vec<Value>,
    pods: BTreeMap<String, Vec<bool>>,
    clock: i64,
}

impl Cluster {
    fn new(replicas: i32, surge: i32, unavailable: i32) -> Cluster {
        let deployment = deployment(replicas, surge, unavailable, "t0");

        Cluster {
            deployment,
            sets: Vec::new(),
            pods: BTreeMap::new(),
            clock: 1000,
        }
    }

    fn sync_deployment(&mut self) -> bool {
        self.clock += 1;
        let deployment: WithText<Deployment> = json_tree::from_value(self.deployment.clone()).unwrap();

        let sets: Vec<Arc<WithText<ReplicaSet>>> = self
            .sets
            .iter()
            .map(|set| Arc::new(json_tree::from_value(set.clone()).unwrap()))
            .collect();

        let pods = self
            .pods
            .iter()
            .map(|(uid, pods)| (uid.clone(), pods.len()))
            .collect();

        let now = Timestamp::from_second(self.clock).unwrap();

        let plan = plan(&DeploymentView {
            deployment: &deployment,
            sets: &sets,
            pods: &pods,
            now,
        });

        for action in &plan.actions {
            self.apply(action);
        }

        let changed = !plan.actions.is_empty() || plan.status != deployment.status;
        self.deployment["status"] = json_tree::to_value(&plan.status).unwrap();
        changed
    }

    fn apply(&mut self, action: &DeploymentAction) {
        match action {
            DeploymentAction::Create { name, tree, .. } => {
                let mut tree = tree.clone();

                assert!(
                    self.sets
                        .iter()
                        .all(|set| set["metadata"]["name"] != name.as_str()),
                    "created twice"
                );

                tree["metadata"]["uid"] = name.as_str().into();
                tree["metadata"]["generation"] = 1.into();

                tree["metadata"]["creationTimestamp"] =
                    Timestamp::from_second(self.clock).unwrap().to_string().into();

                tree["status"] = json!({});
                self.sets.push(tree);
                self.pods.insert(name.clone(), Vec::new());
            }
            DeploymentAction::Update { name, tree, .. } => {
                let set = self
                    .sets
                    .iter_mut()
                    .find(|set| set["metadata"]["name"] == name.as_str())
                    .unwrap();

                let generation = set["metadata"]["generation"].as_i64().unwrap();
                let moved = i64::from(set["spec"] != tree["spec"]);
                *set = tree.clone();
                set["metadata"]["generation"] = (generation + moved).into();
            }
            DeploymentAction::Delete { name, .. } => {
                assert!(self.pods[name].is_empty(), "deleted a set with pods");
                self.sets.retain(|set| set["metadata"]["name"] != name.as_str());
                self.pods.remove(name);
            }
        }
    }

    /// Creates or deletes one pod of a set.
    fn sync_set(&mut self, at: usize) -> bool {
        let Some(set) = self.sets.get(at) else {
            return false;
        };

        let want = usize::try_from(set["spec"]["replicas"].as_i64().unwrap()).unwrap();

        let pods = self
            .pods
            .get_mut(set["metadata"]["uid"].as_str().unwrap())
            .unwrap();

        if pods.len() < want {
            pods.push(false);
        } else if pods.len() > want {
            pods.sort_unstable();
            pods.remove(0);
        } else {
            return false;
        }

        true
    }

    fn report_set(&mut self, at: usize) -> bool {
        let Some(set) = self.sets.get_mut(at) else {
            return false;
        };

        let pods = &self.pods[set["metadata"]["uid"].as_str().unwrap()];
        let ready = pods.iter().filter(|ready| **ready).count();

        let status = json!({
            "replicas": pods.len(), "readyReplicas": ready, "availableReplicas": ready,
            "observedGeneration": set["metadata"]["generation"],
        });

        let changed = set["status"] != status;
        set["status"] = status;
        changed
    }

    fn ready_pod(&mut self, pick: usize) -> bool {
        let mut waiting: Vec<&mut bool> = self
            .pods
            .values_mut()
            .flatten()
            .filter(|ready| !**ready)
            .collect();

        if waiting.is_empty() {
            return false;
        }

        let at = pick % waiting.len();
        *waiting[at] = true;
        true
    }

    fn settle(&mut self) {
        for _ in 0..10_000 {
            let mut changed = self.sync_deployment();

            for at in 0..self.sets.len() {
                changed |= self.sync_set(at);
                changed |= self.report_set(at);
            }

            changed |= self.ready_pod(0);

            if !changed {
                return;
            }
        }

        panic!("did not settle: {:#?}", self.deployment);
    }

    fn pods_ready(&self) -> usize {
        self.pods.values().flatten().filter(|ready| **ready).count()
    }

    fn pods_wanted(&self) -> i64 {
        self.sets
            .iter()
            .map(|set| set["spec"]["replicas"].as_i64().unwrap())
            .sum()
    }

    fn roll_to(&mut self, template: usize) {
        self.deployment["spec"]["template"] = template_of(&format!("t{template}"));
        let generation = self.deployment["metadata"]["generation"].as_i64().unwrap();
        self.deployment["metadata"]["generation"] = (generation + 1).into();
    }

    fn assert_done(&self, replicas: i32) {
        let status = &self.deployment["status"];

        for field in [
            "replicas",
            "updatedReplicas",
            "availableReplicas",
            "readyReplicas",
        ] {
            assert_eq!(
                status[field].as_i64().unwrap_or(0),
                i64::from(replicas),
                "{field}"
            );
        }

        assert_eq!(self.pods_wanted(), i64::from(replicas));
        let progress = status["conditions"].as_array().unwrap();

        assert!(
            progress
                .iter()
                .any(|condition| condition["reason"] == "NewReplicaSetAvailable")
        );

        assert!(self.sets.len() <= 3, "the new set and two of history");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn rolling_updates_stay_within_their_bounds_and_end(
        replicas in 1..8i32,
        surge in 0..4i32,
        unavailable in 0..4i32,
        steps in proptest::collection::vec((0..8u8, 0..16usize), 0..200),
    ) {
        let mut cluster = Cluster::new(replicas, surge, unavailable);
        cluster.settle();
        cluster.assert_done(replicas);

        // If both bounds are 0, one pod may be unavailable.
        let unavailable = if surge == 0 && unavailable == 0 { 1 } else { unavailable.min(replicas) };

        for (step, pick) in steps {
            let sets = cluster.sets.len().max(1);

            match step {
                0 => cluster.roll_to(pick % 4),
                1 | 2 => { cluster.sync_deployment(); }
                3 | 4 => { cluster.sync_set(pick % sets); }
                5 | 6 => { cluster.report_set(pick % sets); }
                _ => { cluster.ready_pod(pick); }
            }

            prop_assert!(cluster.pods_wanted() <= i64::from(replicas + surge));
            let ready = i32::try_from(cluster.pods_ready()).unwrap();
            prop_assert!(ready >= replicas - unavailable, "{} of {} ready", ready, replicas);
        }

        cluster.settle();
        cluster.assert_done(replicas);
    }

    #[test]
    fn scaling_during_a_rollout_ends(
        sizes in proptest::collection::vec(0..9i32, 1..5),
        steps in proptest::collection::vec((0..8u8, 0..16usize), 0..120),
    ) {
        let mut cluster = Cluster::new(sizes[0], 2, 1);
        cluster.settle();

        for (step, pick) in steps {
            let sets = cluster.sets.len().max(1);

            match step {
                0 => cluster.roll_to(pick % 3),
                1 => {
                    cluster.deployment["spec"]["replicas"] = sizes[pick % sizes.len()].into();
                    let generation = cluster.deployment["metadata"]["generation"].as_i64().unwrap();
                    cluster.deployment["metadata"]["generation"] = (generation + 1).into();
                }
                2 | 3 => { cluster.sync_deployment(); }
                4 => { cluster.sync_set(pick % sets); }
                5 | 6 => { cluster.report_set(pick % sets); }
                _ => { cluster.ready_pod(pick); }
            }
        }

        cluster.settle();
        let replicas = i32::try_from(cluster.deployment["spec"]["replicas"].as_i64().unwrap()).unwrap();
        cluster.assert_done(replicas);
    }
}
