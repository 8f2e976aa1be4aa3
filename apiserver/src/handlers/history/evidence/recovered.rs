//! The part of the status on what has failed in the last day and works again.

use super::permissions::EvidenceAccess;
use crate::handlers::history::{reader, unreadable};
use crate::resources::evidence::record::{EvidenceClass, EvidenceName};
use crate::resources::evidence::story::{is_true, time_at};
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use api_objects::tree::{int_at, list_at, str_at};
use jiff::Timestamp;
use json_tree::json;
use mvcc::{Key, Revision};
use raft_store::history::EvidencePlace;
use schema::Tree;
use std::collections::HashMap;
use std::time::Duration;

const DAY_US: i64 = 86_400_000_000;
const LISTED_MAX: usize = 20;
/// The status must also answer while the disk hangs.
const READING_MAX: Duration = Duration::from_secs(3);

/// The resources whose status shows whether they work.
const JUDGED: [&str; 9] = [
    "cronjobs.batch",
    "daemonsets.apps",
    "deployments.apps",
    "jobs.batch",
    "nodes",
    "pods",
    "replicasets.apps",
    "replicationcontrollers",
    "statefulsets.apps",
];

/// The failures of one workload or node.
struct FailureTally {
    key: Key,
    newest: EvidencePlace,
    count: usize,
}

/// Adds the list `recovered` to the status of the cluster or of a namespace, as far as the user may read it.
pub(crate) async fn add_recovered(context: &RequestContext, namespace: Option<&str>, status: &mut Tree) {
    let namespace = namespace.map(str::to_owned);

    let subjects: Vec<String> = list_at(status, "findings")
        .iter()
        .map(|finding| str_at(finding, "subject").to_owned())
        .collect();

    let reading = context.scan(move |context| recovered(context, namespace.as_deref(), &subjects));

    match tokio::time::timeout(READING_MAX, reading).await {
        Ok(Ok(listed)) if listed.is_empty() => {}
        Ok(Ok(listed)) => status["recovered"] = Tree::Array(listed),
        Ok(Err(error)) => status["recoveredError"] = json!(error.to_string()),
        Err(_) => status["recoveredError"] = json!("the history was not read in time"),
    }
}

/// `subjects` are those of the present findings.
fn recovered(context: &RequestContext, namespace: Option<&str>, subjects: &[String]) -> ApiResult<Vec<Tree>> {
    let mut reader = reader(context);
    let mut access = EvidenceAccess::new(context, None);
    let since_us = context.now.as_microsecond() - DAY_US;

    let after = match namespace {
        Some(_) => reader.kept_revision_at("pods", since_us),
        None => reader.revision_at("pods", since_us),
    };

    let after = after.map_err(unreadable)?.unwrap_or(Revision::ZERO);
    let is_failure =
        |name: &str| EvidenceName::parse(name).is_some_and(|name| name.class == EvidenceClass::Failure);
    let mut tallies = Vec::<FailureTally>::new();
    let mut positions = HashMap::<Key, usize>::new();

    for place in reader
        .find_evidence(namespace, after, &is_failure)
        .map_err(unreadable)?
    {
        let Some(key) = judged_object(&place.key) else {
            continue;
        };

        if !access.allows(&mut reader, &place.key, place.revision)? {
            continue;
        }

        if let Some(position) = positions.get(&key) {
            tallies[*position].count += 1;
        } else {
            positions.insert(key.clone(), tallies.len());

            tallies.push(FailureTally {
                key,
                newest: place,
                count: 1,
            });
        }
    }

    let mut listed = Vec::new();

    for FailureTally { key, newest, count } in tallies {
        let entry = reader.now().entry(&key);
        let object = entry.and_then(|entry| context.server.codec.stored_tree(&entry.object).ok());

        let Some(object) = object else {
            continue;
        };

        let permission = ["get", &*key.resource, "", &*key.namespace, ""];

        if has_finding(subjects, &key, &newest.key)
            || !access.had(&mut reader, permission, newest.revision)?
        {
            continue;
        }

        if let Some(failure) = access.read(&mut reader, &newest)?
            && works(&key.resource, &object, failure.time)
        {
            listed.push(json!({
                "resource": *key.resource, "namespace": *key.namespace, "name": *key.name,
                "failures": count, "time": failure.time, "what": failure.what,
            }));
        }

        if listed.len() == LISTED_MAX {
            break;
        }
    }

    Ok(listed)
}

/// The outermost object in the name of a record whose status can be judged.
fn judged_object(record: &Key) -> Option<Key> {
    let mut objects = EvidenceName::parse(&record.name)?.objects();
    let (resource, name) = objects.rfind(|(resource, _)| JUDGED.contains(resource))?;
    Some(Key::new(resource, record.namespace.clone(), name))
}

/// A pod in a crash loop is ready for moments, but it has a finding, or its workload has one.
fn has_finding(subjects: &[String], workload: &Key, record: &Key) -> bool {
    let Some(name) = EvidenceName::parse(&record.name) else {
        return false;
    };

    name.objects().any(|(resource, name)| {
        let plural = resource.split('.').next().unwrap_or_default();
        let kind = plural.strip_suffix('s').unwrap_or(plural);
        subjects.contains(&format!("{kind}/{}/{name}", workload.namespace))
    })
}

fn works(resource: &str, object: &Tree, failed_at: Timestamp) -> bool {
    let number = |path: &str| int_at(object, path).unwrap_or(0);

    match resource {
        "nodes" => is_true(object, "Ready"),
        "pods" => is_true(object, "Ready") || object["status"]["phase"] == "Succeeded",
        "jobs.batch" => is_true(object, "Complete"),
        "cronjobs.batch" => {
            let success = time_at(object, "status.lastSuccessfulTime");
            success.is_some_and(|success| success.as_second() >= failed_at.as_second())
        }
        "daemonsets.apps" => {
            let ready = number("status.numberReady");
            ready > 0 && ready >= number("status.desiredNumberScheduled")
        }
        _ => {
            // During a rollout, the old pods are ready and the new ones may fail.
            let ready = number("status.readyReplicas");
            ready > 0 && ready >= number("spec.replicas").max(number("status.replicas"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_works_again_has_recovered() {
        let failed_at = "2027-01-01T02:00:00Z".parse().unwrap();
        let ran = |time: &str| json!({"lastSuccessfulTime": time});

        for (resource, status, expected) in [
            (
                "deployments.apps",
                json!({"replicas": 2, "readyReplicas": 2}),
                true,
            ),
            (
                "deployments.apps",
                json!({"replicas": 3, "readyReplicas": 2}),
                false,
            ),
            (
                "statefulsets.apps",
                json!({"replicas": 1, "readyReplicas": 1}),
                false,
            ),
            ("cronjobs.batch", ran("2027-01-01T03:00:00Z"), true),
            ("cronjobs.batch", ran("2027-01-01T01:00:00Z"), false),
            ("jobs.batch", json!({"active": 1}), false),
        ] {
            let object = json!({"spec": {"replicas": 2}, "status": status});
            assert_eq!(
                works(resource, &object, failed_at),
                expected,
                "{resource} {status}"
            );
        }
    }
}
