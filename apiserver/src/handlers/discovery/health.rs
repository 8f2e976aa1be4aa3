//! `/healthz`, `/livez` and `/readyz` with their checks, which have upstream's names. The check [`DISK`] is our own; it
//! is listed only if it fails, and says why.
//!
//! Upstream: `k8s.io/apiserver/pkg/server/healthz`.

use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use std::fmt::Write as _;
use std::sync::atomic::Ordering;

/// A health check. `ready_only` checks are part of `/readyz` only.
struct HealthzCheck {
    name: &'static str,
    ready_only: bool,
    /// Whether the part of this server works that does the job of upstream's component of this name.
    holds: fn(&ApiServerState) -> bool,
}

const fn check(name: &'static str, holds: fn(&ApiServerState) -> bool) -> HealthzCheck {
    HealthzCheck {
        name,
        ready_only: false,
        holds,
    }
}

const fn readiness(name: &'static str, holds: fn(&ApiServerState) -> bool) -> HealthzCheck {
    HealthzCheck {
        name,
        ready_only: true,
        holds,
    }
}

const CHECKS: &[HealthzCheck] = &[
    check("ping", |_| true),
    check("log", |_| true),
    check("etcd", |server| {
        server.store.term().is_some() || has_objects(server)
    }),
    readiness("etcd-readiness", ApiServerState::in_contact),
    readiness("informer-sync", has_definitions),
    check(
        "poststarthook/start-apiserver-admission-initializer",
        ApiServerState::is_bootstrapped,
    ),
    check("poststarthook/generic-apiserver-start-informers", has_tasks),
    check("poststarthook/priority-and-fairness-config-consumer", |server| {
        server.flow.is_synced()
    }),
    check(
        "poststarthook/priority-and-fairness-filter",
        ApiServerState::is_bootstrapped,
    ),
    check(
        "poststarthook/storage-object-count-tracker-hook",
        ApiServerState::is_bootstrapped,
    ),
    check("poststarthook/start-apiextensions-informers", has_definitions),
    check("poststarthook/start-apiextensions-controllers", has_tasks),
    check("poststarthook/crd-informer-synced", has_definitions),
    check(
        "poststarthook/start-system-namespaces-controller",
        ApiServerState::is_bootstrapped,
    ),
    check(
        "poststarthook/start-cluster-authentication-info-controller",
        ApiServerState::is_bootstrapped,
    ),
    check(
        "poststarthook/start-kube-apiserver-identity-lease-controller",
        has_tasks,
    ),
    check(
        "poststarthook/start-kube-apiserver-identity-lease-garbage-collector",
        has_tasks,
    ),
    check("poststarthook/storage-readiness", has_objects),
    check("poststarthook/start-service-ip-repair-controllers", has_tasks),
    check(
        "poststarthook/bootstrap-controller",
        ApiServerState::is_bootstrapped,
    ),
    check(
        "poststarthook/rbac/bootstrap-roles",
        ApiServerState::is_bootstrapped,
    ),
    check(
        "poststarthook/scheduling/bootstrap-system-priority-classes",
        ApiServerState::is_bootstrapped,
    ),
    check(
        "poststarthook/priority-and-fairness-config-producer",
        ApiServerState::is_bootstrapped,
    ),
    check("poststarthook/start-kube-aggregator-informers", has_tasks),
    check(
        "poststarthook/apiservice-status-local-available-controller",
        has_tasks,
    ),
    check(
        "poststarthook/apiservice-status-remote-available-controller",
        has_tasks,
    ),
    check("poststarthook/apiservice-registration-controller", has_tasks),
    check("poststarthook/kube-apiserver-autoregistration", has_tasks),
    // The groups of this server need no APIService to be served, so it is enough that the catalog has all of them.
    check("autoregister-completion", has_definitions),
    check("poststarthook/apiservice-openapi-controller", has_tasks),
    readiness("shutdown", |server| !server.stopping.is_cancelled()),
];

/// Fails while the disk is full. Part of `/readyz` only.
const DISK: &str = "disk-space";

fn has_objects(server: &ApiServerState) -> bool {
    server.store.view().revision().0 > 0
}

/// Whether the catalog contains the CustomResourceDefinitions that existed at the start.
fn has_definitions(server: &ApiServerState) -> bool {
    server.defined.borrow().0 > 0
}

fn has_tasks(server: &ApiServerState) -> bool {
    server.has_tasks.load(Ordering::Acquire)
}

impl HealthzCheck {
    /// Runs the check as a part of `/WORD`, and counts its result.
    fn passes(&self, context: &RequestContext, word: &str) -> bool {
        let passes = (self.holds)(&context.server);
        context.server.metrics.health.record(word, self.name, passes);
        passes
    }
}

/// The first segments of the health paths.
pub(super) const WORDS: [&str; 3] = ["healthz", "livez", "readyz"];

/// Serves `/WORD` with all checks or `/WORD/CHECK` with one.
pub(super) fn serve(context: &RequestContext, path: &str) -> ApiResult<ApiResponse> {
    let rest = path.trim_start_matches('/');

    let (word, check) = rest
        .split_once('/')
        .map_or((rest, None), |(word, check)| (word, Some(check)));

    if let ("readyz", Some(DISK)) = (word, check) {
        return Ok(match context.server.store.full_disk() {
            None => reply::text(200, "ok"),
            Some(shortage) => reply::text(500, format!("internal server error: {DISK} failed: {shortage}\n")),
        });
    }

    let mut checks = CHECKS
        .iter()
        .filter(|check| word == "readyz" || !check.ready_only);

    match check {
        None => Ok(all(context, word, &checks.collect::<Vec<_>>())),
        Some(name) => match checks.find(|check| check.name == name) {
            Some(check) if check.passes(context, word) => Ok(reply::text(200, "ok")),
            Some(check) => Ok(reply::text(
                500,
                format!("internal server error: {} failed: reason withheld\n", check.name),
            )),
            None => Err(ApiError::NoSuchPage),
        },
    }
}

fn all(context: &RequestContext, word: &str, checks: &[&HealthzCheck]) -> ApiResponse {
    let excluded: Vec<&str> = context.query.all("exclude").collect();
    let mut lines = String::new();
    let mut failed = false;

    for check in checks {
        let name = check.name;

        let line = if excluded.contains(&name) {
            format!("[+]{name} excluded: ok")
        } else if check.passes(context, word) {
            format!("[+]{name} ok")
        } else {
            failed = true;
            format!("[-]{name} failed: reason withheld")
        };

        writeln!(lines, "{line}").expect("writing to a string does not fail");
    }

    if word == "readyz"
        && !excluded.contains(&DISK)
        && let Some(shortage) = context.server.store.full_disk()
    {
        failed = true;
        writeln!(lines, "[-]{DISK} failed: {shortage}").expect("writing to a string does not fail");
    }

    let unknown: Vec<String> = excluded
        .iter()
        .filter(|name| **name != DISK && !checks.iter().any(|check| check.name == **name))
        .map(|name| format!("\"{name}\""))
        .collect();

    if !unknown.is_empty() {
        writeln!(
            lines,
            "warn: some health checks cannot be excluded: no matches for {}",
            unknown.join(",")
        )
        .expect("writing to a string does not fail");
    }

    if failed {
        return reply::text(500, format!("{lines}{word} check failed\n"));
    }

    if context.query.first("verbose").is_some() {
        reply::text(200, format!("{lines}{word} check passed\n"))
    } else {
        reply::text(200, "ok")
    }
}

/// The paths of all checks.
pub(super) fn paths() -> Vec<String> {
    WORDS
        .iter()
        .flat_map(|word| {
            let checks = CHECKS
                .iter()
                .filter(move |check| *word == "readyz" || !check.ready_only);

            std::iter::once(format!("/{word}"))
                .chain(checks.map(move |check| format!("/{word}/{}", check.name)))
        })
        .collect()
}
