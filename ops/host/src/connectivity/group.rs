//! Runs the pods of some nodes in a namespace of their own: on each node one that answers, behind a Service, and then one that
//! asks all of them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use command::failure::Failure;
use controller_runtime::{Client, DeleteOptions, ObjectPath, ResourceType, failure};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use netproxy::views::{items, text};
use nodeagent::check::{
    CheckPodState, NetworkCheckKind, NetworkCheckStep, PORT, answering, asking, steps_to,
};
use tokio_util::sync::CancellationToken;
use values::command_line;

use super::{ConnectivityTimeouts, ProbeStates, interrupted, request};

static NAMESPACES: ResourceType = ResourceType::cluster("", "v1", "namespaces", "Namespace");
static ACCOUNTS: ResourceType = ResourceType::namespaced("", "v1", "serviceaccounts", "ServiceAccount");
static SERVICES: ResourceType = ResourceType::namespaced("", "v1", "services", "Service");
static PODS: ResourceType = ResourceType::namespaced("", "v1", "pods", "Pod");
static EVENTS: ResourceType = ResourceType::namespaced("", "v1", "events", "Event");
const LABEL: &str = "kontiki.local/check";
/// The name of the service account. That of the default one may not exist yet.
const ACCOUNT: &str = "check";
/// No check takes this long, so an older namespace belongs to one that was killed.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_mins(30);
const REMOVAL_MAX: Duration = Duration::from_secs(60);
const POLL_PAUSE: Duration = Duration::from_millis(200);

struct ProbeGroup<'a> {
    client: &'a Client,
    namespace: String,
    limits: ConnectivityTimeouts,
}

/// A pod of the check.
struct ProbePod {
    name: String,
    node: String,
    state: CheckPodState,
    status: Value,
}

/// Checks the nodes, and removes the namespace in any case.
pub(super) async fn run(
    client: &Client,
    nodes: Vec<String>,
    limits: ConnectivityTimeouts,
    stop: &CancellationToken,
) -> Result<ProbeStates, Failure> {
    if stop.is_cancelled() {
        return Err(interrupted());
    }

    let namespace = format!("kontiki-check-{:016x}", RandomState::new().hash_one(&nodes));
    let labels = json!({LABEL: "true", "pod-security.kubernetes.io/enforce": "restricted"});

    let object =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": labels}});

    let group = ProbeGroup {
        client,
        namespace,
        limits,
    };

    // It is not interrupted, so that the deletion cannot overtake it.
    let result = match request(
        "cannot create a namespace",
        client.create_whole(&NAMESPACES, ObjectPath::COLLECTION, &object),
    )
    .await
    {
        Ok(created) => {
            let checking = async {
                group.remove_abandoned(&created).await?;
                group.check(&nodes).await
            };

            stop.run_until_cancelled(Box::pin(checking))
                .await
                .unwrap_or_else(|| Err(interrupted()))
        }
        Err(refused) if refused.code() == command::failure::FailureCode::Permission as u8 => {
            return Err(refused);
        }
        Err(unknown) => Err(unknown),
    };

    if !matches!(
        tokio::time::timeout(REMOVAL_MAX, group.remove()).await,
        Ok(Ok(()))
    ) {
        let name = &group.namespace;

        let command = command_line!("kubectl delete namespace {}", name);
        eprintln!("warning: the namespace {name} may remain; remove it with: {command}");
    }

    result
}

impl ProbeGroup<'_> {
    async fn check(&self, nodes: &[String]) -> Result<ProbeStates, Failure> {
        let api = request(
            "cannot read the Service kubernetes",
            self.client.get(&SERVICES, "default", "kubernetes"),
        );

        let mut steps = steps_to(&api.await?, None);
        self.create(&ACCOUNTS, ACCOUNT, None).await?;
        let mut answerers = Vec::new();
        let mut services = Vec::new();

        for (number, node) in nodes.iter().enumerate() {
            let name = format!("answer-{number}");
            let spec = json!({"selector": {LABEL: name}, "ports": [{"port": PORT}], "ipFamilyPolicy": "PreferDualStack"});
            services.push(self.create(&SERVICES, &name, Some(spec)).await?);
            answerers.push(self.start(&name, node, answering(&name)).await?);
        }

        let has_begun = |probe: &ProbePod| probe.state.is_final() || probe.answers();

        self.wait(&mut answerers, &[], self.limits.start, has_begun)
            .await?;

        for (probe, service) in answerers
            .iter()
            .zip(&services)
            .filter(|(probe, _)| probe.answers())
        {
            steps.extend(probe.steps().chain(steps_to(service, Some(&probe.node))));
        }

        let (running, mut probes): (Vec<_>, Vec<_>) = answerers.into_iter().partition(ProbePod::answers);
        let mut askers = Vec::new();

        for probe in running {
            let name = probe.name.replace("answer", "ask");

            askers.push(
                self.start(&name, &probe.node, asking(&steps, self.limits.retry))
                    .await?,
            );
        }

        self.wait(
            &mut askers,
            &steps,
            self.limits.start + self.limits.retry,
            |probe| probe.state.is_final(),
        )
        .await?;

        probes.extend(askers);
        self.explain(&mut probes).await?;

        Ok(probes
            .into_iter()
            .map(|probe| (probe.node, probe.state))
            .collect())
    }

    async fn start(&self, name: &str, node: &str, mut spec: Value) -> Result<ProbePod, Failure> {
        spec["nodeName"] = json!(node);
        spec["serviceAccountName"] = json!(ACCOUNT);

        // The pod also ends if this command is killed.
        spec["activeDeadlineSeconds"] =
            json!(3 * self.limits.start.as_secs() + self.limits.retry.as_secs() + 60);

        self.create(&PODS, name, Some(spec)).await?;
        let state = CheckPodState::Starting(String::new());

        Ok(ProbePod {
            name: name.to_owned(),
            node: node.to_owned(),
            state,
            status: Value::Null,
        })
    }

    async fn create(
        &self,
        resource: &ResourceType,
        name: &str,
        spec: Option<Value>,
    ) -> Result<Value, Failure> {
        let mut object = json!({"apiVersion": "v1", "kind": resource.kind, "metadata": {"name": name, "labels": {LABEL: name}}});

        if let Some(spec) = spec {
            object["spec"] = spec;
        }

        let what = format!("cannot create the {} {}/{name}", resource.kind, self.namespace);

        request(
            &what,
            self.client
                .create_whole(resource, ObjectPath::collection_in(&self.namespace), &object),
        )
        .await
    }

    /// Updates the probes until all are `done`, for `time` at most.
    async fn wait(
        &self,
        probes: &mut [ProbePod],
        steps: &[NetworkCheckStep],
        time: Duration,
        done: impl Fn(&ProbePod) -> bool,
    ) -> Result<(), Failure> {
        let began = Instant::now();

        while !probes.iter().all(&done) && began.elapsed() < time {
            tokio::time::sleep(POLL_PAUSE).await;

            let pods = request(
                "cannot list the pods",
                self.client.list::<Value>(&PODS, &self.namespace, &[]),
            )
            .await?;

            for probe in probes.iter_mut().filter(|probe| !probe.state.is_final()) {
                match pods
                    .items
                    .iter()
                    .find(|pod| pod["metadata"]["name"] == probe.name)
                {
                    Some(pod) => {
                        (probe.state, probe.status) =
                            (CheckPodState::of(&pod["status"], steps), pod["status"].clone())
                    }
                    None => probe.state = CheckPodState::Broken("the pod was deleted".to_owned()),
                }
            }
        }

        Ok(())
    }

    /// Only an event says why a pod has no sandbox.
    async fn explain(&self, probes: &mut [ProbePod]) -> Result<(), Failure> {
        let unexplained = CheckPodState::Starting(String::new());

        if probes.iter().all(|probe| probe.state != unexplained) {
            return Ok(());
        }

        let query = [("fieldSelector", "type=Warning")];

        let events = request(
            "cannot list the events",
            self.client.list::<Value>(&EVENTS, &self.namespace, &query),
        )
        .await?;

        let last: BTreeMap<&str, &str> = events
            .items
            .iter()
            .map(|event| (text(&event["involvedObject"]["name"]), text(&event["message"])))
            .collect();

        for probe in probes.iter_mut().filter(|probe| probe.state == unexplained) {
            probe.state =
                CheckPodState::Starting(last.get(&*probe.name).copied().unwrap_or_default().to_owned());
        }

        Ok(())
    }

    /// Compares times of the cluster only, because the clock of this host may be wrong.
    async fn remove_abandoned(&self, own: &Value) -> Result<(), Failure> {
        let created = |object: &Value| {
            text(&object["metadata"]["creationTimestamp"])
                .parse::<Timestamp>()
                .ok()
        };

        let query = [("labelSelector", LABEL)];

        for other in request(
            "cannot list the namespaces",
            self.client.list::<Value>(&NAMESPACES, "", &query),
        )
        .await?
        .items
        {
            let name = text(&other["metadata"]["name"]);

            let age = created(own)
                .zip(created(&other))
                .map(|(now, then)| now.duration_since(then));

            if name.starts_with("kontiki-check-") && age.is_some_and(|age| age > ABANDONED_AFTER) {
                // Another check may have deleted it.
                let _ = self
                    .client
                    .delete(&NAMESPACES, "", name, &DeleteOptions::default())
                    .await;
            }
        }

        Ok(())
    }

    async fn remove(&self) -> Result<(), kube::Error> {
        let mut result = self
            .client
            .delete(&NAMESPACES, "", &self.namespace, &DeleteOptions::default())
            .await;

        while result.is_ok() {
            tokio::time::sleep(POLL_PAUSE).await;

            result = self
                .client
                .get_metadata(&NAMESPACES, "", &self.namespace)
                .await
                .map(drop);
        }

        result.or_else(|error| {
            if failure::is_not_found(&error) {
                Ok(())
            } else {
                Err(error)
            }
        })
    }
}

impl ProbePod {
    fn answers(&self) -> bool {
        self.state == CheckPodState::Running && self.steps().next().is_some()
    }

    /// The steps that reach this pod at each of its addresses.
    fn steps(&self) -> impl Iterator<Item = NetworkCheckStep> {
        items(&self.status["podIPs"]).iter().filter_map(|address| {
            let target = SocketAddr::new(text(&address["ip"]).parse().ok()?, PORT).to_string();

            Some(NetworkCheckStep {
                kind: NetworkCheckKind::Pod,
                peer: self.node.clone(),
                target,
                expected: self.name.clone(),
            })
        })
    }
}
