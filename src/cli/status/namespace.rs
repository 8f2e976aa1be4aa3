//! Asks for the status of one namespace: the given one, or that of a user who may not see the cluster's.

use std::time::Duration;

use command::failure::{Failure, FailureCode};
use command::terminal::line;
use json_tree::Value;
use netproxy::views::{items, text};
use tokio::time::Instant;

use crate::cli::api::UserClient;

const PAUSE: Duration = Duration::from_secs(2);
/// The healthy answers in a row that end a wait. A pod without a probe is ready for a moment before it crashes.
const HEALTHY_ANSWERS: usize = 4;
/// The namespaces that a refusal suggests.
const SUGGESTED_MAX: usize = 10;

/// The first status with which the namespace has stayed healthy, or the last one within the time.
pub(super) async fn wait(api: &UserClient, namespace: &str, within: Duration) -> Result<Value, Failure> {
    let began = Instant::now();
    let mut healthy = 0;

    loop {
        let answer = status(api, namespace).await;

        match &answer {
            Ok(status) if status["health"] == "healthy" => healthy += 1,
            Ok(_) => healthy = 0,
            // A server may restart meanwhile.
            Err(failure) if failure.is(FailureCode::Unavailable) => healthy = 0,
            Err(_) => return answer,
        }

        if healthy == HEALTHY_ANSWERS || began.elapsed() >= within {
            return answer;
        }

        tokio::time::sleep(PAUSE).await;
    }
}

/// The status of the kubeconfig's namespace, or else of the only one that the user has. `refusal` is that of the cluster's status.
pub(super) async fn of_user(api: &UserClient, refusal: Failure) -> Result<Value, Failure> {
    let mut answer = status(api, api.namespace()).await;

    if answer
        .as_ref()
        .is_err_and(|failure| failure.is(FailureCode::Permission))
    {
        let own = api
            .get("/kontiki/v1/namespaces", &[("resource", "pods")])
            .await
            .unwrap_or_default();

        answer = match items(&own["names"]) {
            [] => return Err(refusal),
            [only] => status(api, text(only)).await,
            several => {
                let names: Vec<_> = several.iter().take(SUGGESTED_MAX).map(text).collect();
                let fix = format!(
                    "select one of your namespaces with -n: {}",
                    line(&names.join(", "))
                );

                return Err(refusal.fix(fix));
            }
        };
    }

    if answer.is_ok() {
        eprintln!("note: this user may not see the status of the cluster; -n selects a namespace");
    }

    answer
}

async fn status(api: &UserClient, namespace: &str) -> Result<Value, Failure> {
    api.get("/kontiki/v1/namespace-status", &[("namespace", namespace)])
        .await
}
