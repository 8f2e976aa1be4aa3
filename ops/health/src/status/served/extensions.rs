//! Finds what keeps the API from serving requests: aggregated APIs and webhooks without their servers. It also finds the namespaces
//! whose deletion does not end, which these often cause.

use controller_runtime::{ObjectKey, ObjectMetadata, ResourceType};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::{NAMESPACES, SERVICES, SLICES, UntypedObject, items, text};
use serde::Deserialize;
use values::command_line;

use super::outcome::{CheckOutput, FindingObject, GRACE, quoted, word};
use super::services::is_deserted;
use super::sources::{CheckError, CheckSources, condition, has_lasted, said, time};
use crate::status::catalog::FindingName;

const API_SERVICES: ResourceType =
    ResourceType::cluster("apiregistration.k8s.io", "v1", "apiservices", "APIService");

const ADMISSION: &str = "admissionregistration.k8s.io";

const CONFIGURATIONS: [ResourceType; 2] = [
    ResourceType::cluster(
        ADMISSION,
        "v1",
        "validatingwebhookconfigurations",
        "ValidatingWebhookConfiguration",
    ),
    ResourceType::cluster(
        ADMISSION,
        "v1",
        "mutatingwebhookconfigurations",
        "MutatingWebhookConfiguration",
    ),
];

/// Pods have 30 seconds to stop by default.
const DELETION_GRACE: SignedDuration = SignedDuration::from_secs(45);

#[derive(Default, Deserialize)]
#[serde(default)]
struct WebhookConfiguration {
    metadata: ObjectMetadata,
    webhooks: Value,
}

pub(super) async fn check_api_services(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let judge = |UntypedObject {
                     metadata,
                     spec,
                     status,
                     ..
                 }| {
        let about = FindingObject::new("apiservice", &metadata);
        let available = condition(&status, "Available");

        let since = metadata
            .creation_timestamp
            .max(time(&available["lastTransitionTime"]));

        let is_due = spec["service"].is_object()
            && available["status"] != "True"
            && has_lasted(since, GRACE, sources.now());

        is_due.then(|| {
            let why = quoted(said(available).unwrap_or("its server has not been checked"));

            let fix = format!(
                "start its server, or if that was uninstalled: {}",
                about.kubectl("delete")
            );

            about.finding(
                FindingName::ApiServiceUnavailable,
                format!("is not available: {why}"),
                fix,
            )
        })
    };

    Ok(CheckOutput::of(sources.list(&API_SERVICES, "", "", judge).await?))
}

pub(super) async fn check_webhooks(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut findings = Vec::new();

    for resource in CONFIGURATIONS {
        let kind = resource.kind.to_lowercase();

        for WebhookConfiguration { metadata, webhooks } in sources
            .list(&resource, "", "", Some::<WebhookConfiguration>)
            .await?
        {
            let about = FindingObject::new(&kind, &metadata);

            for webhook in items(&webhooks)
                .iter()
                .filter(|webhook| !items(&webhook["rules"]).is_empty())
            {
                let service = &webhook["clientConfig"]["service"];

                let Some(why) = missing_backend(sources, service, metadata.creation_timestamp).await? else {
                    continue;
                };

                let (name, effect) = match webhook["failurePolicy"] == "Ignore" {
                    true => (FindingName::WebhookSkipped, "pass unchecked"),
                    false => (FindingName::WebhookWithoutBackend, "fail"),
                };

                let state = format!(
                    "cannot call its webhook {}, so the requests for it {effect}: {why}",
                    text(&webhook["name"])
                );

                let fix = format!(
                    "start its pods, or if they were uninstalled: {}",
                    about.kubectl("delete")
                );

                findings.push(about.finding(name, state, fix));
            }
        }
    }

    Ok(CheckOutput::of(findings))
}

/// Why the Service in the configuration of a webhook leads to no server. `created` is the time of that configuration.
pub(super) async fn missing_backend(
    sources: &CheckSources,
    reference: &Value,
    created: Option<Timestamp>,
) -> Result<Option<String>, CheckError> {
    if !reference.is_object() || !has_lasted(created, GRACE, sources.now()) {
        return Ok(None);
    }

    let key = ObjectKey::new(text(&reference["namespace"]), text(&reference["name"]));
    let port = reference["port"].as_u64().unwrap_or(443);
    let backends = sources.backends().await?.get(&key).copied();

    let service = sources.services().await?.get(&key);

    if sources.is_partial(&SERVICES, &key.namespace) || sources.is_partial(&SLICES, &key.namespace) {
        return Ok(None);
    }

    let why = match service {
        None => "does not exist".to_owned(),
        Some(service) if service.spec["type"] == "ExternalName" => return Ok(None),
        Some(service)
            if !items(&service.spec["ports"])
                .iter()
                .any(|own| own["port"] == port) =>
        {
            format!("has no port {port}")
        }
        Some(service) if is_deserted(service, backends.unwrap_or_default(), sources.now()) => {
            "has no ready endpoint".to_owned()
        }
        Some(_) => return Ok(None),
    };

    Ok(Some(quoted(&format!("the Service {key} {why}"))))
}

pub(super) async fn check_namespaces(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let judge = |UntypedObject { metadata, status, .. }| {
        has_lasted(Some(metadata.deletion_timestamp?), DELETION_GRACE, sources.now()).then(|| {
            let obstacles = items(&status["conditions"])
                .iter()
                .filter(|condition| condition["status"] == "True");

            let why = match obstacles.filter_map(said).collect::<Vec<_>>().join("; ") {
                why if !why.is_empty() => why,
                _ if !metadata.finalizers.is_empty() => {
                    format!("it has the finalizers {}", metadata.finalizers.join(", "))
                }
                _ => "its pods have not ended".to_owned(),
            };

            let command = command_line!("kubectl describe namespace {}", word(&metadata.name));
            let fix = format!("start the controllers of the finalizers, or remove these: {command}");

            FindingObject::new("namespace", &metadata).finding(
                FindingName::NamespaceStuck,
                format!("is still terminating: {}", quoted(&why)),
                fix,
            )
        })
    };

    Ok(CheckOutput::of(
        sources
            .list(&NAMESPACES, "", "status.phase=Terminating", judge)
            .await?,
    ))
}
