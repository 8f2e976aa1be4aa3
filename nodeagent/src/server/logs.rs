//! `/containerLogs/<namespace>/<pod>/<container>`.

use std::path::PathBuf;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ContainerStatus;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::extract::{ContainerPath, RunningAgent};
use super::query::AgentQuery;
use super::reply::HttpRefusal;
use crate::logs::line::LogStream;
use crate::logs::stream::{LogOptions, send};
use crate::model::spec;
use crate::pod_table::PodTableEntry;

/// Chunks that are read ahead for a slow client. Each has at most 64 KiB.
const CHUNKS_MAX: usize = 4;

/// Streams the log of a container.
pub async fn logs(
    State(agent): State<RunningAgent>,
    Path(ContainerPath {
        namespace,
        pod,
        container,
    }): Path<ContainerPath>,
    query: AgentQuery,
) -> Result<Response, HttpRefusal> {
    let Some(entry) = agent.pods.find_observed(&namespace, &pod).await else {
        return Err(HttpRefusal::not_found(format!("pod {pod:?} does not exist\n")));
    };

    if spec::container(&entry.desired.borrow().pod, &container).is_none() {
        return Err(HttpRefusal::not_found(format!(
            "container {container:?} not found in pod {pod:?}\n"
        )));
    }

    let options = options(&query, Timestamp::now()).map_err(HttpRefusal::bad_request)?;

    let id = {
        let observation = entry.observation.borrow();
        let status = spec::container_statuses(&observation.status).find(|status| status.name == container);
        choose(status, &container, &pod, query.is_set(&["previous"])).map_err(HttpRefusal::bad_request)?
    };

    let Some(path) = log_path(&entry, &id) else {
        let message = format!("container {id:?} no longer exists");
        return Err(HttpRefusal::new(StatusCode::INTERNAL_SERVER_ERROR, message));
    };

    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);

    tasks::spawn(async move {
        let is_over = || !is_running(&entry, &id);

        if let Err(error) = send(path, options, is_over, sender.clone()).await {
            // Breaks off the response, so that the client does not take it for complete. The client may have disconnected.
            let _ = sender.send(Err(error)).await;
        }
    });

    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::TRANSFER_ENCODING, "chunked"),
    ];

    Ok((headers, Body::from_stream(ReceiverStream::new(receiver))).into_response())
}

fn log_path(entry: &PodTableEntry, id: &str) -> Option<PathBuf> {
    let observation = entry.observation.borrow();

    let container = observation
        .observed
        .containers
        .iter()
        .find(|container| container.id == id)?;

    Some(PathBuf::from(&container.log_path)).filter(|path| !path.as_os_str().is_empty())
}

fn is_running(entry: &PodTableEntry, id: &str) -> bool {
    entry
        .observation
        .borrow()
        .observed
        .running()
        .any(|container| container.id == id)
}

fn options(query: &AgentQuery, now: Timestamp) -> Result<LogOptions, String> {
    fn number<T: std::str::FromStr>(query: &AgentQuery, name: &str) -> Result<Option<T>, String> {
        let value = query.get(name).filter(|value| !value.is_empty());

        value
            .map(str::parse)
            .transpose()
            .map_err(|_| format!("invalid value for {name}"))
    }

    let since_seconds =
        number::<i64>(query, "sinceSeconds")?.map(|seconds| now - SignedDuration::from_secs(seconds));

    Ok(LogOptions {
        follow: query.is_set(&["follow"]),
        tail_lines: number(query, "tailLines")?,
        since: number(query, "sinceTime")?.or(since_seconds),
        timestamps: query.is_set(&["timestamps"]),
        limit_bytes: number(query, "limitBytes")?,
        stream: match query.get("stream") {
            Some("Stdout") => Some(LogStream::Stdout),
            Some("Stderr") => Some(LogStream::Stderr),
            _ => None,
        },
    })
}

/// The id of the container whose log is requested, or the reason why there is none.
fn choose(
    status: Option<&ContainerStatus>,
    container: &str,
    pod: &str,
    previous: bool,
) -> Result<String, String> {
    let id_of = |id: &Option<String>| {
        id.as_deref()
            .and_then(|id| id.split_once("://"))
            .map(|(_, id)| id.to_owned())
    };

    let status = status.cloned().unwrap_or_default();
    let state = status.state.unwrap_or_default();
    let last = status.last_state.unwrap_or_default();
    let last_id = last.terminated.as_ref().and_then(|end| id_of(&end.container_id));

    if previous {
        return last_id
            .ok_or_else(|| format!("previous terminated container {container:?} in pod {pod:?} not found"));
    }

    if state.running.is_some() {
        return id_of(&status.container_id)
            .ok_or_else(|| format!("container {container:?} in pod {pod:?} is not available"));
    }

    if let Some(end) = state.terminated {
        let ended = format!("container {container:?} in pod {pod:?} is terminated");
        return id_of(&end.container_id).or(last_id).ok_or(ended);
    }

    if last.terminated.is_some() {
        return last_id.ok_or_else(|| format!("container {container:?} in pod {pod:?} is terminated"));
    }

    let why = match state.waiting.and_then(|waiting| waiting.reason).as_deref() {
        Some("ErrImagePull") => ": image can't be pulled".to_owned(),
        Some("ImagePullBackOff") => ": trying and failing to pull image".to_owned(),
        Some(reason) => format!(": {reason}"),
        None => " - no logs yet".to_owned(),
    };

    Err(format!(
        "container {container:?} in pod {pod:?} is waiting to start{why}"
    ))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ContainerState, ContainerStateRunning, PodStatus};

    use super::*;

    /// `kubectl logs POD -c DEBUGGER` once answered that the debugger waits to start, because the statuses of ephemeral
    /// containers were not searched.
    #[test]
    fn an_ephemeral_container_has_a_log() {
        let running = ContainerState {
            running: Some(ContainerStateRunning::default()),
            ..Default::default()
        };

        let added = ContainerStatus {
            name: "debugger".to_owned(),
            container_id: Some("containerd://abc".to_owned()),
            state: Some(running),
            ..Default::default()
        };

        let status = PodStatus {
            ephemeral_container_statuses: Some(vec![added]),
            ..Default::default()
        };

        let of = |name: &str| {
            let found = spec::container_statuses(&status).find(|status| status.name == name);
            choose(found, name, "p", false)
        };

        assert_eq!(of("debugger"), Ok("abc".to_owned()));

        assert_eq!(
            of("main"),
            Err(r#"container "main" in pod "p" is waiting to start - no logs yet"#.to_owned())
        );
    }
}
