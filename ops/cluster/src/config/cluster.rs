//! The settings that all servers of a cluster share: the ranges of its addresses and its DNS domain.
//!
//! Certificates, Services and running pods contain them, so they are chosen at the first start of the first server and
//! never change. The file `cluster.json` in the data directory keeps them, and joining servers receive it with the keys.

use std::net::IpAddr;
use std::path::Path;

use apiserver::label_names::subdomain_problems;
use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use netproxy::model::{IpFamily, IpRange};
use serde::{Deserialize, Serialize};

use super::ranges::CidrRanges;

/// The file in a server's data directory. Clusters without it have the default settings.
pub const FILE: &str = "cluster.json";
/// Which address of the Services belongs to the cluster's DNS, unless another one is chosen.
const DNS_INDEX: u32 = 10;
/// The default ranges of each address family.
const PODS: [&str; 2] = ["10.244.0.0/16", "fd00:10:244::/56"];
/// The default Service CIDRs for IPv4 and IPv6.
pub const SERVICES: [&str; 2] = ["10.96.0.0/16", "fd00:10:96::/112"];

/// The settings of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ClusterSettings {
    /// The ranges from which pods get their addresses.
    pub cluster_cidr: CidrRanges,
    /// The ranges from which Services get their cluster IPs.
    pub service_cidr: CidrRanges,
    /// The address of the cluster's DNS.
    pub cluster_dns: IpAddr,
    /// The domain of the names of Services and pods.
    pub cluster_domain: String,
    /// Whether packets between the pods of different nodes are encrypted. Clusters without the setting do not encrypt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pod_encryption: bool,
}

/// The settings that a user asks for. They take effect when the first server of a cluster starts for the first time.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[command(next_help_heading = "Cluster settings, fixed at the first start of the first server")]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct ClusterFlags {
    /// Pod CIDR: IPv4, IPv6, or both with a comma; 10.244.0.0/16 if not given.
    #[arg(long, env = "KONTIKI_CLUSTER_CIDR", value_name = "CIDR")]
    cluster_cidr: Option<CidrRanges>,
    /// Service CIDR, in the same address families; 10.96.0.0/16 if not given.
    #[arg(long, env = "KONTIKI_SERVICE_CIDR", value_name = "CIDR")]
    service_cidr: Option<CidrRanges>,
    /// Address of the cluster's DNS, in the Service CIDR; its tenth address if not given.
    #[arg(long, env = "KONTIKI_CLUSTER_DNS", value_name = "ADDRESS")]
    cluster_dns: Option<IpAddr>,
    /// Domain of the names of Services and pods; cluster.local if not given.
    #[arg(long, env = "KONTIKI_CLUSTER_DOMAIN", value_name = "DOMAIN", value_parser = domain)]
    cluster_domain: Option<String>,
    /// Encrypt packets between the pods of different nodes with WireGuard.
    #[arg(long, env = "KONTIKI_POD_ENCRYPTION", value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    pod_encryption: Option<bool>,
}

/// The requested settings of a cluster. Their source decides how a difference from the existing settings is treated.
#[derive(Clone, Debug, Default)]
pub struct RequestedSettings {
    /// From the command line or the environment. A server refuses to start if its cluster has other settings.
    pub flags: ClusterFlags,
    /// From the `cluster` block of a configuration file. Differences are logged.
    pub file: ClusterFlags,
}

impl ClusterFlags {
    /// The default ranges of these address families.
    pub fn of_families(families: &[IpFamily]) -> Self {
        Self {
            cluster_cidr: Some(CidrRanges::selected(PODS, families)),
            ..Self::default()
        }
    }

    /// These settings, and where they are silent those `below`.
    pub(crate) fn over(self, below: Self) -> Self {
        Self {
            cluster_cidr: self.cluster_cidr.or(below.cluster_cidr),
            service_cidr: self.service_cidr.or(below.service_cidr),
            cluster_dns: self.cluster_dns.or(below.cluster_dns),
            cluster_domain: self.cluster_domain.or(below.cluster_domain),
            pod_encryption: self.pod_encryption.or(below.pod_encryption),
        }
    }
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self::new(&RequestedSettings::default()).expect("valid defaults")
    }
}

impl ClusterSettings {
    /// The settings of the cluster to which this data directory belongs. A new cluster gets the wanted ones.
    ///
    /// # Errors
    /// The wanted settings are invalid, or the flags ask for others than the cluster has.
    pub fn establish(dir: Option<&Path>, wishes: &RequestedSettings) -> Result<Self, Failure> {
        let Some(dir) = dir else { return Self::new(wishes) };

        if let Some(settings) = Self::read(dir)? {
            settings.compare(wishes)?;
            return Ok(settings);
        }

        let settings = Self::new(wishes)?;
        write_private(&dir.join(FILE), &settings.text())?;
        Ok(settings)
    }

    /// The content of [`FILE`].
    pub fn text(&self) -> String {
        serde_json::to_string_pretty(self).expect("texts") + "\n"
    }

    /// The settings of the cluster to which this data directory belongs, if it does.
    ///
    /// # Errors
    /// The file cannot be read or is invalid.
    pub fn read(dir: &Path) -> Result<Option<Self>, Failure> {
        let path = dir.join(FILE);

        match std::fs::read(&path) {
            Ok(bytes) => {
                let read = serde_json::from_slice(&bytes).step(&format!("cannot use {}", path.display()));

                read.map(Some).map_err(|failure| {
                    failure.fix(format!(
                        "copy {FILE} from the data directory of another host of the cluster"
                    ))
                })
            }
            // Clusters that are older than the file.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Ok(dir.join("pki/ca.crt").exists().then(Self::default))
            }
            Err(error) => Err(error).step(&format!("cannot read {}", path.display())),
        }
    }

    /// The settings of a new cluster.
    ///
    /// # Errors
    /// The wanted settings are invalid.
    pub fn new(wishes: &RequestedSettings) -> Result<Self, Failure> {
        let wanted = wishes.flags.clone().over(wishes.file.clone());

        let families = wanted
            .cluster_cidr
            .or(wanted.service_cidr)
            .map_or(vec![IpFamily::V4], CidrRanges::families);

        let service_cidr = wanted
            .service_cidr
            .unwrap_or(CidrRanges::selected(SERVICES, &families));

        let settings = Self {
            cluster_cidr: wanted
                .cluster_cidr
                .unwrap_or(CidrRanges::selected(PODS, &families)),
            service_cidr,
            cluster_dns: wanted
                .cluster_dns
                .unwrap_or_else(|| service_cidr.address(DNS_INDEX)),
            cluster_domain: wanted
                .cluster_domain
                .unwrap_or_else(|| "cluster.local".to_owned()),
            pod_encryption: wanted.pod_encryption.unwrap_or(false),
        };

        settings.check().map_err(|why| {
            Failure::new(FailureCode::Usage, "cannot use the cluster settings")
                .why(why)
                .fix("change the flag of this name, or the block `cluster` of the configuration file")
        })?;

        Ok(settings)
    }

    fn check(&self) -> Result<(), SettingsError> {
        let Self {
            cluster_cidr,
            service_cidr,
            cluster_dns,
            cluster_domain,
            ..
        } = self;

        domain(cluster_domain)?;

        if cluster_cidr.families() != service_cidr.families() {
            return Err(SettingsError::Families {
                pods: *cluster_cidr,
                services: *service_cidr,
            });
        }

        for (pods, services) in cluster_cidr.all().zip(service_cidr.all()) {
            // Each node gets a /24 or a /64 of the pods' range.
            let lengths = if pods.family() == IpFamily::V4 {
                [(8, 24), (12, 28)]
            } else {
                [(48, 64), (108, 124)]
            };

            for ((name, range), (least, most)) in [("cluster-cidr", pods), ("service-cidr", services)]
                .into_iter()
                .zip(lengths)
            {
                if !(least..=most).contains(&range.bits()) {
                    return Err(SettingsError::Length {
                        name,
                        range,
                        least,
                        most,
                    });
                }
            }

            if pods.contains(services.first()) || services.contains(pods.first()) {
                return Err(SettingsError::Overlap { pods, services });
            }
        }

        let last = service_cidr.primary().last();

        if !service_cidr.primary().contains(*cluster_dns)
            || *cluster_dns <= service_cidr.address(1)
            || *cluster_dns == last
        {
            return Err(SettingsError::DnsAddress {
                address: *cluster_dns,
                services: *service_cidr,
            });
        }

        Ok(())
    }

    /// The settings with their names, as flags and files write them.
    pub fn named(&self) -> [(&'static str, String); 5] {
        [
            ("cluster-cidr", self.cluster_cidr.to_string()),
            ("service-cidr", self.service_cidr.to_string()),
            ("cluster-dns", self.cluster_dns.to_string()),
            ("cluster-domain", self.cluster_domain.clone()),
            ("pod-encryption", self.pod_encryption.to_string()),
        ]
    }

    /// Compares the settings of the cluster with the wanted ones.
    ///
    /// # Errors
    /// A flag asks for another setting.
    pub fn compare(&self, wishes: &RequestedSettings) -> Result<(), Failure> {
        if let Some((name, wanted, present)) = self.differences(&wishes.flags).first() {
            return Err(Failure::new(FailureCode::Conflict, format!("this cluster has another {name}"))
                .why(format!(
                    "--{name} asks for {wanted}, and the cluster has {present}, which cannot change after its first start"
                ))
                .fix(format!("omit --{name}")));
        }

        for (name, wanted, present) in self.differences(&wishes.file) {
            tracing::warn!(
                setting = name, %wanted, %present,
                "the configuration file differs from the cluster, whose settings cannot change after its first start"
            );
        }

        Ok(())
    }

    fn differences(&self, wanted: &ClusterFlags) -> Vec<(&'static str, String, String)> {
        let wanted = [
            wanted.cluster_cidr.map(|range| range.to_string()),
            wanted.service_cidr.map(|range| range.to_string()),
            wanted.cluster_dns.map(|address| address.to_string()),
            wanted.cluster_domain.clone(),
            wanted.pod_encryption.map(|encrypts| encrypts.to_string()),
        ];

        let pairs = self.named().into_iter().zip(wanted);
        let different = pairs.filter_map(|((name, present), wanted)| Some((name, wanted?, present)));

        different
            .filter(|(_, wanted, present)| wanted != present)
            .collect()
    }
}

/// A rule that the settings of a new cluster break.
#[derive(Debug, thiserror::Error)]
enum SettingsError {
    /// `problem` is upstream's message for an invalid subdomain.
    #[error("cluster-domain {domain:?}: {problem}")]
    Domain { domain: String, problem: String },
    #[error("cluster-cidr {pods} and service-cidr {services} must have the same address families")]
    Families { pods: CidrRanges, services: CidrRanges },
    #[error("{name} {range} must have a length from /{least} to /{most}")]
    Length {
        name: &'static str,
        range: IpRange,
        least: u8,
        most: u8,
    },
    #[error("cluster-cidr {pods} and service-cidr {services} overlap")]
    Overlap { pods: IpRange, services: IpRange },
    #[error(
        "cluster-dns {address} must be an address of service-cidr {services}, but not its first two or its last"
    )]
    DnsAddress { address: IpAddr, services: CidrRanges },
}

fn domain(text: &str) -> Result<String, SettingsError> {
    match subdomain_problems(text).into_iter().next() {
        Some(problem) => Err(SettingsError::Domain {
            domain: text.to_owned(),
            problem,
        }),
        None => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(json: json_tree::Value) -> ClusterFlags {
        json_tree::from_value(json).expect("valid settings")
    }

    #[test]
    fn ranges_are_checked() {
        for (text, right) in [
            ("10.96.0.0/16", Ok("10.96.0.0/16")),
            ("0.0.0.0/0", Ok("0.0.0.0/0")),
            ("10.96.0.1/16", Err("write 10.96.0.0/16")),
            ("10.96.0.0", Err("it has no length")),
            ("10.96.0.0/33", Err("from 0 to 32")),
            ("10.0.0.0/8, FD00::/64", Ok("10.0.0.0/8,fd00::/64")),
            ("fd00::/64,10.0.0.0/8", Err("and then one of IPv6")),
            ("pods/16", Err("not a range")),
        ] {
            match (text.parse::<CidrRanges>(), right) {
                (Ok(range), Ok(right)) => assert_eq!(range.to_string(), right),
                (Err(why), Err(part)) => assert!(why.to_string().contains(part), "{text}: {why}"),
                (parsed, _) => panic!("{text}: {parsed:?}"),
            }
        }
    }

    #[test]
    fn invalid_settings_are_refused() {
        for (given, part) in [
            (json_tree::json!({"cluster-cidr": "10.1.0.0/25"}), "/24"),
            (json_tree::json!({"service-cidr": "10.1.0.0/29"}), "/28"),
            (json_tree::json!({"service-cidr": "fd00::/64"}), "/108"),
            (
                json_tree::json!({"service-cidr": "fd00::/112", "cluster-cidr": "10.1.0.0/16"}),
                "same address families",
            ),
            (json_tree::json!({"service-cidr": "10.244.128.0/20"}), "overlap"),
            (json_tree::json!({"cluster-dns": "10.1.0.10"}), "cluster-dns"),
            (json_tree::json!({"cluster-dns": "10.96.0.1"}), "cluster-dns"),
            (json_tree::json!({"cluster-domain": "Corp.example"}), "lower case"),
        ] {
            let wishes = RequestedSettings {
                file: wanted(given.clone()),
                ..RequestedSettings::default()
            };

            let refused = ClusterSettings::new(&wishes).expect_err("invalid").to_string();
            assert!(refused.contains(part), "{given}: {refused}");
        }
    }

    #[test]
    fn settings_are_fixed_at_the_first_start() {
        let dir = std::env::temp_dir().join(format!("kontiki-cluster-{}", std::process::id()));

        let file =
            wanted(json_tree::json!({"service-cidr": "10.20.0.0/16", "cluster-domain": "corp.example"}));

        let flags = wanted(json_tree::json!({"service-cidr": "10.30.0.0/16"}));

        let first = ClusterSettings::establish(
            Some(&dir),
            &RequestedSettings {
                flags,
                file: file.clone(),
            },
        );

        let first = first.expect("valid settings");

        assert_eq!(
            first.cluster_dns,
            IpAddr::from([10, 30, 0, 10]),
            "flags precede the file"
        );

        assert_eq!(first.cluster_domain, "corp.example");

        // A file that differs is logged.
        let wishes = RequestedSettings {
            file: file.clone(),
            ..RequestedSettings::default()
        };

        assert_eq!(ClusterSettings::establish(Some(&dir), &wishes).ok(), Some(first));

        let refused = ClusterSettings::establish(
            Some(&dir),
            &RequestedSettings {
                flags: file,
                ..RequestedSettings::default()
            },
        );

        let refused = refused.expect_err("another range");

        assert!(
            refused
                .to_string()
                .contains("10.20.0.0/16, and the cluster has 10.30.0.0/16"),
            "{refused}"
        );

        // A cluster from before the file has the defaults.
        std::fs::remove_file(dir.join(FILE)).expect("the file exists");
        std::fs::create_dir_all(dir.join("pki")).expect("our own folder");
        std::fs::write(dir.join("pki/ca.crt"), "").expect("our own folder");

        assert_eq!(
            ClusterSettings::read(&dir).ok().flatten(),
            Some(ClusterSettings::default())
        );

        std::fs::remove_dir_all(&dir).expect("our own folder");
    }
}
