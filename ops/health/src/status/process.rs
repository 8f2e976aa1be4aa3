//! Checks the process of this server: its readiness, its crashes and panics, and the clients that strain it.
//!
//! A process that is killed cannot record its end. The server therefore records each start and removes the record at an
//! orderly shutdown, so a start that finds a record has followed a crash.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use controller_runtime::undecoded::UndecodedObject;
use http_body_util::BodyExt as _;
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::{items, text};
use raft_store::View;
use values::command_line;

use super::advice::{ServerSelector, arguments, subject};
use super::catalog::FindingName;
use super::finding::HealthFinding;

/// The file in the data directory with the times of the starts since the last orderly shutdown.
const STARTS: &str = "starts";
const CRASHES_MIN: usize = 3;
const CRASH_AGE_MAX: SignedDuration = SignedDuration::from_mins(10);
/// A server that has run this long no longer counts as restarting.
pub(super) const STABLE: Duration = Duration::from_secs(45);
/// A single panic is retried at once, and may not happen again.
const PANICS_MIN: u64 = 2;
/// Numbers of events in the last 30 to 40 seconds.
const LISTS_MIN: u64 = 30;
const REJECTIONS_MIN: u64 = 3;
/// Number of objects that are named.
const OBJECTS_MAX: usize = 20;

/// Records a start, and returns the number of recent starts that followed a crash. It blocks.
pub(super) fn note_start(dir: &Path, now: Timestamp) -> usize {
    let before = std::fs::read_to_string(dir.join(STARTS)).unwrap_or_default();

    let mut starts: Vec<Timestamp> = before
        .lines()
        .filter_map(|line| line.parse().ok())
        .chain([now])
        .collect();

    starts.drain(..starts.len().saturating_sub(CRASHES_MIN + 1));
    let text: String = starts.iter().map(|start| format!("{start:.0}\n")).collect();

    // A full disk has a finding of its own.
    if let Err(failure) = command::private_file::write_private(&dir.join(STARTS), &text) {
        tracing::debug!(
            failure = failure.summary(),
            "cannot record the start of this server"
        );
    }

    starts
        .iter()
        .skip(1)
        .filter(|start| now.duration_since(**start).abs() < CRASH_AGE_MAX)
        .count()
}

/// Removes the record of starts at an orderly shutdown, so that the next start does not count as a crash.
pub(super) fn note_stop(dir: &Path) {
    // The file is missing if the disk was full.
    let _ = std::fs::remove_file(dir.join(STARTS));
}

pub(super) fn of_crashes(server: &ServerSelector, crashes: usize) -> Option<HealthFinding> {
    let what = format!("{server} has crashed or was killed {CRASHES_MIN} times in 10 minutes");
    (crashes >= CRASHES_MIN).then(|| server.finding(FindingName::ServerRestarting, what, server.log()))
}

/// The checks of `/readyz` that fail. A full disk has a finding of its own.
pub(super) async fn readiness(server: &ServerSelector, client: &kube::Client) -> Option<HealthFinding> {
    let asking = async {
        let response = client
            .send(http::Request::get("/readyz").body(kube::client::Body::empty())?)
            .await?;

        Ok::<_, tower::BoxError>((
            response.status(),
            response.into_body().collect().await?.to_bytes(),
        ))
    };

    let (status, body) = match asking.await {
        Ok((status, _)) if status.is_success() => return None,
        Ok(answer) => answer,
        Err(error) => return Some(server.unchecked("the readiness", error)),
    };

    let body = String::from_utf8_lossy(&body);

    let failed: Vec<&str> = body
        .lines()
        .filter_map(|line| line.strip_prefix("[-]")?.split(' ').next())
        .collect();

    let what = match failed[..] {
        ["disk-space"] => return None,
        [] => return Some(server.unchecked("the readiness", format_args!("/readyz answers {status}"))),
        _ => format!("{server} fails these checks of /readyz: {}", failed.join(", ")),
    };

    Some(server.finding(FindingName::ServerNotReady, what, server.log()))
}

/// The components that keep panicking, and the objects that components cannot work with.
pub(super) fn of_components(server: &ServerSelector, view: &View) -> Vec<HealthFinding> {
    let report = format!("this is a bug, please report it; {}", server.log());

    let panicking = controller_runtime::panics::series()
        .into_iter()
        .filter(|(_, count)| *count >= PANICS_MIN);

    let mut found: Vec<_> = panicking
        .map(|(component, count)| {
            let what = format!("the component {component} of {server} has panicked {count} times in a row");
            server.finding(FindingName::ComponentPanicking, what, &report)
        })
        .collect();

    found.extend(set_aside(&controller_runtime::panics::set_aside(), view));

    found.extend(
        controller_runtime::undecoded::all()
            .iter()
            .filter_map(|object| undecoded(object, view)),
    );

    found
}

/// Only the uids are known, so all objects are visited, but only after such a bug has occurred.
fn set_aside(uids: &BTreeMap<String, String>, view: &View) -> Vec<HealthFinding> {
    if uids.is_empty() {
        return Vec::new();
    }

    let present = view
        .entries()
        .filter(|entry| uids.contains_key(&*entry.object.uid))
        .take(OBJECTS_MAX);

    let finding = |raft_store::Key {
                       resource,
                       namespace,
                       name,
                   }: &raft_store::Key| {
        let object = subject(resource, namespace, name);
        let what = format!("{object} has caused panics, and a component leaves it out");

        let command = command_line!("kubectl delete {}", arguments(resource, namespace, name));
        let fix = format!("report this bug; create the object again after: {command}");

        HealthFinding::new(FindingName::ObjectSetAside, object, what, fix)
    };

    present.map(|entry| finding(&entry.object.key)).collect()
}

fn undecoded(object: &UndecodedObject, view: &View) -> Option<HealthFinding> {
    let UndecodedObject {
        resource,
        namespace,
        name,
        resource_version,
        error,
    } = object;

    let resource = match &*resource.group {
        "" => resource.plural.to_string(),
        group => format!("{}.{group}", resource.plural),
    };

    view.find(&resource, namespace, name)
        .filter(|entry| entry.revision.to_string() == *resource_version)?;

    let object = subject(&resource, namespace, name);
    let what = format!("a component cannot decode {object}, and uses its last readable version: {error}");

    let command = command_line!("kubectl edit {}", arguments(&resource, namespace, name));
    let fix = format!("correct that field: {command}");

    Some(HealthFinding::new(
        FindingName::ObjectNotDecoded,
        object,
        what,
        fix,
    ))
}

/// The findings in the report of `/kontiki/v1/clients?recent=true`.
pub(super) fn of_strain(server: &ServerSelector, recent: &Value) -> Vec<HealthFinding> {
    let counted = |field: &'static str, least: u64| {
        let all = items(&recent[field])
            .iter()
            .filter_map(|row| Some((&row["key"], row["count"].as_u64()?)));

        all.filter(move |(_, count)| *count >= least)
    };

    let polling = counted("lists", LISTS_MIN).map(|(key, count)| {
        let [user, program, resource] = [0, 1, 2].map(|index| text(&key[index]));

        let what = format!(
            "{program} of the user {user} has listed {resource} {count} times at {server} in half a minute"
        );

        HealthFinding::new(
            FindingName::ClientPolling,
            format!("user/{user}"),
            what,
            "let it watch instead; see its cost: kontiki top clients",
        )
    });

    let throttled = counted("throttled", REJECTIONS_MIN).map(|(key, count)| {
        let level = text(&key[0]);
        let what = format!("{server} has refused {count} requests with 429 in half a minute: the priority level {level} is full");

        let command = command_line!("kubectl edit prioritylevelconfiguration {}", level);
        let fix = format!("slow its clients down, or raise its shares: {command}");

        HealthFinding::new(FindingName::RequestsThrottled, format!("prioritylevelconfiguration/{level}"), what, fix)
    });

    let kinds = [
        ("slowWebhooks", FindingName::WebhookSlow, "took a second or more"),
        ("failedWebhooks", FindingName::WebhookFailing, "failed"),
    ];

    let webhooks = kinds.into_iter().flat_map(|(field, name, how)| {
        counted(field, 1).map(move |(key, count)| {
            let webhook = text(&key[0]);
            let what = format!("{count} calls of the admission webhook {webhook} {how} at {server} in half a minute");
            let fix = "repair its server, or narrow its rules: kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations";
            HealthFinding::new(name, format!("webhook/{webhook}"), what, fix)
        })
    });

    polling.chain(throttled).chain(webhooks).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_starts_after_a_crash_count() {
        let dir = tempfile::tempdir().expect("a temporary directory");

        let start = |minute| {
            note_start(
                dir.path(),
                Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute),
            )
        };

        assert_eq!([0, 60, 61, 62, 63, 80].map(start), [0, 1, 2, 3, 3, 1]);
        note_stop(dir.path());
        assert_eq!(start(81), 0);
    }
}
