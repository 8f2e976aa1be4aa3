//! Runs an asking pod as a static pod while root on the host holds a connection to the socket.
//!
//! The client sends nothing, so it cannot influence the pod. However the client ends, the pod ends with it.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use ::controller_runtime::{ResourceType, failure};
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::watch;

use super::{CheckPodState, NetworkCheckStep, SOCKET, asking, steps_to, unready};
use crate::context::AgentContext;
use crate::model::spec;
use crate::pause::probe::IMPORT_FAILED;
use crate::pod_table::PodTable;
use crate::statics::{self, manifest};

/// It exists in every cluster, and admission usually accepts its pods. Other network plugins look a pod up in the API.
const NAMESPACE: &str = "kube-system";
/// How long the pod repeats a step. The proxy of a new node may still be listing the Services.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// How long the result waits for the removal of the pod.
const REMOVAL_MAX: Duration = Duration::from_secs(20);
const POLL_PAUSE: Duration = Duration::from_millis(100);

struct CheckSession<'a> {
    context: &'a AgentContext,
    pods: &'a PodTable,
    wanted: &'a watch::Sender<statics::Pods>,
    client: OwnedWriteHalf,
    sent: Option<CheckPodState>,
}

/// Serves one connection at a time. `wanted` receives the pod to run.
pub async fn serve(context: &AgentContext, pods: &PodTable, wanted: &watch::Sender<statics::Pods>) {
    let path = context.options.pods_dir.join(SOCKET);

    // An earlier agent has left it.
    let _ = std::fs::remove_file(&path);

    let bound = UnixListener::bind(&path).and_then(|listener| {
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).map(|()| listener)
    });

    let listener = match bound {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::info!(path = %path.display(), %error, "cannot listen for the test of `kontiki install`");
        }
    };

    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(POLL_PAUSE).await;
            continue;
        };

        let (mut reader, client) = stream.into_split();

        let mut session = CheckSession {
            context,
            pods,
            wanted,
            client,
            sent: None,
        };

        tokio::select! {
            _ = reader.read_u8() => {}
            () = session.run() => {}
        }

        wanted.send_replace(statics::Pods::new());
    }
}

impl CheckSession<'_> {
    async fn run(&mut self) {
        let (node, steps) = loop {
            match self.prepare().await {
                Ok(prepared) => break prepared,
                Err(why) => self.send(CheckPodState::NotReady(why)).await,
            }

            tokio::time::sleep(2 * POLL_PAUSE).await;
        };

        self.pods.listed().await;

        // A static pod would preempt another one.
        let room = node["status"]["allocatable"]["pods"]
            .as_str()
            .and_then(|count| count.parse::<usize>().ok());

        let state = match self.pods.active().len() < room.unwrap_or(0) {
            true => self.ask(&steps).await,
            false => CheckPodState::Unchecked("it runs its highest number of pods".to_owned()),
        };

        let state = match state {
            CheckPodState::Ended(failures) if !failures.is_empty() && self.has_policies().await => {
                CheckPodState::Unchecked(format!(
                    "a pod in {NAMESPACE} cannot connect, and NetworkPolicies there may forbid it"
                ))
            }
            state => state,
        };

        self.send(state).await;
    }

    /// The Node object and the steps, if the node is Ready.
    async fn prepare(&self) -> Result<(Value, Vec<NetworkCheckStep>), String> {
        let client = self.context.objects.client();
        let name = &self.context.options.node_name;

        let node = client
            .get(&ResourceType::of::<Node>(), "", name)
            .await
            .map_err(|error| failure::message(&error))?;

        if let Some(why) = unready(&node) {
            return Err(why);
        }

        let service = client
            .get(&ResourceType::of::<Service>(), "default", "kubernetes")
            .await;

        Ok((
            node,
            steps_to(&service.map_err(|error| failure::message(&error))?, None),
        ))
    }

    async fn has_policies(&self) -> bool {
        let listed = self
            .context
            .objects
            .client()
            .list_metadata(&ResourceType::of::<NetworkPolicy>(), NAMESPACE)
            .await;

        listed.is_ok_and(|policies| !policies.items.is_empty())
    }

    /// Runs the pod to its end, and removes it.
    async fn ask(&mut self, steps: &[NetworkCheckStep]) -> CheckPodState {
        let now = Timestamp::now();

        // The time gives each pod another uid.
        let annotations = json!({"kontiki.local/requested": now.to_string()});
        let metadata = json!({"name": "kontiki-check", "namespace": NAMESPACE, "annotations": annotations});
        let text = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": asking(steps, RETRY_TIME)});

        let pod = match manifest::read(
            self.context.pod_rules,
            text.to_string().as_bytes(),
            SOCKET.as_ref(),
            &self.context.options.node_name,
            now,
        ) {
            Ok(manifest) => std::sync::Arc::new(manifest.pod),
            Err(why) => return CheckPodState::Broken(why),
        };

        let uid = spec::uid(&pod).to_owned();
        let mut warnings = self.context.recorder.warnings();
        let mut warning = String::new();
        self.wanted.send_replace([(uid.clone(), pod.clone())].into());

        let state = loop {
            tokio::time::sleep(POLL_PAUSE).await;

            while let Ok((about, message)) = warnings.try_recv() {
                warning = if about == uid { message } else { warning };
            }

            let entry = self.pods.find(NAMESPACE, spec::name(&pod));
            let entry = entry.filter(|entry| spec::uid(&entry.desired.borrow().pod) == uid);

            let status = entry
                .map(|entry| json!(*entry.observation.borrow().status))
                .unwrap_or_default();

            let waits_for = status["containerStatuses"][0]["state"]["waiting"]["reason"].as_str();

            match CheckPodState::of(&status, steps) {
                state if state.is_final() => break state,
                CheckPodState::Starting(_)
                    if waits_for == Some(IMPORT_FAILED) && self.context.runtime_name != "containerd" =>
                {
                    break CheckPodState::Unchecked(format!(
                        "only containerd can import the image of the test pod, and this node runs {}",
                        self.context.runtime_name
                    ));
                }
                CheckPodState::Starting(why) if why.is_empty() => {
                    self.send(CheckPodState::Starting(warning.clone())).await
                }
                state => self.send(state).await,
            }
        };

        self.wanted.send_replace(statics::Pods::new());

        let removed = async {
            while self.pods.contains(&uid) {
                tokio::time::sleep(POLL_PAUSE).await;
            }
        };

        // After that time, the removal goes on without the client.
        let _ = tokio::time::timeout(REMOVAL_MAX, removed).await;
        state
    }

    async fn send(&mut self, state: CheckPodState) {
        if self.sent.as_ref() != Some(&state) {
            // `serve` notices a client that has gone.
            let _ = self
                .client
                .write_all(format!("{}\n", json!(state)).as_bytes())
                .await;

            self.sent = Some(state);
        }
    }
}
