//! `/checkpoint`: lets the runtime write the memory and the changed files of a running container into an archive on the
//! node. containerd needs version 2 and CRIU for that.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::Response;
use http::StatusCode;
use jiff::Timestamp;
use json_tree::json;

use super::extract::{ContainerPath, RunningAgent};
use super::query::AgentQuery;
use super::reply::{self, HttpRefusal};

/// The directory of the archives, below that of the agent. Only root may enter it, because they contain secrets.
const DIRECTORY: &str = "checkpoints";
/// The time limit unless the parameter `timeout` has one, as upstream.
const DEFAULT_SECONDS: u32 = 120;

/// Returns the path of the archive.
pub async fn checkpoint(
    State(agent): State<RunningAgent>,
    Path(path): Path<ContainerPath>,
    query: AgentQuery,
) -> Result<Response, HttpRefusal> {
    // The names become a file name, so they must be those of an existing container.
    let id = agent.running_container(&path).await?;

    let ContainerPath {
        namespace,
        pod,
        container,
    } = path;

    let seconds = match query.all("timeout").last().map(str::parse::<u32>) {
        None | Some(Ok(0)) => DEFAULT_SECONDS,
        Some(Ok(seconds)) => seconds,
        Some(Err(_)) => return Err(HttpRefusal::bad_request("timeout must be a number of seconds")),
    };

    let directory = agent.context.options.pods_dir.join(DIRECTORY);
    crate::tree::private_directory(&directory)?;

    let time = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let archive = directory.join(format!("checkpoint-{pod}_{namespace}-{container}-{time}.tar"));
    let archive = archive.to_string_lossy().into_owned();
    let timeout = Duration::from_secs(seconds.into());

    if let Err(error) = agent
        .context
        .runtime
        .checkpoint(id, archive.clone(), timeout)
        .await
    {
        let message = format!("checkpointing of {namespace}/{pod}/{container} failed ({error})");
        return Err(HttpRefusal::new(StatusCode::INTERNAL_SERVER_ERROR, message));
    }

    Ok(reply::json(&json!({ "items": [archive] })))
}
