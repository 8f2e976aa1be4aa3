//! Finds the broken links between an Ingress or a route, its Service and the pods. The pods are ready then, and every request fails.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `routes` | whether the Services and ports of an Ingress or a route exist |
//! | `targets` | whether a Service selects pods, and they have its ports |
//! | `ports` | on which ports a pod listens |

mod ports;
mod routes;
mod targets;

use super::outcome::CheckOutput;
use super::sources::{CheckError, CheckSources};

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    if !sources.may_list("services") {
        return Ok(CheckOutput::default());
    }

    let routes = routes::read(sources).await?;
    let published = routes.iter().flat_map(routes::Route::services).collect();

    let mut findings = targets::check(sources, &published).await?;
    findings.extend(routes::check(sources, routes).await?);

    Ok(CheckOutput::of(findings))
}
