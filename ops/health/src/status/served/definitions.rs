//! Finds the custom kinds that are not served, or whose objects cannot be listed. One such kind stops the deletion of namespaces.

use std::time::Duration;

use controller_runtime::{ObjectMetadata, ResourceType};
use futures::{StreamExt as _, TryStreamExt as _};
use json_tree::Value;
use netproxy::views::text;
use serde::Deserialize;

use super::extensions::missing_backend;
use super::outcome::{CheckOutput, FindingObject, GRACE, SHORT_GRACE, quoted};
use super::sources::{CheckError, CheckSources, condition, has_lasted, said};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const DEFINITIONS: ResourceType = ResourceType::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);

/// Kinds that are listed at the same time.
const LISTS_MAX: usize = 4;
/// For one object. The API server would wait for a webhook for longer than a status does.
const CONVERSION_MAX: Duration = Duration::from_secs(4);

/// A definition without its schemas.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CustomResourceDefinition {
    metadata: ObjectMetadata,
    spec: CustomResourceDefinitionSpec,
    status: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CustomResourceDefinitionSpec {
    group: String,
    names: Value,
    versions: Vec<CustomResourceDefinitionVersion>,
    conversion: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CustomResourceDefinitionVersion {
    name: String,
    served: bool,
    storage: bool,
}

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let definitions = sources
        .list(&DEFINITIONS, "", "", Some::<CustomResourceDefinition>)
        .await?;

    let checks: Vec<_> = definitions
        .iter()
        .map(|definition| of_definition(sources, definition))
        .collect();

    let found: Vec<Option<HealthFinding>> = futures::stream::iter(checks)
        .buffered(LISTS_MAX)
        .try_collect()
        .await?;

    Ok(CheckOutput::of(found.into_iter().flatten()))
}

async fn of_definition(
    sources: &CheckSources,
    definition: &CustomResourceDefinition,
) -> Result<Option<HealthFinding>, CheckError> {
    let CustomResourceDefinition {
        metadata,
        spec,
        status,
    } = definition;

    let about = FindingObject::new("customresourcedefinition", metadata);
    let is_older = |grace| has_lasted(metadata.creation_timestamp, grace, sources.now());

    if condition(status, "Established")["status"] != "True" {
        let accepted =
            Some(condition(status, "NamesAccepted")).filter(|accepted| accepted["status"] == "False");

        let state = format!(
            "is not established: {}",
            quoted(accepted.and_then(said).unwrap_or("no reason is reported"))
        );

        return Ok(is_older(SHORT_GRACE)
            .then(|| about.finding(FindingName::DefinitionNotEstablished, state, about.describe())));
    }

    let has_webhook = spec.conversion["strategy"] == "Webhook";

    if has_webhook && !is_older(GRACE) {
        return Ok(None);
    }

    let service = &spec.conversion["webhook"]["clientConfig"]["service"];

    if has_webhook && let Some(why) = missing_backend(sources, service, metadata.creation_timestamp).await? {
        let state = format!("cannot call its conversion webhook: {why}");

        let fix = format!(
            "start the pods of the webhook, or correct spec.conversion: {}",
            about.kubectl("edit")
        );

        return Ok(Some(about.finding(
            FindingName::WebhookWithoutBackend,
            state,
            fix,
        )));
    }

    let why = match try_lists(sources, spec, has_webhook).await {
        Ok(()) | Err(CheckError::Refused { code: 404, .. }) => return Ok(None),
        Err(CheckError::Refused {
            code: 400..=422 | 500,
            message,
            ..
        }) => message,
        Err(CheckError::TimedOut) => {
            format!("its conversion webhook has not responded within {CONVERSION_MAX:?}")
        }
        Err(gap) => return Err(gap),
    };

    let fix = format!(
        "repair its conversion webhook, or add the version of the stored objects again: {}",
        about.kubectl("edit")
    );

    Ok(Some(about.finding(
        FindingName::DefinitionNotListable,
        format!("has objects that cannot be listed: {}", quoted(&why)),
        fix,
    )))
}

/// Lists all objects in the stored version, which needs few conversions, and one object in another version.
async fn try_lists(
    sources: &CheckSources,
    spec: &CustomResourceDefinitionSpec,
    has_webhook: bool,
) -> Result<(), CheckError> {
    let resource = |version: &CustomResourceDefinitionVersion| ResourceType {
        group: spec.group.clone().into(),
        version: version.name.clone().into(),
        plural: text(&spec.names["plural"]).to_owned().into(),
        kind: text(&spec.names["kind"]).to_owned().into(),
        namespaced: false,
    };

    let served = |is_stored: bool| {
        spec.versions
            .iter()
            .find(|version| version.served && version.storage == is_stored)
    };

    if let Some(other) = served(false).filter(|_| has_webhook) {
        tokio::time::timeout(CONVERSION_MAX, sources.try_first(&resource(other)))
            .await
            .map_err(|_| CheckError::TimedOut)??;
    }

    match served(true).or(served(false).filter(|_| !has_webhook)) {
        Some(version) => sources.try_list(&resource(version)).await,
        None => Ok(()),
    }
}
