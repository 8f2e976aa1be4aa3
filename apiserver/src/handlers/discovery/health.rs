//! `/healthz`, `/livez` and `/readyz` with their checks, which have upstream's names. The check [`DISK`] is our own; it
//! is listed only if it fails, and says why.
//!
//! Upstream: `k8s.io/apiserver/pkg/server/healthz`.

use crate::resources::encoding::reply::{self, Reply};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::Context;
use std::fmt::Write as _;

/// A health check. `ready_only` checks are part of `/readyz` only.
struct Check {
    name: &'static str,
    ready_only: bool,
}

const fn check(name: &'static str) -> Check {
    Check { name, ready_only: false }
}

const CHECKS: &[Check] = &[
    check("ping"),
    check("log"),
    check("etcd"),
    Check { name: "etcd-readiness", ready_only: true },
    Check { name: "informer-sync", ready_only: true },
    check("poststarthook/start-apiserver-admission-initializer"),
    check("poststarthook/priority-and-fairness-config-consumer"),
    check("poststarthook/priority-and-fairness-filter"),
    check("poststarthook/storage-object-count-tracker-hook"),
    check("poststarthook/start-system-namespaces-controller"),
    check("poststarthook/start-cluster-authentication-info-controller"),
    check("poststarthook/start-kube-apiserver-identity-lease-controller"),
    check("poststarthook/start-kube-apiserver-identity-lease-garbage-collector"),
    check("poststarthook/bootstrap-controller"),
    check("poststarthook/rbac/bootstrap-roles"),
    check("poststarthook/scheduling/bootstrap-system-priority-classes"),
    check("poststarthook/priority-and-fairness-config-producer"),
    Check { name: "shutdown", ready_only: true },
];

/// Fails while the disk is full. Part of `/readyz` only.
const DISK: &str = "disk-space";

impl Check {
    /// Whether the component that the check is named after works.
    fn passes(&self, context: &Context) -> bool {
        let server = &context.server;
        match self.name {
            "etcd" => server.store.term().is_some() || server.store.view().revision().0 > 0,
            "etcd-readiness" => server.in_contact(),
            "shutdown" => !server.stopping.is_cancelled(),
            "poststarthook/priority-and-fairness-config-consumer" => server.flow.is_synced(),
            // These hooks are complete once the objects that every cluster has are created.
            name if name.starts_with("poststarthook/") => server.is_bootstrapped(),
            _ => true,
        }
    }
}

/// Responds to a health path; `None` for other paths.
pub(super) const WORDS: [&str; 3] = ["healthz", "livez", "readyz"];

/// Serves `/WORD` with all checks or `/WORD/CHECK` with one.
pub(super) fn serve(context: &Context, path: &str) -> ApiResult<Reply> {
    let rest = path.trim_start_matches('/');
    let (word, check) = rest.split_once('/').map_or((rest, None), |(word, check)| (word, Some(check)));
    if let ("readyz", Some(DISK)) = (word, check) {
        return Ok(match context.server.store.full_disk() {
            None => reply::text(200, "ok"),
            Some(shortage) => reply::text(500, format!("internal server error: {DISK} failed: {shortage}\n")),
        });
    }
    let mut checks = CHECKS.iter().filter(|check| word == "readyz" || !check.ready_only);
    match check {
        None => Ok(all(context, word, &checks.collect::<Vec<_>>())),
        Some(name) => match checks.find(|check| check.name == name) {
            Some(check) if check.passes(context) => Ok(reply::text(200, "ok")),
            Some(check) => Ok(reply::text(
                500,
                format!("internal server error: {} failed: reason withheld\n", check.name),
            )),
            None => Err(ApiError::NoSuchPage),
        },
    }
}

fn all(context: &Context, word: &str, checks: &[&Check]) -> Reply {
    let excluded: Vec<&str> = context.query.all("exclude").collect();
    let mut lines = String::new();
    let mut failed = false;
    for check in checks {
        let name = check.name;
        let line = if excluded.contains(&name) {
            format!("[+]{name} excluded: ok")
        } else if check.passes(context) {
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
        writeln!(lines, "warn: some health checks cannot be excluded: no matches for {}", unknown.join(","))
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
            let checks = CHECKS.iter().filter(move |check| *word == "readyz" || !check.ready_only);
            std::iter::once(format!("/{word}"))
                .chain(checks.map(move |check| format!("/{word}/{}", check.name)))
        })
        .collect()
}
