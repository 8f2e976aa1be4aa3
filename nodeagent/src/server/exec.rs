//! `/exec` and `/attach`.
//!
//! SPDY is passed through to the runtime. A WebSocket is translated: the agent opens SPDY streams to the runtime and copies
//! bytes between them and the channels of the socket.
//!
//! Upstream: `k8s.io/cri-streaming/pkg/streaming/remotecommand`.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use proto::cri::{AttachRequest, ExecRequest};

use super::channels::{ChannelProtocol, KNOWN};
use super::extract::{ContainerPath, RunningAgent};
use super::query::AgentQuery;
use super::reply::HttpRefusal;
use super::translation::{self, ERROR, RESIZE, STDERR, STDIN, STDOUT};
use super::{passthrough, upstream, websocket};
use crate::model::spec;
use crate::runtime::RuntimeError;

/// The process that the client talks to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ExecTarget {
    New {
        command: Vec<String>,
    },
    /// The first process of the container.
    Main,
}

/// Streams that the client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RequestedStreams {
    stdin: bool,
    stdout: bool,
    stderr: bool,
    tty: bool,
}

/// Runs a command in a container.
pub async fn exec(
    State(agent): State<RunningAgent>,
    Path(path): Path<ContainerPath>,
    query: AgentQuery,
    request: Request,
) -> Result<Response, HttpRefusal> {
    let command = query.all("command").map(str::to_owned).collect();
    connect(&agent, &path, &query, ExecTarget::New { command }, request).await
}

/// Connects the client with the main process of a container.
pub async fn attach(
    State(agent): State<RunningAgent>,
    Path(path): Path<ContainerPath>,
    query: AgentQuery,
    request: Request,
) -> Result<Response, HttpRefusal> {
    connect(&agent, &path, &query, ExecTarget::Main, request).await
}

async fn connect(
    agent: &RunningAgent,
    path: &ContainerPath,
    query: &AgentQuery,
    process: ExecTarget,
    request: Request,
) -> Result<Response, HttpRefusal> {
    let ContainerPath {
        namespace,
        pod,
        container,
    } = path;

    let entry = agent
        .pods
        .find_observed(namespace, pod)
        .await
        .ok_or_else(|| HttpRefusal::not_found("pod does not exist"))?;

    let target = entry.desired.borrow().pod.clone();

    let Some((_, container_spec)) = spec::container(&target, container) else {
        return Err(HttpRefusal::not_found(format!(
            "container {container} not found in pod {pod}"
        )));
    };

    let observed = entry.observation.borrow().observed.clone();

    let Some(running) = observed.latest(container).filter(|latest| latest.is_running()) else {
        return Err(HttpRefusal::not_found(format!(
            "container not found ({container:?})"
        )));
    };

    let tty = match process {
        ExecTarget::New { .. } => query.is_set(&["tty"]),
        ExecTarget::Main => container_spec.tty == Some(true),
    };

    let wanted = RequestedStreams {
        stdin: query.is_set(&["input", "stdin"]),
        stdout: query.is_set(&["output", "stdout"]),
        // A terminal has only one output stream.
        stderr: query.is_set(&["error", "stderr"]) && !tty,
        tty,
    };

    if !wanted.stdin && !wanted.stdout && !wanted.stderr {
        return Err(HttpRefusal::bad_request(
            "you must specify at least 1 of stdin, stdout, stderr",
        ));
    }

    let url = stream_url(agent, running.id.clone(), process, wanted).await?;

    if websocket::is_wanted(request.headers()) {
        return translate(&url, wanted, request).await;
    }

    passthrough::command(&url, request).await
}

/// Asks the runtime for the URL of the streams.
async fn stream_url(
    agent: &RunningAgent,
    container_id: String,
    process: ExecTarget,
    wanted: RequestedStreams,
) -> Result<String, RuntimeError> {
    let runtime = &agent.context.runtime;

    let RequestedStreams {
        stdin,
        stdout,
        stderr,
        tty,
    } = wanted;

    match process {
        ExecTarget::New { command: cmd } => {
            runtime
                .exec_url(ExecRequest {
                    container_id,
                    cmd,
                    tty,
                    stdin,
                    stdout,
                    stderr,
                })
                .await
        }
        ExecTarget::Main => {
            runtime
                .attach_url(AttachRequest {
                    container_id,
                    stdin,
                    tty,
                    stdout,
                    stderr,
                })
                .await
        }
    }
}

async fn translate(url: &str, wanted: RequestedStreams, request: Request) -> Result<Response, HttpRefusal> {
    let name = websocket::choose(request.headers(), &KNOWN)?;

    // Before the handshake, so that an error of the runtime still becomes an HTTP status.
    let upgraded = upstream::upgrade(url, &["v4.channel.k8s.io".to_owned()]).await?;

    let RequestedStreams {
        stdin,
        stdout,
        stderr,
        tty,
    } = wanted;

    let channels = [
        (ERROR, true),
        (STDIN, stdin),
        (STDOUT, stdout),
        (STDERR, stderr),
        (RESIZE, tty),
    ];

    let channels = channels
        .into_iter()
        .filter_map(|(channel, is_wanted)| is_wanted.then_some(channel))
        .collect();

    let serve = move |socket| translation::carry(socket, ChannelProtocol::named(name), upgraded, channels);
    websocket::accept(request, name, Box::new(move |socket| Box::pin(serve(socket))))
}
