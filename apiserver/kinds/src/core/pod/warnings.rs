//! Warnings for valid but questionable fields of pods and pod templates.
//!
//! Upstream: `pkg/api/pod`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use json_tree::Value;
use schema::budget::FINDINGS_MAX;

use super::containers as walk;
use super::fields::PodSpec;
use super::overlaps;
use super::validate::annotations::{APP_ARMOR, SECCOMP_CONTAINER, SECCOMP_POD, has_profile};
use super::validate::selectors::{PREFERRED, REQUIRED};
use crate::field::{FieldPath, quote};
use crate::members::{SeenSet, only_if, present};
use crate::meta::annotation;
use crate::names::label_value;
use crate::network::ip_warning;
use crate::quantity;
use crate::tree::{at, entries_at, int_at, list_at, str_at, strings_at};

/// Deprecated node labels and the text of the warning.
const OLD_NODE_LABELS: [(&str, &str); 8] = [
    (
        "beta.kubernetes.io/arch",
        r#"deprecated since v1.14; use "kubernetes.io/arch" instead"#,
    ),
    (
        "beta.kubernetes.io/os",
        r#"deprecated since v1.14; use "kubernetes.io/os" instead"#,
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        r#"deprecated since v1.17; use "topology.kubernetes.io/region" instead"#,
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        r#"deprecated since v1.17; use "topology.kubernetes.io/zone" instead"#,
    ),
    (
        "beta.kubernetes.io/instance-type",
        r#"deprecated since v1.17; use "node.kubernetes.io/instance-type" instead"#,
    ),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "deprecated since v1.22; use Taints and Tolerations instead",
    ),
    (
        "node-role.kubernetes.io/master",
        r#"use "node-role.kubernetes.io/control-plane" instead"#,
    ),
];

/// Annotations without an effect, and the field that replaced them.
const OLD_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        r#"non-functional in v1.16+; use the "priorityClassName" field instead"#,
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        r#"non-functional in v1.11+; use the "sysctls" field instead"#,
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        r#"non-functional in v1.11+; use the "sysctls" field instead"#,
    ),
];

/// Deprecated volume types: the JSON name, the name in the warning, and the text.
const OLD_VOLUMES: [(&str, &str, &str); 9] = [
    (
        "photonPersistentDisk",
        "photonPersistentDisk",
        "deprecated in v1.11, non-functional in v1.16+",
    ),
    (
        "gitRepo",
        "gitRepo",
        "deprecated in v1.11, and disabled by default in v1.33+",
    ),
    (
        "scaleIO",
        "scaleIO",
        "deprecated in v1.16, non-functional in v1.22+",
    ),
    (
        "flocker",
        "flocker",
        "deprecated in v1.22, non-functional in v1.25+",
    ),
    (
        "storageos",
        "storageOS",
        "deprecated in v1.22, non-functional in v1.25+",
    ),
    (
        "quobyte",
        "quobyte",
        "deprecated in v1.22, non-functional in v1.25+",
    ),
    (
        "glusterfs",
        "glusterfs",
        "deprecated in v1.25, non-functional in v1.26+",
    ),
    (
        "cephfs",
        "cephfs",
        "deprecated in v1.28, non-functional in v1.31+",
    ),
    ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// Returns the warnings for a pod.
pub(super) fn pod(pod: &Value) -> Vec<String> {
    collect(pod, &FieldPath::root(), false)
}

/// Returns the warnings for the template at `path`.
pub(crate) fn template(template: &Value, path: &FieldPath) -> Vec<String> {
    collect(template, path, true)
}

fn collect(owner: &Value, path: &FieldPath, is_template: bool) -> Vec<String> {
    let spec = at(owner, "spec").unwrap_or(&Value::Null);
    let spec_path = path.child("spec");
    let annotations_path = path.child("metadata.annotations");
    let has = PodSpec::of(spec);
    let has_profile = has_profile(owner);

    let mut warnings = only_if(has.node_selector.is_set() || has.affinity.is_set(), || {
        node_labels(spec, &spec_path)
    });

    warnings.extend(only_if(has.spread.is_set(), || {
        spread(spec, &spec_path.child("topologySpreadConstraints"))
    }));

    if let Some(annotations) = at(owner, "metadata.annotations") {
        for (name, text) in OLD_ANNOTATIONS
            .iter()
            .filter(|(name, _)| annotations[name].is_string())
        {
            warnings.push(format!("{}: {text}", annotations_path.key(name)));
        }
    }

    warnings.extend(volumes(has.volumes.items(), &spec_path.child("volumes")));
    warnings.extend(overlaps::warnings(has.volumes.items()));

    warnings.extend(only_if(
        has.host_aliases.is_set() || has.image_pull_secrets.is_set(),
        || repeated(spec, &spec_path),
    ));

    if let Some(overhead) = has.overhead.0 {
        warnings.extend(fractions(overhead, &spec_path.child("overhead")));
    }

    if has_profile
        && annotation(owner, SECCOMP_POD).is_some()
        && at(spec, "securityContext.seccompProfile").is_none()
    {
        warnings.push(format!("{}: {OLD_SECCOMP}", annotations_path.key(SECCOMP_POD)));
    }

    let mut all_ports = Vec::new();

    for (path, container) in walk::all(spec, &spec_path) {
        warnings.extend(only_if(has_profile, || {
            profile_annotations(owner, spec, container, is_template, &annotations_path)
        }));

        warnings.extend(container_fractions(
            &container["resources"],
            &path.child("resources"),
        ));

        warnings.extend(hidden_variables(container, &path.child("env")));
        let ports = list_at(container, "ports").iter().enumerate();
        all_ports.extend(ports.map(|(index, port)| DeclaredPort::read(path, index, port)));
    }

    warnings.extend(ports(&all_ports));

    if has.grace.int() < 0 {
        let path = spec_path.child("terminationGracePeriodSeconds");

        warnings.push(format!(
            "{path}: must be >= 0; negative values are invalid and will be treated as 1"
        ));
    }

    warnings.extend(only_if(has.affinity.is_set(), || {
        affinity(spec, &spec_path.child("affinity"))
    }));

    warnings.extend(only_if(
        has.dns_config.is_set() || has.host_aliases.is_set(),
        || addresses(spec, &spec_path),
    ));

    warnings
}

const OLD_SECCOMP: &str = r#"non-functional in v1.27+; use the "seccompProfile" field instead"#;

/// The warning for a deprecated node label.
pub(crate) fn old_node_label(label: &str) -> Option<&'static str> {
    OLD_NODE_LABELS
        .iter()
        .find(|(name, _)| *name == label)
        .map(|(_, text)| *text)
}

fn node_labels(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();

    for (label, _) in entries_at(spec, "nodeSelector") {
        if let Some(text) = old_node_label(label) {
            warnings.push(format!("{}: {text}", path.child("nodeSelector").key(label)));
        }
    }

    let Some(affinity) = at(spec, "affinity.nodeAffinity") else {
        return warnings;
    };

    let path = path.child("affinity.nodeAffinity");
    let terms_path = path.child(REQUIRED);
    let terms_path = terms_path.child("nodeSelectorTerms");
    let terms = list_at(&affinity[REQUIRED], "nodeSelectorTerms");

    for (index, term) in terms.iter().enumerate() {
        warnings.extend(node_term(term, false, &terms_path.index(index)));
    }

    for (index, term) in list_at(affinity, PREFERRED).iter().enumerate() {
        let preference = at(term, "preference").unwrap_or(&Value::Null);

        warnings.extend(node_term(
            preference,
            true,
            &path.child(PREFERRED).index(index).child("preference"),
        ));
    }

    warnings
}

pub(crate) fn node_term(term: &Value, check_values: bool, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();

    for (index, expression) in list_at(term, "matchExpressions").iter().enumerate() {
        let key = str_at(expression, "key");
        let path = path.item("matchExpressions", index);

        if let Some(text) = old_node_label(key) {
            warnings.push(format!("{}: {key} is {text}", path.child("key")));
        }

        if check_values {
            for (index, value) in strings_at(expression, "values").into_iter().enumerate() {
                let path = path.item("values", index);

                warnings.extend(
                    label_value(value)
                        .into_iter()
                        .map(|text| format!("{path}: {value} is invalid, {text}")),
                );
            }
        }
    }

    warnings
}

fn spread(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();

    for (index, constraint) in list_at(spec, "topologySpreadConstraints").iter().enumerate() {
        let key = str_at(constraint, "topologyKey");
        let path = path.index(index);

        if let Some(text) = old_node_label(key) {
            warnings.push(format!("{}: {key} is {text}", path.child("topologyKey")));
        }

        if at(constraint, "labelSelector").is_none() {
            warnings.push(no_selector(&path.child("labelSelector")));
        }
    }

    warnings
}

fn no_selector(path: &FieldPath) -> String {
    format!("{path}: a null labelSelector results in matching no pod")
}

fn volumes(volumes: &[Value], path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();

    for (index, volume) in volumes.iter().enumerate() {
        let is_common = |(name, _)| {
            matches!(
                name,
                "name" | "configMap" | "emptyDir" | "persistentVolumeClaim" | "projected" | "secret"
            )
        };

        if present(volume).all(is_common) {
            continue;
        }

        let path = path.index(index);

        for (_, printed, text) in OLD_VOLUMES.iter().filter(|(name, ..)| at(volume, name).is_some()) {
            warnings.push(format!("{}: {text}", path.child(printed)));
        }

        if let Some(claim) = at(volume, "ephemeral.volumeClaimTemplate.spec") {
            let path = path.child("ephemeral.volumeClaimTemplate.spec.resources");

            for list in ["requests", "limits"] {
                if let Some(amounts) = at(claim, &format!("resources.{list}")) {
                    warnings.extend(fraction(amounts, "storage", &path.child(list)));
                }
            }
        }
    }

    warnings
}

/// Warnings for duplicate entries, and for pull secrets without a name.
fn repeated(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();

    for (list, name) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = BTreeSet::new();

        for (index, item) in list_at(spec, list).iter().enumerate() {
            let value = str_at(item, name);

            if !seen.insert(value) {
                let path = path.item(list, index);
                let path = path.child(name);
                warnings.push(format!("{path}: duplicate {name} {}", quote(value)));
            }
        }
    }

    for (index, secret) in list_at(spec, "imagePullSecrets").iter().enumerate() {
        if str_at(secret, "name").is_empty() {
            let path = path.item("imagePullSecrets", index);
            let path = path.child("name");
            warnings.push(format!("{path}: invalid empty name \"\""));
        }
    }

    warnings
}

fn fractions(amounts: &Value, path: &FieldPath) -> Vec<String> {
    ["memory", "ephemeral-storage"]
        .iter()
        .filter_map(|name| fraction(amounts, name, path))
        .collect()
}

fn container_fractions(resources: &Value, path: &FieldPath) -> Vec<String> {
    let lists = ["limits", "requests"].map(|list| (list, &resources[list]));
    let mut warnings = Vec::new();

    for name in ["memory", "ephemeral-storage"] {
        for (list, amounts) in lists {
            warnings.extend(fraction(amounts, name, &path.child(list)));
        }
    }

    warnings
}

/// The warning for an amount that is not a whole number of bytes.
fn fraction(amounts: &Value, name: &str, path: &FieldPath) -> Option<String> {
    let amount = quantity::of(
        amounts
            .get(name)
            .filter(|amount| !quantity::is_plainly_whole(amount))?,
    );

    (!quantity::is_whole(&amount)).then(|| {
        format!(
            "{}: fractional byte value {} is invalid, must be an integer",
            path.key(name),
            quote(&amount.to_string())
        )
    })
}

fn profile_annotations(
    owner: &Value,
    spec: &Value,
    container: &Value,
    is_template: bool,
    path: &FieldPath,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let name = str_at(container, "name");
    let seccomp = format!("{SECCOMP_CONTAINER}{name}");

    if annotation(owner, &seccomp).is_some() && at(container, "securityContext.seccompProfile").is_none() {
        warnings.push(format!("{}: {OLD_SECCOMP}", path.key(&seccomp)));
    }

    // For pods, the warning is issued when the annotation is copied to the field. Templates are not
    // converted.
    let app_armor = format!("{APP_ARMOR}{name}");
    let unset = at(container, "securityContext.appArmorProfile").is_none();

    if let Some(text) = annotation(owner, &app_armor).filter(|_| is_template && unset) {
        let of_pod = at(spec, "securityContext.appArmorProfile");

        if of_pod.is_none() || of_pod != super::app_armor::profile_of(text).as_ref() {
            warnings.push(super::app_armor::deprecated(&path.key(&app_armor)));
        }
    }

    warnings
}

/// Warnings for variables that replace an earlier one without referring to it.
fn hidden_variables(container: &Value, path: &FieldPath) -> Vec<String> {
    let mut seen = SeenSet::new();
    let mut warnings = Vec::new();

    for (index, variable) in list_at(container, "env").iter().enumerate() {
        let name = str_at(variable, "name");

        if seen.insert(name) {
            continue;
        }

        let value = str_at(variable, "value");
        let reference = format!("$({name})");

        let builds_on =
            at(variable, "valueFrom").is_none() && value != reference && value.contains(&reference);

        if !builds_on {
            let text = format!(
                "hides previous definition of {}, which may be dropped when using apply",
                quote(name)
            );

            warnings.push(format!("{}: {text}", path.index(index)));
        }
    }

    warnings
}

/// One port of a container, for the search for conflicts. It is printed as its path.
struct DeclaredPort<'a> {
    container: FieldPath<'a>,
    index: usize,
    name: &'a str,
    number: i64,
    protocol: &'a str,
    host_ip: &'a str,
    host_port: i64,
}

impl<'a> DeclaredPort<'a> {
    fn read(container: FieldPath<'a>, index: usize, port: &'a Value) -> Self {
        Self {
            container,
            index,
            name: str_at(port, "name"),
            number: int_at(port, "containerPort").unwrap_or(0),
            protocol: str_at(port, "protocol"),
            host_ip: str_at(port, "hostIP"),
            host_port: int_at(port, "hostPort").unwrap_or(0),
        }
    }
}

impl fmt::Display for DeclaredPort<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.container.item("ports", self.index).fmt(f)
    }
}

fn ports(all: &[DeclaredPort<'_>]) -> Vec<String> {
    let mut numbers = SeenSet::new();
    let mut names = SeenSet::new();

    let may_clash = all
        .iter()
        .any(|port| !port.host_ip.is_empty() || !numbers.insert((port.number, port.protocol)));

    let repeats_name = all
        .iter()
        .any(|port| !port.name.is_empty() && !names.insert(port.name));

    let mut warnings = only_if(may_clash, || port_numbers(all));
    warnings.extend(only_if(repeats_name, || port_names(all)));
    warnings
}

fn port_numbers(all: &[DeclaredPort<'_>]) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut by_number: BTreeMap<(i64, &str), Vec<&DeclaredPort<'_>>> = BTreeMap::new();

    for port in all {
        let DeclaredPort {
            name,
            number,
            protocol,
            host_ip,
            host_port,
            ..
        } = *port;

        if !host_ip.is_empty() && host_port == 0 {
            let printed = format!(
                "{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{host_ip}}}"
            );

            warnings.push(format!("{port}: hostIP set without hostPort: {printed}"));
        }

        let others = by_number.entry((number, protocol)).or_default();

        if warnings.len() < FINDINGS_MAX {
            warnings.extend(
                others
                    .iter()
                    .take(FINDINGS_MAX)
                    .filter_map(|other| clash(port, other)),
            );
        }

        others.push(port);
    }

    warnings
}

fn clash(own: &DeclaredPort<'_>, other: &DeclaredPort<'_>) -> Option<String> {
    let what = if own.host_ip == other.host_ip && own.host_port == other.host_port {
        "duplicate"
    } else if own.host_port == 0 || other.host_port == 0 {
        "overlapping"
    } else if own.host_port == other.host_port && own.host_ip.is_empty() != other.host_ip.is_empty() {
        "dangerously ambiguous"
    } else {
        return None;
    };

    Some(format!("{own}: {what} port definition with {other}"))
}

fn port_names(all: &[DeclaredPort<'_>]) -> Vec<String> {
    let mut first: BTreeMap<&str, &DeclaredPort<'_>> = BTreeMap::new();
    let mut warnings = Vec::new();

    for port in all.iter().filter(|port| !port.name.is_empty()) {
        match first.get(port.name) {
            Some(other) => warnings.push(format!(
                "{port}: duplicate port name {} with {other}, services and probes that select ports by name will use {other}",
                quote(port.name)
            )),
            None => drop(first.insert(port.name, port)),
        }
    }

    warnings
}

fn affinity(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();

    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = at(&spec["affinity"], kind) else {
            continue;
        };

        let path = path.child(kind);

        for (index, term) in list_at(affinity, REQUIRED).iter().enumerate() {
            if at(term, "labelSelector").is_none() {
                warnings.push(no_selector(
                    &path.child(REQUIRED).index(index).child("labelSelector"),
                ));
            }
        }

        for (index, term) in list_at(affinity, PREFERRED).iter().enumerate() {
            if at(term, "podAffinityTerm.labelSelector").is_none() {
                let path = path.item(PREFERRED, index);
                let path = path.child("podAffinityTerm.labelSelector");
                warnings.push(no_selector(&path));
            }
        }
    }

    warnings
}

fn addresses(spec: &Value, path: &FieldPath) -> Vec<String> {
    let nameservers_path = path.child("dnsConfig.nameservers");
    let nameservers = strings_at(spec, "dnsConfig.nameservers").into_iter().enumerate();
    let aliases = list_at(spec, "hostAliases").iter().enumerate();

    nameservers
        .filter_map(|(index, ip)| ip_warning(&nameservers_path.index(index), ip))
        .chain(aliases.filter_map(|(index, alias)| {
            ip_warning(
                &path.child("hostAliases").index(index).child("ip"),
                str_at(alias, "ip"),
            )
        }))
        .collect()
}

/// Warnings for the addresses in a new status.
pub(super) fn status(pod: &Value) -> Vec<String> {
    let mut warnings = Vec::new();

    for list in ["podIPs", "hostIPs"] {
        let path = FieldPath::new("status");
        let path = path.child(list);

        for (index, entry) in list_at(&pod["status"], list).iter().enumerate() {
            warnings.extend(ip_warning(&path.index(index).child("ip"), str_at(entry, "ip")));
        }
    }

    warnings
}
