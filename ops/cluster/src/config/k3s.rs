//! Translates the configuration of k3s. `options` reads it, and the table `k3s.tsv` has the keys.
//!
//! No key is dropped without a remark. A remark never contains a value that may be a secret.

mod options;

use std::collections::BTreeMap;
use std::fmt;

use json_tree::Value;
use values::command_line;

pub use options::K3sOptions;

const TABLE: &str = include_str!("k3s.tsv");

/// The settings of Kontiki that are lists.
pub const LISTS: [&str; 8] = [
    "api-audiences",
    "disable",
    "node-external-ip",
    "node-label",
    "node-taint",
    "nodeport-addresses",
    "service-account-issuer",
    "tls-san",
];

/// A configuration file of Kontiki, which `Display` writes with the remarks as comments.
#[derive(Debug, Default)]
pub struct K3sTranslation {
    node: BTreeMap<&'static str, Vec<String>>,
    cluster: BTreeMap<&'static str, Vec<String>>,
    /// The keys that need the user's attention.
    pub remarks: Vec<K3sRemark>,
}

/// What the user has to know about a key of k3s.
#[derive(Debug, PartialEq, Eq)]
pub struct K3sRemark {
    /// The key as the file of k3s has it.
    pub key: String,
    /// What became of the key, or what the user has to do.
    pub text: String,
    /// Whether the file lacks what the key asks for.
    pub is_missing: bool,
}

/// A line of `k3s.tsv`.
#[derive(Clone, Copy)]
pub struct K3sMapping {
    /// The key of k3s.
    pub key: &'static str,
    /// Where the setting belongs in Kontiki, or that it has no counterpart.
    pub action: &'static str,
    /// The setting of Kontiki, as `NAME` or `NAME=VALUE`.
    pub setting: &'static str,
    /// What the user has to know about the translation.
    pub remark: &'static str,
}

/// A flag of k3s with its value, and the line of the table that says what becomes of it.
pub struct K3sFlag {
    /// Such as `node-name` or `kubelet-arg:max-pods`.
    pub key: String,
    /// It may be a secret, unless the action of the row writes it to a setting.
    pub value: String,
    /// For a flag that the table lacks, this row has the action `manual`.
    pub row: K3sMapping,
}

impl K3sFlag {
    /// The name and the value of the setting of Kontiki.
    pub fn setting(&self) -> (&'static str, &str) {
        self.row
            .setting
            .split_once('=')
            .unwrap_or((self.row.setting, &self.value))
    }

    /// Nothing is returned for a switch that is off.
    fn of(key: &str, value: &str) -> Option<Self> {
        let with_value = format!("{key}={value}");
        let switched_on = format!("{key}=true");

        let manual = |remark| K3sMapping {
            key: "",
            action: "manual",
            setting: "",
            remark,
        };

        let row = match rows().find(|row| row.key == with_value || matches(row.key, key)) {
            Some(row) => row,
            None if !rows().any(|row| row.key == switched_on) => manual("this key is unknown"),
            None if value == "false" => return None,
            None => manual("it must be true or false"),
        };

        Some(Self {
            key: key.to_owned(),
            value: value.to_owned(),
            row,
        })
    }
}

/// The flags that are in effect, with one for each item of `disable`. Feature gates with their defaults have no effect.
pub fn flags(options: &K3sOptions) -> Vec<K3sFlag> {
    let mut flags = Vec::new();

    for key in options.keys() {
        let value = [options.value(key).unwrap_or_default()];

        match key {
            "disable" => flags.extend(parts(&value).filter_map(|part| K3sFlag::of(key, part))),
            _ if key.ends_with(":feature-gates") && k8s::gates::are_defaults(&value[0]) => {}
            _ => flags.extend(K3sFlag::of(key, &value[0])),
        }
    }

    flags
}

/// The configuration file of Kontiki for these flags.
pub fn translate(options: &K3sOptions) -> K3sTranslation {
    let mut translation = K3sTranslation::default();

    for key in &options.shapeless {
        translation.remark(key, "its value is neither a text nor a list of texts", true);
    }

    flags(options).iter().for_each(|flag| translation.add(flag));
    translation
}

/// Says what takes the place of a key, if k3s has it and Kontiki writes it differently.
pub(crate) fn equivalent(key: &str, values: &[String]) -> Option<String> {
    if rows().any(|row| row.key == key && row.setting == key) && !has_foreign_value(key, values) {
        return None;
    }

    let key = key.trim_end_matches('+');
    let is_of_key = |row: K3sMapping| matches(row.key.split(['=', ':']).next().unwrap_or_default(), key);
    rows().find(|row| is_of_key(*row))?;
    let mut options = K3sOptions::default();
    values.iter().for_each(|value| options.push(key, value));
    let translation = translate(&options);

    let node = translation
        .node
        .iter()
        .map(|setting| format!("write {}", line(setting)));

    let cluster = translation
        .cluster
        .iter()
        .map(|setting| format!("write {} below cluster", line(setting)));

    let remarks = translation.remarks.iter().map(|remark| match remark.key == key {
        true => remark.text.clone(),
        false => format!("for {}, {}", remark.key, remark.text),
    });

    let parts: Vec<String> = node.chain(cluster).chain(remarks).collect();

    Some(if parts.is_empty() {
        "leave it out".to_owned()
    } else {
        parts.join(", ")
    })
}

/// Whether a key that both programs have has a value that only k3s accepts.
pub(crate) fn has_foreign_value(key: &str, values: &[String]) -> bool {
    let is_foreign = |part: &str| {
        let named = format!("{key}={part}");
        rows().any(|row| row.key == named && row.setting != named)
    };

    match key {
        "disable" => parts(values).any(is_foreign),
        "node-ip" => parts(values).count() > 1,
        _ => false,
    }
}

/// The texts of a scalar or of a list of scalars.
pub(crate) fn texts(value: &Value) -> Option<Vec<String>> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    };

    match value {
        Value::Array(values) => values.iter().map(text).collect(),
        value => Some(vec![text(value)?]),
    }
}

impl K3sTranslation {
    fn add(&mut self, flag: &K3sFlag) {
        let K3sFlag { key, row, .. } = flag;
        let (setting, value) = flag.setting();

        let shown = &if key == "disable" {
            format!("{key} {}", flag.value)
        } else {
            key.replace(':', " ")
        };

        match row.action {
            "node" | "cluster" => self.set(row.action == "cluster", setting, value),
            "running" => self.remark(
                shown,
                &format!(
                    "run {}",
                    command_line!("kontiki config set {}={}", setting, value)
                ),
                true,
            ),
            "kubelet" => self.remark(
                shown,
                &format!("set {setting} in the file of kubelet-config"),
                true,
            ),
            _ => {}
        }

        if !row.remark.is_empty() {
            self.remark(shown, row.remark, row.action == "manual");
        }
    }

    fn set(&mut self, is_of_cluster: bool, setting: &'static str, value: &str) {
        let settings = if is_of_cluster {
            &mut self.cluster
        } else {
            &mut self.node
        };

        let each = || value.split(',').map(|part| part.trim().to_owned());

        match (setting, value.split_once(',')) {
            _ if LISTS.contains(&setting) => settings.entry(setting).or_default().extend(each()),
            ("node-ip", Some(_)) => {
                for address in each() {
                    let setting = if address.contains(':') {
                        "node-ipv6"
                    } else {
                        "node-ip"
                    };

                    settings.entry(setting).or_insert(vec![address]);
                }
            }
            ("cluster-dns", Some((first, _))) => {
                settings.insert(setting, vec![first.to_owned()]);

                self.remark(
                    setting,
                    "the cluster DNS has only the first of these addresses",
                    true,
                );
            }
            ("runtime-endpoint", _) => {
                settings.insert(setting, vec![value.trim_start_matches("unix://").to_owned()]);
            }
            _ => drop(settings.insert(setting, vec![value.to_owned()])),
        }
    }

    fn remark(&mut self, key: &str, text: &str, is_missing: bool) {
        self.remarks.push(K3sRemark {
            key: key.to_owned(),
            text: text.to_owned(),
            is_missing,
        });
    }
}

impl fmt::Display for K3sTranslation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node
            .iter()
            .try_for_each(|setting| writeln!(out, "{}", line(setting)))?;

        if !self.cluster.is_empty() {
            writeln!(out, "cluster:")?;

            self.cluster
                .iter()
                .try_for_each(|setting| writeln!(out, "  {}", line(setting)))?;
        }

        for (is_missing, title) in [(true, "Not carried over:"), (false, "Remarks:")] {
            let mut remarks = self
                .remarks
                .iter()
                .filter(|remark| remark.is_missing == is_missing)
                .peekable();

            if remarks.peek().is_some() {
                writeln!(out, "# {title}")?;
            }

            for K3sRemark { key, text, .. } in remarks {
                // A line break in a key or a value must not end the comment.
                writeln!(
                    out,
                    "#   {}",
                    format!("{key}: {text}").replace(char::is_control, " ")
                )?;
            }
        }

        Ok(())
    }
}

/// A setting in YAML, in which the values of JSON are valid.
fn line((name, values): (&&str, &Vec<String>)) -> String {
    let scalar = |text: &String| {
        let is_number = text
            .parse::<u32>()
            .is_ok_and(|number| number.to_string() == *text);

        match is_number || text == "true" || text == "false" {
            true => text.clone(),
            false => Value::from(text.as_str()).to_string(),
        }
    };

    let values = values.iter().map(scalar).collect::<Vec<_>>().join(", ");

    if LISTS.contains(name) {
        format!("{name}: [{values}]")
    } else {
        format!("{name}: {values}")
    }
}

fn parts(values: &[String]) -> impl Iterator<Item = &str> {
    values
        .iter()
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .filter(|part| !part.is_empty())
}

fn matches(pattern: &str, key: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(pattern == key, |prefix| key.starts_with(prefix))
}

/// The lines of `k3s.tsv`. The first one that matches a key counts.
pub fn rows() -> impl Iterator<Item = K3sMapping> {
    TABLE.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let mut cells = line.split('\t');
        let [key, action, setting, remark] = [(); 4].map(|()| cells.next().unwrap_or_default());

        K3sMapping {
            key,
            action,
            setting,
            remark,
        }
    })
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn gates_with_their_defaults_need_no_decision() {
        let remarks = |gates: &str| {
            let mut options = K3sOptions::default();
            options.push("kube-apiserver-arg", gates);
            options.push("kubelet-arg", gates);
            translate(&options).remarks.len()
        };

        assert_eq!(
            remarks("feature-gates=SidecarContainers=true,DRADeviceTaints=true"),
            0
        );
        assert_eq!(remarks("feature-gates=SidecarContainers=false"), 2);
    }

    #[test]
    fn a_configuration_of_k3s_is_translated() {
        let main = json!({
            "node-name": "old", "server": "https://a:6443", "token": "K10secret", "https-listen-port": 7443,
            "tls-san": "a,b", "node-ip": "fd00::1,10.0.0.1", "cluster-cidr": ["10.42.0.0/16", "fd42::/56"],
            "disable": ["traefik", "coredns"], "disable-network-policy": true, "disable-agent": false,
            "flannel-backend": "wireguard-native", "etcd-s3-secret-key": "secret", "secrets-encryption": true,
            "container-runtime-endpoint": "unix:///run/c.sock", "no\nkey": 1, "node-label": {"a": "b"},
            "kubelet-arg": ["max-pods=200", "--eviction-hard=memory.available<1Gi", "kube-reserved=cpu=1,memory=1Gi"],
        });

        let later =
            json!({"node-name": "new", "tls-san+": ["c"], "kube-apiserver-arg": "anonymous-auth=false"});

        let text = translate(&K3sOptions::of_mappings(&[main, later])).to_string();

        let (file, remarks) = text
            .split_once("# Not carried over:\n")
            .expect("some keys are missing");

        let expected = r#"anonymous-auth: false
disable: ["ingress", "network-policy"]
join: "https://a:6443"
kube-reserved: "cpu=1,memory=1Gi"
max-pods: 200
name: "new"
node-ip: "10.0.0.1"
node-ipv6: "fd00::1"
port: 7443
runtime-endpoint: "/run/c.sock"
tls-san: ["a", "b", "c"]
cluster:
  cluster-cidr: "10.42.0.0/16,fd42::/56"
  pod-encryption: true
"#;

        assert_eq!(file, expected);

        let keys: Vec<_> = remarks
            .lines()
            .filter_map(|line| line.strip_prefix("# ")?.split(':').next())
            .collect();

        assert_eq!(
            keys.iter().map(|key| key.trim()).collect::<Vec<_>>().join("|"),
            "node-label|disable coredns|etcd-s3-secret-key|kubelet-arg eviction-hard|no key|token|Remarks|\
             disable traefik|disable-network-policy|secrets-encryption|server"
        );

        assert!(
            !text.contains("K10secret") && !text.contains(": secret"),
            "{text}"
        );
    }
}
