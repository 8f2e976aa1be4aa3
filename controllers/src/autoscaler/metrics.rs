//! Reads one metric of an autoscaler and computes the replicas that it proposes, with upstream's texts for failures.
//!
//! Upstream: `pkg/controller/podautoscaler`, `pkg/controller/podautoscaler/metrics`.

use std::collections::BTreeMap;

use api_objects::tree::{at, list_at, str_at, strings_at};
use controller_runtime::resource::push_segment;
use controller_runtime::{Client, ResourceType, failure};
use json_tree::{Value, json};
use kinds::selector::ParsedLabelSelector;
use values::quantity::{Quantity, QuantityFormat};

use super::proposal::{
    ReplicaProposal, ScalingTolerance, measured, propose, propose_average, propose_share, propose_total,
    thousandths,
};
use super::view::{
    CrossVersionObjectReference, CustomMetricSource, MetricIdentifier, MetricSpec, MetricValue, Pod,
    PodMetrics, ResourceMetricSource,
};
use crate::{AutoscalerSettings, ownership, resources};

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";

/// What all metrics of an autoscaler are compared with.
pub(super) struct MetricQuery<'a> {
    pub(super) client: &'a Client,
    pub(super) settings: &'a AutoscalerSettings,
    pub(super) namespace: &'a str,
    /// Selects the pods of the target.
    pub(super) selector: &'a str,
    pub(super) pods: &'a [Pod],
    /// The number of replicas that the target should have.
    pub(super) wanted: i32,
    /// The number of replicas that it has.
    pub(super) current: i32,
    pub(super) tolerance: ScalingTolerance,
}

/// The proposal of a metric.
#[derive(Debug, PartialEq)]
pub(super) struct MetricProposal {
    pub(super) replicas: i32,
    /// The name of the metric in conditions and events.
    pub(super) metric: String,
    /// Its part of the status.
    pub(super) status: Value,
}

/// Why a metric proposes nothing.
#[derive(Debug, PartialEq)]
pub(super) struct MetricError {
    pub(super) reason: &'static str,
    pub(super) why: String,
    /// The same with the operation that failed.
    pub(super) whole: String,
}

type MetricResult = Result<MetricProposal, MetricError>;

/// The resource of a kind. An error if the server has none.
pub(super) async fn resource_of(
    client: &Client,
    target: &CrossVersionObjectReference,
) -> Result<ResourceType, String> {
    Ok(ownership::resource_of(client, &target.api_version, &target.kind)
        .await?
        .0)
}

impl MetricQuery<'_> {
    pub(super) async fn ask(&self, metric: &MetricSpec) -> MetricResult {
        match metric {
            MetricSpec {
                resource: Some(source),
                ..
            } => self.resource(source, "resource").await,
            MetricSpec {
                container_resource: Some(source),
                ..
            } => self.resource(source, "containerResource").await,
            MetricSpec {
                pods: Some(source), ..
            } => self.pods(source).await,
            MetricSpec {
                object: Some(source), ..
            } => self.object(source).await,
            MetricSpec {
                external: Some(source),
                ..
            } => self.external(source).await,
            MetricSpec { r#type, .. } => {
                let why = format!("unknown metric source type {type:?}");

                Err(MetricError {
                    reason: "InvalidMetricSourceType",
                    whole: why.clone(),
                    why,
                })
            }
        }
    }

    async fn resource(&self, source: &ResourceMetricSource, field: &str) -> MetricResult {
        let ResourceMetricSource {
            name,
            container,
            target,
        } = source;

        let is_average = target.average_value.is_some();

        let proposal = self.usage(source).await.map_err(|why| {
            let kind = if is_average { "usage" } else { "utilization" };
            let why = format!("failed to get {name} {kind}: {why}");

            let (reason, what) = if container.is_empty() {
                ("FailedGetResourceMetric", format!("{name} resource"))
            } else {
                (
                    "FailedGetContainerResourceMetric",
                    format!("{container} container"),
                )
            };

            MetricError {
                reason,
                whole: format!("failed to get {what} metric value: {why}"),
                why,
            }
        })?;

        let format = if name == "memory" {
            QuantityFormat::BinarySi
        } else {
            QuantityFormat::DecimalSi
        };

        let mut now = json!({ "averageValue": Quantity::new_milli(proposal.average, format).to_string() });

        if let Some(utilization) = proposal.utilization {
            now["averageUtilization"] = json!(utilization);
        }

        let (kind, text) = match (container.is_empty(), is_average) {
            (true, false) => (
                "Resource",
                format!("{name} resource utilization (percentage of request)"),
            ),
            (false, false) => {
                let text = format!("{name} container resource utilization (percentage of request)");
                ("ContainerResource", text)
            }
            (true, true) => ("Resource", format!("{name} resource")),
            (false, true) => ("ContainerResource", format!("{name} resource")),
        };

        let mut status = json!({ "type": kind, field: { "name": name, "current": now } });

        if !container.is_empty() {
            status[field]["container"] = json!(container);
        }

        Ok(MetricProposal {
            replicas: proposal.replicas,
            metric: text,
            status,
        })
    }

    async fn usage(&self, source: &ResourceMetricSource) -> Result<ReplicaProposal, String> {
        let selector = [("labelSelector", self.selector)];

        let usage = self
            .client
            .list::<PodMetrics>(&resources::POD_METRICS, self.namespace, &selector)
            .await;

        let missing = |why: &str| format!("unable to get metrics for resource {}: {why}", source.name);

        let usage = usage.map_err(|error| {
            let why = if failure::is_not_found(&error) {
                "the server could not find the requested resource (get pods.metrics.k8s.io)".to_owned()
            } else {
                failure::message(&error)
            };

            missing(&format!(
                "unable to fetch metrics from resource metrics API: {why}"
            ))
        })?;

        if usage.items.is_empty() {
            return Err(missing("no metrics returned from resource metrics API"));
        }

        propose(
            self.settings,
            source,
            self.wanted,
            (self.pods, &usage.items),
            self.tolerance,
            controller_runtime::clock::now(),
        )
    }

    async fn pods(&self, source: &CustomMetricSource) -> MetricResult {
        let name = &source.metric.name;

        let proposed = async {
            let values = self.custom("pods/%2A", &source.metric, self.selector).await;
            let values = values.map_err(|why| format!("unable to get metric {name}: {why}"))?;

            let values = values
                .iter()
                .filter_map(|one| Some((one.described_object.name.as_str(), measured(&one.value)?)));

            let target = source.target.average_value.as_deref().map_or(0, thousandths);

            propose_average(
                target,
                self.wanted,
                (self.pods, &values.collect()),
                self.tolerance,
            )
        };

        let proposal = proposed.await.map_err(|why| MetricError {
            reason: "FailedGetPodsMetric",
            whole: format!("failed to get pods metric value: {why}"),
            why,
        })?;

        let status = status("pods", &source.metric, "averageValue", proposal.average);

        Ok(MetricProposal {
            replicas: proposal.replicas,
            metric: format!("pods metric {name}"),
            status,
        })
    }

    async fn object(&self, source: &CustomMetricSource) -> MetricResult {
        let name = &source.metric.name;
        let target = &source.target;

        let failed = |why: String, more: &str| MetricError {
            reason: "FailedGetObjectMetric",
            whole: format!("failed to get object metric value: {more}{why}"),
            why,
        };

        let is_average = target.r#type == "AverageValue" && target.average_value.is_some();
        let total = target.value.as_ref().filter(|_| !is_average);

        let (field, (replicas, value), metric) = if let Some(wanted) = total {
            let value = self.object_value(source).await.map_err(|why| failed(why, ""))?;
            let replicas = propose_total(value, thousandths(wanted), self.wanted, self.pods, self.tolerance);
            let replicas = replicas.map_err(|why| failed(why, ""))?;

            (
                "value",
                (replicas, value),
                format!("{} metric {name}", source.described_object.kind),
            )
        } else if let Some(wanted) = &target.average_value {
            let value = self.object_value(source).await;
            let value = value.map_err(|why| failed(why, &format!("failed to get {name} object metric: ")))?;
            let share = propose_share(value, thousandths(wanted), self.current, self.tolerance);
            ("averageValue", share, external_name(&source.metric))
        } else {
            return Err(failed(without_target("object"), ""));
        };

        let mut status = status("object", &source.metric, field, value);

        let CrossVersionObjectReference {
            api_version,
            kind,
            name,
        } = &source.described_object;

        status["object"]["describedObject"] =
            json!({ "kind": kind, "name": name, "apiVersion": api_version });

        Ok(MetricProposal {
            replicas,
            metric,
            status,
        })
    }

    async fn external(&self, source: &CustomMetricSource) -> MetricResult {
        let name = &source.metric.name;
        let target = &source.target;

        let failed = |why: String, more: &str| MetricError {
            reason: "FailedGetExternalMetric",
            whole: format!("failed to get {name} external metric value: {more}{why}"),
            why,
        };

        let (field, (replicas, value)) = if let Some(wanted) = &target.average_value {
            let value = self.external_value(&source.metric).await;

            let value =
                value.map_err(|why| failed(why, &format!("failed to get {name} external metric: ")))?;

            (
                "averageValue",
                propose_share(value, thousandths(wanted), self.current, self.tolerance),
            )
        } else if let Some(wanted) = &target.value {
            let failed = |why| failed(why, &format!("failed to get external metric {name}: "));
            let value = self.external_value(&source.metric).await.map_err(failed)?;
            let replicas = propose_total(value, thousandths(wanted), self.wanted, self.pods, self.tolerance);
            ("value", (replicas.map_err(failed)?, value))
        } else {
            return Err(failed(without_target("external"), ""));
        };

        let status = status("external", &source.metric, field, value);

        Ok(MetricProposal {
            replicas,
            metric: external_name(&source.metric),
            status,
        })
    }

    async fn object_value(&self, source: &CustomMetricSource) -> Result<i64, String> {
        let object = &source.described_object;

        let value = async {
            let place = if object.kind == "Namespace" && object.api_version == "v1" {
                // Only the autoscaler's own namespace.
                "metrics".to_owned()
            } else {
                let resource = resource_of(self.client, object).await;

                let resource =
                    resource.map_err(|why| format!("unable to map kind {} to resource: {why}", object.kind));

                let resource = resource.map_err(from_custom)?;
                let dot = if resource.group.is_empty() { "" } else { "." };

                format!(
                    "{}{dot}{}/{}",
                    resource.plural,
                    resource.group,
                    segment(&object.name)
                )
            };

            match self.custom(&place, &source.metric, "").await?.as_slice() {
                [one] => value_of(one).map_err(from_custom),
                all => {
                    let count = all.len();

                    let why = format!(
                        "the custom metrics API server returned {count} results when we asked for exactly one"
                    );

                    Err(from_custom(why))
                }
            }
        };

        let metric = &source.metric.name;
        let kind = &object.kind;
        let name = &object.name;

        let failed = |why| {
            format!(
                "unable to get metric {metric}: {why} on {kind} {}/{name}",
                self.namespace
            )
        };

        value.await.map_err(failed)
    }

    /// Reads the values of a metric. `place` is the escaped path between the namespace and the metric.
    async fn custom(
        &self,
        place: &str,
        metric: &MetricIdentifier,
        pods: &str,
    ) -> Result<Vec<MetricValue>, String> {
        let version = custom_version(self.client).await.map_err(from_custom)?;
        let plural = format!("{place}/{}", segment(&metric.name));
        let labels = label_selector(metric).map_err(from_custom)?;
        let query = [("labelSelector", pods), ("metricLabelSelector", labels.as_str())];
        let what = format!("{}.{CUSTOM}", place.split('/').next().unwrap_or_default());

        let values = self
            .values((CUSTOM, version, plural), &query, &what)
            .await
            .map_err(from_custom)?;

        if values.is_empty() && !pods.is_empty() {
            return Err("no metrics returned from custom metrics API".to_owned());
        }

        Ok(values)
    }

    /// The sum of the values of an external metric, in thousandths.
    async fn external_value(&self, metric: &MetricIdentifier) -> Result<i64, String> {
        let name = &metric.name;

        let values = async {
            let labels = label_selector(metric)?;
            let path = (EXTERNAL, "v1beta1".to_owned(), segment(name));
            let query = [("labelSelector", labels.as_str())];
            let values = self.values(path, &query, &format!("{name}.{EXTERNAL}")).await;

            let values =
                values.map_err(|why| format!("unable to fetch metrics from external metrics API: {why}"))?;

            if values.is_empty() {
                return Err("no metrics returned from external metrics API".to_owned());
            }

            values.iter().try_fold(0_i64, |sum, one| {
                value_of(one).map(|value| sum.saturating_add(value))
            })
        };

        let namespace = self.namespace;
        let selector = go_selector(metric.selector.as_ref());
        let failed = |why| format!("unable to get external metric {namespace}/{name}/{selector}: {why}");
        values.await.map_err(failed)
    }

    async fn values(
        &self,
        (group, version, plural): (&'static str, String, String),
        query: &[(&str, &str)],
        what: &str,
    ) -> Result<Vec<MetricValue>, String> {
        let resource = ResourceType {
            group: group.into(),
            version: version.into(),
            plural: plural.into(),
            kind: "MetricValue".into(),
            namespaced: true,
        };

        let query: Vec<_> = query
            .iter()
            .copied()
            .filter(|(_, value)| !value.is_empty())
            .collect();

        match self.client.list(&resource, self.namespace, &query).await {
            Ok(list) => Ok(list.items),
            Err(error) if failure::is_unserved(&error) => Err(format!(
                "the server could not find the requested resource (get {what})"
            )),
            Err(error) => Err(failure::message(&error)),
        }
    }
}

fn value_of(metric: &MetricValue) -> Result<i64, String> {
    measured(&metric.value).ok_or_else(|| format!("the value {:?} is not a quantity", metric.value))
}

fn from_custom(why: String) -> String {
    format!("unable to fetch metrics from custom metrics API: {why}")
}

fn without_target(kind: &str) -> String {
    format!("invalid {kind} metric source: neither a value target nor an average value target was set")
}

/// The version of the custom metrics API that the server prefers, of those that this client knows.
async fn custom_version(client: &Client) -> Result<String, String> {
    let groups: Value = client
        .get_path("/apis")
        .await
        .map_err(|error| failure::message(&error))?;

    let group = list_at(&groups, "groups")
        .iter()
        .find(|group| str_at(group, "name") == CUSTOM);

    let group = group.ok_or_else(|| format!("no custom metrics API ({CUSTOM}) registered"))?;
    let preferred = at(group, "preferredVersion").into_iter();

    let versions = preferred
        .chain(list_at(group, "versions"))
        .map(|version| str_at(version, "version"));

    let version = versions
        .into_iter()
        .find(|version| ["v1beta1", "v1beta2"].contains(version));

    version
        .map(str::to_owned)
        .ok_or_else(|| "no known available metric versions found".to_owned())
}

fn segment(text: &str) -> String {
    let mut escaped = String::new();
    push_segment(&mut escaped, text);
    escaped
}

fn label_selector(metric: &MetricIdentifier) -> Result<String, String> {
    let selector = ParsedLabelSelector::from_tree(metric.selector.as_ref());

    selector
        .map(|selector| selector.to_string())
        .map_err(|error| error.to_string())
}

fn external_name(metric: &MetricIdentifier) -> String {
    format!(
        "external metric {}({})",
        metric.name,
        go_selector(metric.selector.as_ref())
    )
}

/// The part of the status for a metric that is not a resource. The value is in thousandths.
fn status(field: &str, metric: &MetricIdentifier, kind: &str, value: i64) -> Value {
    let mut identifier = json!({ "name": metric.name });

    if let Some(selector) = &metric.selector {
        identifier["selector"] = selector.clone();
    }

    let value = Quantity::new_milli(value, QuantityFormat::DecimalSi).to_string();
    let name = format!("{}{}", field[..1].to_uppercase(), &field[1..]);
    json!({ "type": name, field: { "metric": identifier, "current": { kind: value } } })
}

/// A selector as Go prints it.
fn go_selector(selector: Option<&Value>) -> String {
    let Some(selector) = selector else {
        return "nil".to_owned();
    };

    let labels: BTreeMap<&str, &str> = api_objects::tree::entries_at(selector, "matchLabels")
        .into_iter()
        .collect();

    let labels: String = labels
        .iter()
        .map(|(key, value)| format!("{key}: {value},"))
        .collect();

    let expression = |one: &Value| {
        let values = strings_at(one, "values").join(" ");
        let key = str_at(one, "key");
        let operator = str_at(one, "operator");
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    };

    let expressions: String = list_at(selector, "matchExpressions")
        .iter()
        .map(expression)
        .collect();

    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
