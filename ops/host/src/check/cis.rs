//! Answers the controls of the CIS Kubernetes Benchmark for the installation on this host. `cis.tsv` lists them.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use access::AuthorizationMode;
use kontiki_cluster::config::files::HostSettings;
use serde::Serialize;
use values::command_line;

use crate::files::{CONFIG, UNIT};
use crate::role::ServiceRole;

const CONTROLS: &str = include_str!("cis.tsv");

/// Whether an installation meets a control.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CisVerdict {
    /// It meets the control.
    Pass,
    /// It does not meet the control.
    Fail,
    /// Kontiki cannot decide the control, so the operator must assess it.
    Manual,
    /// The control concerns something that the installation does not have.
    NotApplicable,
}

/// One control of the benchmark with its result.
#[derive(Debug, Serialize)]
pub struct CisControlResult {
    /// The number of the control in the benchmark.
    pub control: &'static str,
    /// Whether the installation meets it.
    pub result: CisVerdict,
    /// What is required, or what the operator can do.
    pub text: &'static str,
    /// What is wrong, and how to correct it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The installation that is compared with the benchmark.
pub struct CisTarget<'a> {
    /// Whether it is a server or a worker node.
    pub role: ServiceRole,
    /// Whether pods run on the host.
    pub has_node: bool,
    /// The data directory, which contains that of the role.
    pub data_dir: &'a Path,
    /// The settings from the configuration files and the environment.
    pub settings: &'a HostSettings,
    /// The setting of the cluster, or why it cannot be read.
    pub extends_tokens: Result<bool, command::failure::Failure>,
}

/// The result of one way to answer, with the problem.
type Assessment = (CisVerdict, Option<String>);

impl CisTarget<'_> {
    /// The answers in the order of the benchmark.
    pub fn answers(&self) -> Vec<CisControlResult> {
        let mut answers = Vec::new();

        for line in CONTROLS.lines().filter(|line| !line.starts_with('#')) {
            let [controls, how, text] = line.split('\t').collect::<Vec<_>>()[..] else {
                unreachable!("three columns: {line}")
            };

            let (result, problem) = self.answer(how);

            let applies = |control: &&str| {
                if control.starts_with("4.") {
                    self.has_node
                } else {
                    self.role == ServiceRole::Server
                }
            };

            answers.extend(
                controls
                    .split(' ')
                    .filter(applies)
                    .map(|control| CisControlResult {
                        control,
                        result,
                        text,
                        problem: problem.clone(),
                    }),
            );
        }

        answers.sort_by_key(|answer| {
            answer
                .control
                .split('.')
                .map(|number| number.parse::<u8>().ok())
                .collect::<Vec<_>>()
        });

        answers
    }

    fn answer(&self, how: &str) -> Assessment {
        match how.split_once(' ').unwrap_or((how, "")) {
            ("built", _) => (CisVerdict::Pass, None),
            ("absent", _) => (CisVerdict::NotApplicable, None),
            ("manual", _) => (CisVerdict::Manual, None),
            ("test", name) => self.test(name),
            (place, wanted) => files(&self.place(place), wanted),
        }
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.settings.node.get(name)?.values.first().map(String::as_str)
    }

    fn place(&self, name: &str) -> Vec<PathBuf> {
        let within = |dir: PathBuf| {
            std::fs::read_dir(dir)
                .into_iter()
                .flatten()
                .flatten()
                .map(|file| file.path())
        };

        let own = self.data_dir.join(self.role.to_string());

        let pki = || {
            within(if self.role == ServiceRole::Server {
                own.join("pki")
            } else {
                own.clone()
            })
        };

        let configuration = || within("/etc/kontiki/config.d".into()).chain([CONFIG.into()]);

        match name {
            "service" => configuration().chain([UNIT.into()]).collect(),
            "kubelet" => configuration()
                .chain(self.value("kubelet-config").map(PathBuf::from))
                .collect(),
            "cni" => within("/etc/cni/net.d".into()).collect(),
            "kubeconfig" => vec![
                self.value("kubeconfig")
                    .unwrap_or("/etc/kontiki/kubeconfig")
                    .into(),
            ],
            "data" => vec![own],
            "pki" => pki().collect(),
            "keys" => {
                let keys =
                    pki().filter(|file| file.extension().is_some_and(|end| end == "key" || end == "pem"));

                keys.chain(["encryption.key", "join-token"].map(|name| own.join(name)))
                    .collect()
            }
            _ => unreachable!("no place {name}"),
        }
    }

    fn test(&self, name: &str) -> Assessment {
        let at_least = |setting, least| {
            self.value(setting)
                .is_none_or(|value| value.parse::<u64>().is_ok_and(|value| value >= least))
        };

        let or_manual = |holds| {
            (
                if holds {
                    CisVerdict::Pass
                } else {
                    CisVerdict::Manual
                },
                None,
            )
        };

        let holds = match name {
            "anonymous" => return or_manual(self.value("anonymous-auth") == Some("false")),
            "policies" => {
                return or_manual(
                    self.settings
                        .node
                        .get("disable")
                        .is_none_or(|off| !off.values.join(",").contains("network-policy")),
                );
            }
            "token-file" => Ok(self.value("token-auth-file").is_none()),
            "audit" => Ok(self.value("no-audit") != Some("true")),
            "audit-files" => Ok(at_least("audit-log-maxbackup", 10)),
            "audit-size" => Ok(at_least("audit-log-maxsize", 100)),
            "tokens" => match &self.extends_tokens {
                Ok(extends) => Ok(!extends),
                Err(failure) => Err(failure.summary()),
            },
            "authorizers" => self.value("authorization-config").map_or(Ok(true), |file| {
                let modes = apiserver::read_authorizers(Path::new(file))
                    .map_err(|error| error.to_string())?
                    .modes;

                Ok(AuthorizationMode::DEFAULT.iter().all(|mode| modes.contains(mode))
                    && !modes.contains(&AuthorizationMode::AlwaysAllow))
            }),
            _ => unreachable!("no test {name}"),
        };

        (
            if holds == Ok(true) {
                CisVerdict::Pass
            } else {
                CisVerdict::Fail
            },
            holds.err(),
        )
    }
}

/// Checks the owner or the mode of the files that exist.
fn files(paths: &[PathBuf], wanted: &str) -> Assessment {
    let mut verdict = CisVerdict::NotApplicable;

    for path in paths {
        let problem = match (std::fs::metadata(path), u32::from_str_radix(wanted, 8)) {
            (Err(error), _) if error.kind() == ErrorKind::NotFound => continue,
            (Err(error), _) => Some(format!("cannot read {}: {error}", path.display())),
            (Ok(file), Ok(allowed)) => (file.mode() & 0o777 & !allowed != 0)
                .then(|| command_line!("chmod {} {}", wanted, path).into()),
            (Ok(file), Err(_)) => {
                ((file.uid(), file.gid()) != (0, 0)).then(|| command_line!("chown root:root {}", path).into())
            }
        };

        if problem.is_some() {
            return (CisVerdict::Fail, problem);
        }

        verdict = CisVerdict::Pass;
    }

    (verdict, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_control_is_answered_once() {
        let data_dir = Path::new("/nonexistent");
        let settings = &HostSettings::default();

        let answers = CisTarget {
            role: ServiceRole::Server,
            has_node: true,
            data_dir,
            settings,
            extends_tokens: Ok(true),
        }
        .answers();

        let sections = [
            ("1.1", 21),
            ("1.2", 30),
            ("1.3", 7),
            ("1.4", 2),
            ("2", 7),
            ("3.1", 3),
            ("3.2", 2),
            ("4.1", 10),
            ("4.2", 14),
            ("4.3", 1),
            ("5.1", 13),
            ("5.2", 12),
            ("5.3", 2),
            ("5.4", 2),
            ("5.5", 1),
            ("5.6", 4),
        ];

        let all: Vec<String> = sections
            .iter()
            .flat_map(|(section, count)| (1..=*count).map(move |last| format!("{section}.{last}")))
            .collect();

        assert_eq!(
            answers.iter().map(|answer| answer.control).collect::<Vec<_>>(),
            all
        );

        assert!(
            answers
                .iter()
                .any(|answer| answer.control == "1.2.30" && answer.result == CisVerdict::Fail)
        );
    }
}
