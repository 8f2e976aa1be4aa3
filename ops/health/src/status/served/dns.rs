//! Finds the settings of the cluster DNS that the nodes do not use. Each node reports its nameservers itself.

use netproxy::dns::{Custom, Routes};
use netproxy::views::Object;
use runtime::Key;

use super::outcome::{About, Outcome, named, quoted};
use super::sources::{CONFIG_MAPS, Gap, Sources};
use crate::status::catalog::Name;
use crate::status::finding::Finding;
use kontiki_cluster::config::cluster::{self, ClusterSettings};
use kontiki_cluster::joining::CONFIG_MAP;

const FIX: &str = "see docs/operate/dns.md";

pub(super) async fn check(sources: &Sources) -> Result<Outcome, Gap> {
    let mut findings = Vec::new();
    if let Some(settings) = read(sources, "kube-dns").await?
        && let Err(why) = Routes::parse(&settings.data)
    {
        let state = format!("has no effect: {}", quoted(&why));
        findings.push(About::new("configmap", &settings.metadata).finding(
            Name::DnsSettingsIgnored,
            state,
            FIX,
        ));
    }
    if let Some(custom) = read(sources, Custom::NAME).await? {
        let published = read(sources, CONFIG_MAP).await?.unwrap_or_default();
        let settings = published.data.get(cluster::FILE).and_then(|text| serde_json::from_str(text).ok());
        let settings: ClusterSettings = settings.unwrap_or_default();
        let unused = Custom::parse(&custom.data, &settings.cluster_domain).unused;
        findings.extend(named(unused.iter().map(|part| quoted(part))).map(|parts| {
            let subject = About::new("configmap", &custom.metadata).subject();
            Finding::new(Name::DnsSettingsIgnored, subject, format!("coredns-custom: {parts}"), FIX)
        }));
    }
    Ok(Outcome::of(findings))
}

async fn read(sources: &Sources, name: &str) -> Result<Option<Object>, Gap> {
    sources.get(&CONFIG_MAPS, &Key::new("kube-system", name)).await
}
