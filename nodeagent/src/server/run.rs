//! `/run`: runs a command in a container and returns its output, without streams.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};

use super::extract::{ContainerPath, RunningAgent};
use super::query::AgentQuery;
use super::reply::HttpRefusal;

/// Time after which the runtime ends the command. Longer commands can use exec.
const RUN_MAX: Duration = Duration::from_mins(10);

/// The parameter `cmd` has the words of the command, separated by blanks.
pub async fn run(
    State(agent): State<RunningAgent>,
    Path(path): Path<ContainerPath>,
    query: AgentQuery,
) -> Result<Response, HttpRefusal> {
    let id = agent.running_container(&path).await?;

    let Some(command) = query.get("cmd").filter(|command| !command.is_empty()) else {
        return Err(HttpRefusal::bad_request("the parameter cmd must name a command"));
    };

    let words = command.split(' ').map(str::to_owned).collect();
    let output = agent.context.runtime.exec(id, words, RUN_MAX).await?;

    if output.exit_code != 0 {
        let errors = String::from_utf8_lossy(&output.stderr);
        let message = format!("command {command:?} exited with {}: {errors}", output.exit_code);

        return Err(HttpRefusal::new(StatusCode::INTERNAL_SERVER_ERROR, message));
    }

    let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    Ok((kind, [output.stdout, output.stderr].concat()).into_response())
}
