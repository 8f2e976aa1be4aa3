//! Derives the settings of the new cluster from what the source shows.
//!
//! No single object has the settings of every distribution, so each setting has a list of places, and the first value that
//! is found counts. The address ranges are then compared with the addresses of Services and nodes, because a default or a
//! flag may be wrong and the ranges cannot be changed after the import.

use std::collections::BTreeSet;

use std::collections::BTreeMap;

use api_objects::settings::{EARLIER_DEFAULTS, RemovedSetting};
use command::failure::{Failure, FailureCode};
use json_tree::{Value, json};
use kontiki_cluster::config::cluster::{ClusterFlags, ClusterSettings, RequestedSettings};
use kontiki_cluster::config::k3s::K3sOptions;
use netproxy::model::IpRange;

use super::entries::{GATES, UNKNOWN_ISSUER};
use super::findings::ImportFindings;
use super::survey::{API_SERVER, CONTROLLERS, SourceSurvey};

/// The settings that never change. They must fit the addresses that Services and nodes have.
pub(super) fn fixed(survey: &SourceSurvey, flags: &ClusterFlags) -> Result<ClusterSettings, Failure> {
    let of_object = survey
        .service_ranges
        .get("kubernetes")
        .map(|ranges| ranges.join(","))
        .unwrap_or_default();

    let allocated: Vec<&str> = survey
        .allocated_addresses
        .iter()
        .map(String::as_str)
        .filter(|range| !range.is_empty())
        .collect();

    let allocated = allocated.join(",");
    let is_rancher = survey.is_of_rancher();

    let (pods, services) = if is_rancher {
        ("10.42.0.0/16", "10.43.0.0/16")
    } else {
        ("", "")
    };

    let own = |name: &str| survey.own_cluster[name].as_str().unwrap_or_default();
    let supervisor = |name: &str| survey.option(name);
    let of_flag = survey.flag(API_SERVER, "service-cluster-ip-range");
    let dns = supervisor("cluster-dns");

    let candidates: [(&str, &[&str]); 4] = [
        (
            "service-cidr",
            &[
                &of_object,
                &of_flag,
                &supervisor("service-cidr"),
                &allocated,
                services,
            ],
        ),
        (
            "cluster-cidr",
            &[
                &survey.flag(CONTROLLERS, "cluster-cidr"),
                &supervisor("cluster-cidr"),
                &survey.proxy_range,
                own("cluster-cidr"),
                pods,
            ],
        ),
        (
            "cluster-dns",
            &[
                &survey.dns_address,
                dns.split(',').next().unwrap_or_default(),
                own("cluster-dns"),
            ],
        ),
        (
            "cluster-domain",
            &[
                &supervisor("cluster-domain"),
                &survey.domain,
                own("cluster-domain"),
            ],
        ),
    ];

    let mut found = json!({"pod-encryption": survey.encrypts_pods()});

    for (name, values) in candidates {
        found[name] = values
            .iter()
            .find(|value| !value.is_empty())
            .map_or(Value::Null, |value| (*value).into());
    }

    let file = json_tree::from_value(found).map_err(|error| {
        Failure::new(
            FailureCode::Conflict,
            "Kontiki cannot use the address ranges of the source",
        )
        .why(error)
        .fix("create a new cluster, and apply the manifests there")
    })?;

    let settings = ClusterSettings::new(&RequestedSettings {
        flags: flags.clone(),
        file,
    })
    .map_err(|failure| failure.fix("pass the value of the source with the flag of this name"))?;

    check_ranges(survey, &settings).map(|()| settings)
}

fn check_ranges(survey: &SourceSurvey, settings: &ClusterSettings) -> Result<(), Failure> {
    let ClusterSettings {
        service_cidr,
        cluster_cidr,
        ..
    } = settings;

    let refusal = |flag: &str, range: String, why: String| {
        Err(Failure::new(
            FailureCode::Conflict,
            format!("{flag} {range} is not the range of the source"),
        )
        .why(why)
        .fix(format!("pass that of the source with --{flag}")))
    };

    let services = |why| refusal("service-cidr", service_cidr.to_string(), why);

    if let Some(ranges) = survey
        .service_ranges
        .get("kubernetes")
        .filter(|ranges| **ranges != service_cidr.texts())
    {
        return services(format!("the ServiceCIDR kubernetes has {}", ranges.join(",")));
    }

    if !survey.api_address.is_empty() && survey.api_address != service_cidr.address(1).to_string() {
        return services(format!(
            "the Service kubernetes has the address {}",
            survey.api_address
        ));
    }

    let further = survey
        .service_ranges
        .values()
        .flatten()
        .filter_map(|text| IpRange::parse(text));

    let ranges: Vec<IpRange> = service_cidr.all().chain(further).collect();

    if let Some(address) = survey
        .service_addresses
        .iter()
        .find(|one| !ranges.iter().any(|range| range.contains(**one)))
    {
        return services(format!("a Service has the address {address}"));
    }

    let is_outside = |node: &IpRange| {
        !cluster_cidr
            .all()
            .any(|all| all.contains(node.first()) && all.contains(node.last()))
    };

    match survey
        .node_ranges
        .iter()
        .filter_map(|text| IpRange::parse(text))
        .find(is_outside)
    {
        Some(range) => refusal(
            "cluster-cidr",
            cluster_cidr.to_string(),
            format!("a node has the range {range}"),
        ),
        None => Ok(()),
    }
}

/// The settings that can change later, without those that have their defaults. `given` precedes what the source shows.
pub(super) fn running(
    survey: &SourceSurvey,
    cluster: &ClusterSettings,
    given: BTreeMap<String, String>,
    findings: &mut ImportFindings,
) -> Result<BTreeMap<String, String>, Failure> {
    let usual = match survey.distribution {
        Some("k0s") => "https://kubernetes.default.svc".to_owned(),
        _ => format!("https://kubernetes.default.svc.{}", cluster.cluster_domain),
    };

    let own = |name: &str| survey.own_settings.get(name).cloned().unwrap_or_default();
    let flag = |name: &str| survey.flag(API_SERVER, name);

    let first = |values: &[String]| {
        values
            .iter()
            .find(|value| !value.is_empty())
            .cloned()
            .unwrap_or_default()
    };

    let issuer = first(&[
        flag("service-account-issuer"),
        survey.issuer.clone(),
        own("service-account-issuer"),
    ]);

    if issuer.is_empty() && survey.distribution.is_none() && !given.contains_key("service-account-issuer") {
        findings.add(UNKNOWN_ISSUER, &[&usual], None);
    }

    let audiences = survey
        .distribution
        .filter(|name| *name != "k0s")
        .map(|name| format!("{usual},{name}"));

    let ports = [
        flag("service-node-port-range"),
        survey.option("service-node-port-range"),
    ];

    let found = [
        (
            "api-audiences",
            first(&[flag("api-audiences"), audiences.unwrap_or_default()]),
        ),
        (
            "extend-token-expiration",
            flag("service-account-extend-token-expiration"),
        ),
        ("feature-gates", gates(survey, findings)),
        ("service-account-issuer", first(&[issuer, usual])),
        ("service-account-jwks-uri", flag("service-account-jwks-uri")),
        (
            "service-node-port-range",
            first(&[first(&ports), survey.allocated_ports.clone()]),
        ),
        ("tolerate-not-ready", flag("default-not-ready-toleration-seconds")),
        (
            "tolerate-unreachable",
            flag("default-unreachable-toleration-seconds"),
        ),
    ];

    // The pods of the source have upstream's tokens, and may depend on their lifetime and algorithm.
    let mut settings =
        BTreeMap::from(EARLIER_DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
    settings.extend(survey.own_settings.clone());
    settings.retain(|name, _| RemovedSetting::named(name).is_none());

    settings.extend(
        found
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.to_owned(), value)),
    );

    for (name, value) in given {
        match RemovedSetting::named(&name) {
            None => drop(settings.insert(name, value)),
            Some(removed) if removed.value == value => {}
            Some(removed) => {
                return Err(Failure::new(
                    FailureCode::Usage,
                    format!("cannot use the setting {name}={value}"),
                )
                .why(removed.explanation())
                .fix("omit it"));
            }
        }
    }

    for (name, value) in &settings {
        apiserver::check_setting(name, value).map_err(|why| {
            Failure::new(
                FailureCode::Usage,
                format!("cannot use the setting {name}={value}"),
            )
            .why(why)
            .fix(format!("pass another value: --set {name}=VALUE"))
        })?;
    }

    let defaults = apiserver::SETTINGS
        .into_iter()
        .chain([("service-account-issuer", access::tokens::DEFAULT_ISSUER)]);

    let defaults: Vec<(&str, &str)> = defaults.collect();
    settings.retain(|name, value| !defaults.contains(&(name.as_str(), value.as_str())));
    Ok(settings)
}

/// The gates of the source that Kontiki has to enable. Those that it cannot have as in the source are reported.
fn gates(survey: &SourceSurvey, findings: &mut ImportFindings) -> String {
    let of_host = |options: &K3sOptions| {
        let keys = options.keys().filter(|key| key.ends_with(":feature-gates"));
        keys.filter_map(|key| options.value(key)).collect::<Vec<_>>()
    };

    let lists: Vec<String> = survey.servers().flat_map(of_host).collect();
    let own = survey.own_settings.get("feature-gates");

    let entries = lists
        .iter()
        .chain(own)
        .flat_map(|list| list.split(','))
        .map(str::trim);

    let mut enabled = survey.used_gates.clone();

    for entry in entries.filter(|entry| !entry.is_empty()).collect::<BTreeSet<_>>() {
        let (name, value) = k8s::gates::entries(entry).next().unwrap_or_default();

        match (
            kinds::gates::GATES.iter().find(|gate| gate.name == name),
            k8s::gates::switch(value),
        ) {
            (Some(gate), Some(is_on)) => enabled.extend(is_on.then_some(gate.name)),
            _ if k8s::gates::are_defaults(entry) => {}
            _ => findings.add(GATES, &[], Some(entry)),
        }
    }

    for gate in kinds::gates::GATES {
        enabled.extend(gate.needs.filter(|_| enabled.contains(gate.name)));
    }

    enabled
        .iter()
        .map(|name| format!("{name}=true"))
        .collect::<Vec<_>>()
        .join(",")
}
