//! Refuses settings of the cluster that the servers would ignore, or that would hide objects.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::settings::{AUTOMATIC, LiveSettings, NAME, TokenSettings};
use crate::resources::status::{ApiError, ApiResult};
use api_objects::settings::{RemovedSetting, unstored_earlier_defaults};
use kinds::{field, tree};
use mvcc::Feature;
use schema::Tree;

const UNCOMMITTED: &str = "servers of the previous version would not apply this setting; first run `kontiki upgrade commit`, \
    which keeps them out of the cluster";

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !request.is_core("configmaps")
        || request.operation == AdmissionOperation::Delete
        || request.context.namespace() != "kube-system"
        || tree::str_at(object, "metadata.name") != NAME
    {
        return Ok(());
    }

    let mut settings = LiveSettings::clone(&request.context.server.settings.load());
    settings.gates = kinds::FeatureGates::default();
    settings.tokens = TokenSettings::default();

    let refused = |(name, value)| {
        let why = settings.set(name, value).err()?;

        Some(field::invalid(
            &field::FieldPath::new("data").key(name),
            value,
            why,
        ))
    };

    let mut errors: Vec<_> = tree::entries_at(object, "data")
        .into_iter()
        .filter_map(refused)
        .collect();

    if errors.is_empty()
        && let Some(why) = in_use(request, settings.gates)
    {
        errors.push(field::forbidden(
            &field::FieldPath::new("data").key("feature-gates"),
            why,
        ));
    }

    if errors.is_empty() {
        errors = conflicts(request, object, old, &settings)?;
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid("", "ConfigMap", NAME, &errors))
    }
}

/// The errors of valid settings that do not fit the cluster.
fn conflicts(
    request: &PluginRequest<'_>,
    object: &Tree,
    old: Option<&Tree>,
    wanted: &LiveSettings,
) -> ApiResult<Vec<field::FieldError>> {
    let server = &request.context.server;
    let present = server.settings.load_full();
    let mut errors = Vec::new();

    let mut refuse = |name: &str, why: String| {
        errors.push(field::forbidden(&field::FieldPath::new("data").key(name), why))
    };

    let has_peers = server.config.host.as_ref().is_some_and(|host| host.has_peers());

    // Upgrade from 0.5.0: its servers have other defaults.
    if has_peers && !server.store.has(Feature::UniformDefaults) {
        for name in need_uniform_defaults(object, old) {
            refuse(name, UNCOMMITTED.to_owned());
        }
    }

    for (name, value) in tree::entries_at(object, "data") {
        if let Some(removed) = RemovedSetting::named(name)
            && old.is_none_or(|old| old["data"][name] != value)
        {
            request.context.warnings.add(removed.explanation());
        }
    }

    let added = wanted
        .tokens
        .issuers
        .iter()
        .filter(|issuer| !present.tokens.issuers.contains(issuer));

    for issuer in added.filter(|issuer| server.identities.is_external(issuer)) {
        refuse(
            "service-account-issuer",
            format!("{issuer} is an external issuer in --authentication-config"),
        );
    }

    if wanted.node_ports != present.node_ports
        && let Some(why) = balancer_in(request, wanted.node_ports)?
    {
        refuse("service-node-port-range", why);
    }

    let before = &present.tokens;
    let after = &wanted.tokens;

    if !after.issuers.iter().any(|issuer| issuer == before.issuer())
        || !after
            .audiences()
            .iter()
            .any(|audience| before.audiences().contains(audience))
    {
        let text = format!(
            "the tokens of running pods become invalid; keep {} as an issuer, and an earlier audience",
            before.issuer()
        );

        request.context.warnings.add(text);
    }

    Ok(errors)
}

/// Upgrade from 0.5.0: the settings that a change leaves to a default which that release lacks.
fn need_uniform_defaults(object: &Tree, old: Option<&Tree>) -> Vec<&'static str> {
    let was_stored = |name: &&str| old.is_some_and(|old| old["data"].get(*name).is_some());

    let mut names: Vec<_> = unstored_earlier_defaults(&object["data"])
        .into_iter()
        .map(|(name, _)| name)
        .filter(was_stored)
        .collect();

    if tree::str_at(&object["data"], "memory-limit").trim() == AUTOMATIC {
        names.push("memory-limit");
    }

    names
}

/// Names a load balancer that has a port of this range on the addresses of nodes, and would lose them.
fn balancer_in(request: &PluginRequest<'_>, (first, last): (u16, u16)) -> ApiResult<Option<String>> {
    let Some(kind) = request.context.catalog.find("", "v1", "services") else {
        return Ok(None);
    };

    for entry in request.view.list("services", None, None) {
        let service = request.context.server.codec.tree(kind, entry, entry.revision)?;

        let is_on_nodes = tree::list_at(&service, "status.loadBalancer.ingress")
            .iter()
            .any(|one| one["ipMode"] == "Proxy");

        let mut ports = tree::list_at(&service, "spec.ports")
            .iter()
            .filter_map(|port| port["port"].as_i64());

        if is_on_nodes
            && let Some(port) = ports.find(|port| (i64::from(first)..=i64::from(last)).contains(port))
        {
            let key = &entry.object.key;

            return Ok(Some(format!(
                "the load balancer {}/{} has port {port} of the nodes",
                key.namespace, key.name
            )));
        }
    }

    Ok(None)
}

/// Why gates cannot be disabled: the objects behind them could no longer be read or deleted.
fn in_use(request: &PluginRequest<'_>, gates: kinds::FeatureGates) -> Option<String> {
    let all = request
        .context
        .catalog
        .kinds()
        .iter()
        .filter(|kind| kind.custom.is_none());

    let mut lost = all.filter(|kind| kind.is_storage_version() && !gates.serves(&kind.resource));

    // A controller creates the bundle with the cluster's CA again as soon as it is deleted.
    let is_published = |name: &str| name.starts_with("kubernetes.io:kube-apiserver-serving:");

    let kind = lost.find(|kind| {
        request
            .view
            .list(&kind.stored_as, None, None)
            .any(|entry| !is_published(&entry.object.key.name))
    })?;

    Some(format!(
        "delete all {} before their gate is disabled",
        kind.stored_as
    ))
}
