//! Finds the settings of the cluster DNS that the nodes do not use. Each node reports its nameservers itself.

use controller_runtime::ObjectKey;
use netproxy::dns::{CustomCorefile, DnsRoutes};
use netproxy::views::UntypedObject;

use super::outcome::{CheckOutput, FindingObject, named, quoted};
use super::sources::{CONFIG_MAPS, CheckError, CheckSources};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;
use kontiki_cluster::config::cluster::{self, ClusterSettings};
use kontiki_cluster::joining::CONFIG_MAP;

const FIX: &str = "see docs/operate/services.md";

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut findings = Vec::new();

    if let Some(settings) = read(sources, "kube-dns").await?
        && let Err(why) = DnsRoutes::parse(&settings.data)
    {
        let state = format!("has no effect: {}", quoted(&why));

        findings.push(FindingObject::new("configmap", &settings.metadata).finding(
            FindingName::DnsSettingsIgnored,
            state,
            FIX,
        ));
    }

    if let Some(custom) = read(sources, CustomCorefile::NAME).await? {
        let published = read(sources, CONFIG_MAP).await?.unwrap_or_default();

        let settings = published
            .data
            .get(cluster::FILE)
            .and_then(|text| serde_json::from_str(text).ok());

        let settings: ClusterSettings = settings.unwrap_or_default();
        let unused = CustomCorefile::parse(&custom.data, &settings.cluster_domain).unused;

        findings.extend(named(unused.iter().map(|part| quoted(part))).map(|parts| {
            let subject = FindingObject::new("configmap", &custom.metadata).subject();

            HealthFinding::new(
                FindingName::DnsSettingsIgnored,
                subject,
                format!("coredns-custom: {parts}"),
                FIX,
            )
        }));
    }

    Ok(CheckOutput::of(findings))
}

async fn read(sources: &CheckSources, name: &str) -> Result<Option<UntypedObject>, CheckError> {
    sources
        .get(&CONFIG_MAPS, &ObjectKey::new("kube-system", name))
        .await
}
