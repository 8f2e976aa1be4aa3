//! Sends the servers what should outlive a pod: the end of the log of a container that has failed or was killed, and its
//! [peak usage](peaks).
//!
//! A log is read before the worker plans again, because the next plan may remove it. Reports then wait in a bounded queue
//! until a server has taken them, so the removal of a pod never waits for a server.

pub mod peaks;

use std::path::Path;
use std::time::Duration;

use ::controller_runtime::{Client, fair_queue};
use api_objects::evidence::{
    EvidenceReport, FinalLog, LOG_BYTES_MAX, LOG_LINES_MAX, PATH, ReportedEvidence, log_end,
};
use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use k8s_openapi::api::core::v1::Pod;
use tasks::retry::{self, Retryable as _};

use crate::logs;
use crate::model::observed::{ObservedContainer, RuntimeContainerState, RuntimePod};
use crate::model::spec;
use crate::pod_table::DesiredPod;
use crate::request;

/// Number of reports that may wait, with 4 MiB at most. Beyond it, the namespace with the most reports loses one.
const QUEUE_MAX: usize = 512;
/// A new agent reports the logs of this time again, because the last one may have ended before it had sent them.
const AGE_MAX: SignedDuration = SignedDuration::from_hours(1);
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_LONGEST: Duration = Duration::from_secs(15);

/// What the node knows about why a container has ended.
#[derive(Clone, Copy)]
enum StopCause {
    Forced,
    Deletion,
    Unknown,
}

/// Queues reports. Clones share one queue.
#[derive(Clone)]
pub struct EvidenceSender(fair_queue::FairSender<EvidenceReport>);

impl EvidenceSender {
    /// Starts the task that sends the reports.
    pub fn new(client: Client) -> Self {
        let (queue, mut reports) = fair_queue::channel(QUEUE_MAX);

        tasks::spawn(async move {
            while let Some(report) = reports.recv().await {
                deliver(&client, &report).await;
            }
        });

        Self(queue)
    }

    /// Reports the logs of the containers that have ended between two observations. `is_forced` says whether the node ends the pod,
    /// as for an eviction or a deadline.
    pub fn save_logs(
        &self,
        desired: &DesiredPod,
        is_forced: bool,
        before: &RuntimePod,
        observed: &RuntimePod,
    ) {
        let is_deleting = desired.removed || spec::is_deleting(&desired.pod);
        let now = Timestamp::now();

        for container in &observed.containers {
            let known = before.containers.iter().find(|known| known.id == container.id);

            if container.state != RuntimeContainerState::Exited
                || known.is_some_and(|known| known.state == container.state)
                || now.duration_since(container.ended()) >= AGE_MAX
            {
                continue;
            }

            let cause = match known {
                Some(_) if is_forced => StopCause::Forced,
                Some(_) if is_deleting => StopCause::Deletion,
                _ => StopCause::Unknown,
            };

            if !has_failed(&desired.pod, container, cause) {
                continue;
            }

            let text = logs::tail::last_lines(Path::new(&container.log_path), LOG_LINES_MAX, LOG_BYTES_MAX);

            if text.is_empty() {
                continue;
            }

            let log = FinalLog {
                container: container.name.clone(),
                id: container.id.clone(),
                exit_code: container.exit_code,
                reason: container.reason.clone(),
                finished_at: container.ended(),
                is_deleting,
                text: log_end(&text).to_owned(),
            };

            if let Some(uid) = &desired.object {
                self.send(&desired.pod, uid, ReportedEvidence::Log(log));
            }
        }
    }

    /// `uid` is that of the pod's object in the API, which differs for a static pod.
    fn send(&self, pod: &Pod, uid: &str, content: ReportedEvidence) {
        let report = EvidenceReport {
            namespace: spec::namespace(pod).to_owned(),
            pod: spec::name(pod).to_owned(),
            uid: uid.to_owned(),
            content,
        };

        if !self.0.send(spec::namespace(pod), report) {
            tracing::debug!(
                pod = spec::full_name(pod),
                "evidence queue is full, dropped a report"
            );
        }
    }
}

/// A container that is killed for a probe, an eviction or a deadline may exit with 0.
fn has_failed(pod: &Pod, ended: &ObservedContainer, cause: StopCause) -> bool {
    // The output of `kubectl debug` is no evidence about the workload.
    let Some((role, container)) = spec::containers(pod).find(|(_, container)| container.name == ended.name)
    else {
        return false;
    };

    if ended.exit_code != 0 || ended.reason == "OOMKilled" {
        return true;
    }

    let should_keep_running = spec::restarts(pod, role, container, 0);

    match cause {
        StopCause::Forced => true,
        // A Job deletes its unfinished pods at its deadline.
        StopCause::Deletion => !should_keep_running,
        StopCause::Unknown => should_keep_running,
    }
}

/// Repeats the request until a server has taken or refused the report. A report that arrives twice is shown once.
async fn deliver(client: &Client, report: &EvidenceReport) {
    let body = json!(report);
    let attempt = || request::within(request::LONG, client.post_path(PATH, &body));

    let outcome = attempt
        .retry(retry::doubling(RETRY_FIRST, RETRY_LONGEST))
        .when(|error| !request::is_refused(error))
        .await;

    if let Err(error) = outcome {
        tracing::debug!(pod = report.pod, %error, "the API server refused evidence");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::fixture;

    #[tokio::test(start_paused = true)]
    async fn the_log_of_a_failure_outlasts_its_file_and_an_outage_of_the_servers() {
        let (received, mut requests) = tokio::sync::mpsc::unbounded_channel();
        let mut codes = [503, 200].into_iter();

        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let code = codes.next().expect("no further request");
            let received = received.clone();

            async move {
                let body = request.into_body().collect_bytes().await.expect("a body");
                let report: EvidenceReport = serde_json::from_slice(&body).expect("a report");
                received.send(report).expect("the test listens");

                let status = json!({"kind": "Status", "status": "Failure", "code": code});
                let body = http_body_util::Full::new(bytes::Bytes::from(status.to_string()));
                http::Response::builder().status(code).body(body)
            }
        });

        let sender = EvidenceSender::new(Client::new(kube::Client::new(service, "default")));
        let log = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(log.path(), "2027-01-01T00:00:00Z stderr F error 4711\n").expect("written");

        let (pod, before) = fixture::pod();
        let mut observed = RuntimePod::clone(&before);

        // Only the first container was running before.
        for container in &mut observed.containers {
            container.state = RuntimeContainerState::Exited;
            container.exit_code = 7;
            container.finished = Some(Timestamp::now());
            container.log_path = log.path().display().to_string();
        }

        let desired = DesiredPod {
            pod,
            object: Some("u".to_owned()),
            removed: false,
            refused: None,
            deferred: None,
            ending: None,
        };

        sender.save_logs(&desired, false, &before, &observed);
        drop(log);
        drop(sender);

        for _ in 0..2 {
            let ReportedEvidence::Log(sent) = requests.recv().await.expect("a request").content else {
                panic!("no log");
            };

            assert_eq!((&*sent.container, &*sent.text), ("a", "error 4711\n"));
        }

        assert!(requests.recv().await.is_none());
    }
}
