//! Refuses settings of the cluster that the servers would ignore, or that would hide objects.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::settings::{AUTOMATIC, LiveSettings, NAME, OF_ACCESS, TokenSettings, receivers};
use crate::resources::status::{ApiError, ApiResult};
use access::tokens::ECDSA_SETTING;
use api_objects::settings::{RemovedSetting, unstored_earlier_defaults};
use api_objects::{images, volume_backups};
use kinds::gates::GateAge;
use kinds::{field, tree};
use mvcc::Feature;
use schema::Tree;

const UNCOMMITTED: &str = "servers of the previous version would not apply this setting; first run `kontiki upgrade commit`, \
    which keeps them out of the cluster";

pub(super) fn validate(review: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !review.is_core("configmaps")
        || review.operation == AdmissionOperation::Delete
        || review.context.namespace() != "kube-system"
        || tree::str_at(object, "metadata.name") != NAME
    {
        return Ok(());
    }

    let mut settings = LiveSettings::clone(&review.context.server.settings.load());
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

    if let Some(why) = in_use(review, settings.gates).filter(|_| errors.is_empty()) {
        errors.push(field::forbidden(
            &field::FieldPath::new("data").key("feature-gates"),
            why,
        ));
    }

    if errors.is_empty() {
        errors = conflicts(review, object, old, &settings)?;
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid("", "ConfigMap", NAME, &errors))
    }
}

/// The errors of valid settings that do not fit the cluster.
fn conflicts(
    review: &PluginRequest<'_>,
    object: &Tree,
    old: Option<&Tree>,
    wanted: &LiveSettings,
) -> ApiResult<Vec<field::FieldError>> {
    let server = &review.context.server;
    let present = server.settings.load_full();
    let mut errors = Vec::new();

    let mut refuse = |name: &str, why: String| {
        errors.push(field::forbidden(&field::FieldPath::new("data").key(name), why))
    };

    let has_peers = server.config.host.as_ref().is_some_and(|host| host.has_peers());
    let lacks = |feature| has_peers && !server.store.has(feature);

    // The previous version refuses all changes of the settings while a name is there that it does not know, whatever its value.
    let is_new = |name: &&str| {
        let value = object["data"].get(*name);
        value.is_some() && value != old.and_then(|old| old["data"].get(*name))
    };

    // Also for a single server: after a rollback, it would refuse the tokens of all pods.
    if !server.store.has(Feature::LaterSettings) && is_new(&ECDSA_SETTING) && wanted.tokens.allows_ecdsa {
        refuse(ECDSA_SETTING, UNCOMMITTED.to_owned());
    }

    if lacks(Feature::UniformDefaults) {
        for name in need_uniform_defaults(object, old) {
            refuse(name, UNCOMMITTED.to_owned());
        }
    }

    for (name, _) in tree::entries_at(object, "data") {
        if let Some(removed) = RemovedSetting::named(name)
            && is_new(&name)
        {
            review.context.warnings.add(removed.explanation());
        }
    }

    if lacks(Feature::Datasets) {
        let names = [volume_backups::SETTING.0, receivers::NOTIFY, receivers::HEARTBEAT];

        names
            .into_iter()
            .filter(is_new)
            .for_each(|name| refuse(name, UNCOMMITTED.to_owned()));
    }

    if lacks(Feature::Images) {
        let given = [images::SHARING.0, images::SIZE.0]
            .into_iter()
            .filter(|name| object["data"].get(*name).is_some());

        given.for_each(|name| refuse(name, UNCOMMITTED.to_owned()));
    }

    if lacks(Feature::Preview) && object["data"].get("preview").is_some() {
        refuse("preview", UNCOMMITTED.to_owned());
    }

    let lacks_gates = match wanted.gates.newest_listed() {
        GateAge::BeforePreview => false,
        GateAge::WithPreview => lacks(Feature::Preview),
        GateAge::AfterPreview => lacks(Feature::LaterSettings),
    };

    if lacks_gates {
        refuse("feature-gates", UNCOMMITTED.to_owned());
    }

    if lacks(Feature::AccessSettings) {
        let given = OF_ACCESS
            .into_iter()
            .filter(|name| object["data"].get(*name).is_some());

        given.for_each(|name| refuse(name, UNCOMMITTED.to_owned()));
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
        && let Some(why) = balancer_in(review, wanted.node_ports)?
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

        review.context.warnings.add(text);
    }

    Ok(errors)
}

/// The settings that a change leaves to a default which the previous version lacks.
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
fn balancer_in(review: &PluginRequest<'_>, (first, last): (u16, u16)) -> ApiResult<Option<String>> {
    let Some(kind) = review.context.catalog.find("", "v1", "services") else {
        return Ok(None);
    };

    for entry in review.view.list("services", None, None) {
        let service = review.context.server.codec.tree(kind, entry, entry.revision)?;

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
fn in_use(review: &PluginRequest<'_>, gates: kinds::FeatureGates) -> Option<String> {
    let all = review
        .context
        .catalog
        .kinds()
        .iter()
        .filter(|kind| kind.custom.is_none());

    let mut lost = all.filter(|kind| kind.is_storage_version() && !gates.serves(&kind.resource));

    // A controller creates the bundle with the cluster's CA again as soon as it is deleted.
    let is_published = |name: &str| name.starts_with("kubernetes.io:kube-apiserver-serving:");

    let kind = lost.find(|kind| {
        review
            .view
            .list(&kind.stored_as, None, None)
            .any(|entry| !is_published(&entry.object.key.name))
    })?;

    Some(format!(
        "delete all {} before their gate is disabled",
        kind.stored_as
    ))
}
