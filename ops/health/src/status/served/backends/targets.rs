//! Finds the Services whose selector matches no pod, or whose target port the pods do not serve.
//!
//! A Service that nothing uses is often left over. So one is reported only if a change has broken it, or an Ingress or a route
//! publishes it. A workload that is down or scaled to zero is not the fault of its Service.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use controller_runtime::{ObjectKey, ObjectMetadata};
use jiff::Timestamp;
use json_tree::Value;
use netproxy::views::{items, text};
use raft_store::{Entry, Key, Revision, View};
use values::cidr::IpNet;

use super::super::changes::breaking_change;
use super::super::memory::VersionId;
use super::super::outcome::{FindingObject, GRACE, quoted};
use super::super::past::{self, BudgetedHistory};
use super::super::sources::{CheckError, CheckSources, has_lasted};
use super::ports::{self, PodPorts, PortState};
use crate::status::catalog::FindingName;
use crate::status::finding::{HealthFinding, PrecedingChange};

/// The Services of a namespace that are examined, the last changed first, and the pods that are compared with each.
const SERVICES_MAX: usize = 200;
const PODS_MAX: usize = 5000;
/// The workloads of one kind that are compared with a selector, and those of all kinds whose history is searched.
const WORKLOADS_MAX: usize = 500;
const SEARCHED_MAX: usize = 10;
const WORKLOADS: [&str; 3] = ["deployments.apps", "statefulsets.apps", "daemonsets.apps"];
/// The time that one status spends on connections to pods.
const PROBING_MAX: Duration = Duration::from_secs(3);
const PURPOSE: &str = "served ports";

/// A Service that may be broken.
struct Suspect {
    key: Key,
    metadata: ObjectMetadata,
    spec: Value,
    is_published: bool,
    /// A pod that it selects.
    pod: Option<Arc<Entry>>,
    /// The addresses that the pods of its node can have.
    ranges: Vec<IpNet>,
    /// The versions of the Service and of that pod.
    versions: Option<(VersionId, VersionId)>,
    now: Timestamp,
    deadline: Instant,
}

enum Verdict {
    Served,
    Undecided,
    Broken(String, Option<Box<PrecedingChange>>),
}

pub(super) async fn check(
    sources: &CheckSources,
    published: &BTreeSet<ObjectKey>,
) -> Result<Vec<HealthFinding>, CheckError> {
    // An application logs a connection, so a port that was served is not tried again.
    let served_before = sources.memory.take::<VersionId>(PURPOSE);
    let mut served = HashMap::new();
    let mut suspects = suspects(sources, published).await?;

    suspects.retain(|suspect| match suspect.versions {
        Some((service, pod)) if served_before.get(&service) == Some(&pod) => {
            served.insert(service, pod);
            false
        }
        _ => true,
    });

    let judged = past::read_each(
        sources,
        suspects,
        |suspect| &suspect.metadata.namespace,
        |history, suspect| suspect.judge(history).unwrap_or(Verdict::Undecided),
    );

    let mut findings = Vec::new();

    for (suspect, verdict) in judged.await? {
        match verdict {
            Verdict::Served => served.extend(suspect.versions),
            Verdict::Undecided => {}
            Verdict::Broken(state, change) => {
                let about = FindingObject::new("service", &suspect.metadata);
                let changed = change.as_ref().map(|change| change.time);

                if has_lasted(
                    changed.or(suspect.metadata.creation_timestamp),
                    GRACE,
                    sources.now(),
                ) {
                    findings.push(HealthFinding {
                        changes: change.into_iter().map(|change| *change).collect(),
                        ..about.finding(FindingName::ServiceDown, state, about.kubectl("edit"))
                    });
                }
            }
        }
    }

    sources.memory.put(PURPOSE.to_owned(), served);
    Ok(findings)
}

/// The Services that are published or have been changed. This decodes no pod.
async fn suspects(
    sources: &CheckSources,
    published: &BTreeSet<ObjectKey>,
) -> Result<Vec<Suspect>, CheckError> {
    let view = sources.view().await?;
    let mut by_namespace = BTreeMap::<&str, Vec<_>>::new();

    for (key, service) in sources.services().await? {
        let Some(entry) = view.find("services", &key.namespace, &key.name) else {
            continue;
        };

        let is_published = published.contains(key);
        let has_pods = service.spec["type"] != "ExternalName" && selector(&service.spec).next().is_some();

        if has_pods && !service.metadata.deleting() && (is_published || entry.revision > entry.created) {
            by_namespace
                .entry(&key.namespace)
                .or_default()
                .push((entry, service, is_published));
        }
    }

    let mut suspects = Vec::new();
    let deadline = Instant::now() + PROBING_MAX;
    let nodes: BTreeMap<_, _> = sources
        .nodes()
        .await?
        .iter()
        .map(|node| (&*node.metadata.name, node))
        .collect();

    for (namespace, mut services) in by_namespace {
        if view.count("pods", Some(namespace)) > PODS_MAX {
            continue;
        }

        services.sort_by_key(|(entry, ..)| Reverse(entry.revision));

        for (entry, service, is_published) in services.into_iter().take(SERVICES_MAX) {
            // In a rollout that changes the port, the newest pod has the one that the Service should name.
            let pod = selected(view, namespace, &service.spec)
                .max_by_key(|pod| (phase(pod) == "Running", pod.created));

            let node = pod.and_then(|pod| nodes.get(&**pod.object.attribute("spec.nodeName")?));

            suspects.push(Suspect {
                ranges: node.map(|node| ports::pod_ranges(node)).unwrap_or_default(),
                key: entry.object.key.clone(),
                metadata: service.metadata.clone(),
                spec: service.spec.clone(),
                is_published,
                versions: pod.map(|pod| (sources.memory.id(entry), sources.memory.id(pod))),
                pod: pod.cloned(),
                now: sources.circumstances.now,
                deadline,
            });

            tokio::task::coop::consume_budget().await;
        }
    }

    Ok(suspects)
}

fn selector(spec: &Value) -> impl Iterator<Item = (&str, &str)> {
    let labels = spec["selector"].as_object().into_iter().flatten();
    labels.map(|(name, value)| (name.as_str(), text(value)))
}

fn phase(pod: &Entry) -> &str {
    pod.object.attribute("status.phase").map_or("", |phase| &**phase)
}

/// The pods that the spec of a Service selects, and that have not ended.
fn selected<'a>(
    view: &'a View,
    namespace: &str,
    spec: &Value,
) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
    let wanted: Vec<_> = selector(spec)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();

    view.list("pods", Some(namespace), None)
        .take(PODS_MAX)
        .filter(move |pod| {
            let has =
                |(name, value): &(String, String)| pod.object.label(name).is_some_and(|own| **own == **value);
            !wanted.is_empty() && wanted.iter().all(has) && !["Succeeded", "Failed"].contains(&phase(pod))
        })
}

/// Whether the spec of a Service selects the pods of a workload.
fn selects(spec: &Value, workload: &Value) -> bool {
    let labels = &workload["spec"]["template"]["metadata"]["labels"];
    selector(spec).next().is_some() && selector(spec).all(|(name, value)| labels[name] == value)
}

impl Suspect {
    fn judge(&self, history: &mut BudgetedHistory) -> io::Result<Verdict> {
        match &self.pod {
            Some(pod) => {
                let pod = history.decode(pod)?;
                self.judge_ports(history, &pod)
            }
            None => self.judge_selector(history),
        }
    }

    fn judge_selector(&self, history: &mut BudgetedHistory) -> io::Result<Verdict> {
        let namespace = &*self.key.namespace;
        let view = history.now().clone();
        let mut workloads = Vec::new();

        for resource in WORKLOADS {
            for entry in view.list(resource, Some(namespace), None).take(WORKLOADS_MAX) {
                workloads.push(history.decode(entry)?);
            }
        }

        let mut works = |service: &Value| {
            let spec = &service["spec"];
            let is_wanted = |workload: &Value| selects(spec, workload) && workload["spec"]["replicas"] != 0;

            selected(&view, namespace, spec).next().is_some() || workloads.iter().any(is_wanted)
        };

        let labels: Vec<_> = selector(&self.spec)
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let state = format!(
            "is down: its selector {} matches no pod",
            quoted(&labels.join(","))
        );

        if let Some(change) = breaking_change(history, &self.key, &mut works) {
            return Ok(Verdict::Broken(state, Some(Box::new(change))));
        }

        if !self.is_published || workloads.iter().any(|workload| selects(&self.spec, workload)) {
            return Ok(Verdict::Undecided);
        }

        if let Some(change) =
            self.change_of_workload(history, &mut |workload| selects(&self.spec, workload))?
        {
            return Ok(Verdict::Broken(state, Some(Box::new(change))));
        }

        // An operator may be replacing its pod. In a namespace without pods, nothing has been deployed yet.
        let earlier = history.view_at("pods", namespace, history.revision_at(self.now - GRACE)?)?;
        let had_pod = selected(&earlier, namespace, &self.spec).next().is_some();

        if had_pod || earlier.count("pods", Some(namespace)) == 0 {
            return Ok(Verdict::Undecided);
        }

        Ok(Verdict::Broken(state, None))
    }

    fn judge_ports(&self, history: &mut BudgetedHistory, pod: &Value) -> io::Result<Verdict> {
        let own: Vec<_> = ports::targets(&self.spec).collect();

        if own.iter().all(|target| ports::declares(&pod["spec"], target)) {
            return Ok(Verdict::Served);
        }

        let mut had_other_ports = |service: &Value| !ports::targets(&service["spec"]).eq(own.iter().copied());
        let was_changed = breaking_change(history, &self.key, &mut had_other_ports).is_some();
        let has_ports = ports::declared(&pod["spec"]).next().is_some();
        let is_named = own.iter().all(|target| target.as_str().is_some());
        let is_doubtful = was_changed || (self.is_published && (has_ports || is_named));

        if !is_doubtful {
            return Ok(Verdict::Served);
        }

        let mut probed = PodPorts::new(pod, &self.ranges, self.deadline);
        let mut unserved = own.clone();
        unserved.retain(|target| probed.state(target) != PortState::Served);

        let Some(first) = unserved.first() else {
            return Ok(Verdict::Served);
        };

        let target = first.as_str().map_or_else(|| first.to_string(), quoted);
        let name = text(&pod["metadata"]["name"]);
        let state = format!("is down: pod {name} does not serve its targetPort {target}");
        let served = own.len() - unserved.len();

        // A port that was only added, or one that was removed, has not broken the Service.
        let mut works = |service: &Value| {
            let earlier: Vec<_> = ports::targets(&service["spec"]).collect();
            let served_then = earlier
                .iter()
                .filter(|target| probed.state(target) == PortState::Served);

            earlier.len() <= own.len() && served_then.count() > served
        };

        if let Some(change) = breaking_change(history, &self.key, &mut works) {
            return Ok(Verdict::Broken(state, Some(Box::new(change))));
        }

        // Charts have ports that only some settings use.
        if !self.is_published || served > 0 {
            return Ok(Verdict::Undecided);
        }

        let change = self.change_of_workload(history, &mut |workload| {
            selects(&self.spec, workload) && ports::declares(&workload["spec"]["template"]["spec"], first)
        })?;

        let is_closed = own.iter().all(|target| probed.state(target) == PortState::Closed);

        if change.is_some() || (is_closed && (is_named || probed.is_reachable())) {
            return Ok(Verdict::Broken(state, change.map(Box::new)));
        }

        Ok(Verdict::Undecided)
    }

    /// The latest change since which a workload of the namespace has not fitted the Service. It may be a deletion.
    fn change_of_workload(
        &self,
        history: &mut BudgetedHistory,
        fits: &mut dyn FnMut(&Value) -> bool,
    ) -> io::Result<Option<PrecedingChange>> {
        let namespace = &*self.key.namespace;
        let mut present = Vec::new();

        for resource in WORKLOADS {
            let entries = history
                .now()
                .list(resource, Some(namespace), None)
                .take(WORKLOADS_MAX);
            present.extend(entries.map(|entry| (entry.revision, entry.object.key.clone())));
        }

        present.sort_by_key(|(revision, _)| Reverse(*revision));

        for (_, key) in present.iter().take(SEARCHED_MAX) {
            if let Some(change) = breaking_change(history, key, fits) {
                return Ok(Some(change));
            }
        }

        let Some(revision) = self.last_served(history)? else {
            return Ok(None);
        };

        for resource in WORKLOADS {
            let view = history.view_at(resource, namespace, revision)?;

            for entry in view.list(resource, Some(namespace), None).take(WORKLOADS_MAX) {
                let key = &entry.object.key;

                if history.now().entry(key).is_none() && fits(&history.decode(entry)?) {
                    return Ok(breaking_change(history, key, fits));
                }
            }
        }

        Ok(None)
    }

    /// The revision at which the Service last got a ready pod.
    fn last_served(&self, history: &mut BudgetedHistory) -> io::Result<Option<Revision>> {
        let key = Key::new("endpoints", &*self.key.namespace, &*self.key.name);
        let ready = |version: &Value| -> usize {
            let subsets = items(&version["subsets"]).iter();
            subsets.map(|subset| items(&subset["addresses"]).len()).sum()
        };

        let mut newer = ready(&history.present(&key)?);
        let mut found = None;

        // The pods of a deleted workload only leave, so the last one that came precedes the deletion.
        history.versions(&key, &mut |record, older| {
            if ready(&older) < newer {
                found = Some(record.revision);
                return ControlFlow::Break(());
            }

            newer = ready(&older);
            ControlFlow::Continue(())
        })?;

        Ok(found)
    }
}
