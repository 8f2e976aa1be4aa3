//! The flags `--feature-gates` and `--runtime-config` of the program `kube-apiserver`. An entry is accepted if the server can
//! do what it says, or does so anyway.
//!
//! Upstream: `pkg/features`, `k8s.io/apiserver/pkg/server/resourceconfig`.

use std::collections::BTreeMap;

use command::failure::{Failure, FailureCode};
pub(super) use k8s::gates::switch;
use kinds::FeatureGates;
use kinds::gates::GATES;

const FIX: &str = "remove the entry, or run these tests with upstream's kube-apiserver";

/// Checks the entries of both flags. Returns the value of the setting `feature-gates`.
pub(super) fn setting(gates: &[String], apis: &[String]) -> Result<String, Failure> {
    let mut enabled = Vec::new();

    for (name, value) in entries(gates) {
        let refused = |why: String| refused("feature-gates", name, value, why);
        let wanted = switch(value).ok_or_else(|| refused("the value must be true or false".into()))?;

        match (
            GATES.iter().find(|gate| gate.name == name),
            k8s::gates::default(name),
        ) {
            (Some(gate), _) => enabled.extend(wanted.then(|| format!("{}=true", gate.name))),
            (None, Some(default)) if default == wanted => {}
            (None, Some(default)) => {
                let settable = GATES.iter().map(|gate| gate.name).collect::<Vec<_>>().join(", ");

                return Err(refused(format!(
                    "in kontiki it is always {default}; only {settable} can be changed"
                )));
            }
            (None, None) => {
                return Err(refused(format!(
                    "it is not a single gate of Kubernetes {}",
                    kontiki_cluster::skew::VERSION
                )));
            }
        }
    }

    let setting = enabled.join(",");

    let enabled = FeatureGates::default()
        .with_list(&setting)
        .map_err(|why| refused("feature-gates", &setting, "", why))?;

    for (name, value) in entries(apis) {
        let refused = |why: &str| refused("runtime-config", name, value, why.to_owned());

        let wanted = if value.is_empty() {
            Some(true)
        } else {
            switch(value)
        };

        match (
            wanted.ok_or_else(|| refused("the value must be true or false"))?,
            serves(name, enabled),
        ) {
            (true, Some(true)) | (false, Some(false)) => {}
            (true, _) => {
                return Err(refused(
                    "kontiki serves the stable APIs, and those of the gates that are enabled",
                ));
            }
            (false, _) => return Err(refused("kontiki cannot stop serving an API")),
        }
    }

    Ok(setting)
}

/// The names with their values. The last value of a name applies.
fn entries(list: &[String]) -> BTreeMap<&str, &str> {
    list.iter().flat_map(|entry| k8s::gates::entries(entry)).collect()
}

/// Whether the server has the APIs that an entry names. `None` if it has only some of them.
fn serves(name: &str, enabled: FeatureGates) -> Option<bool> {
    let mut served = kinds::resource::catalogue()
        .iter()
        .filter(|resource| enabled.serves(resource));

    let (group, rest) = name.split_once('/').unwrap_or(("", name));

    let (version, plural) = rest
        .split_once('/')
        .map_or((rest, None), |(version, plural)| (version, Some(plural)));

    match (group, version) {
        ("api", "all") => None,
        ("api", "ga") => Some(true),
        ("api", "alpha" | "beta") => (!served.any(|one| one.version.contains(version))).then_some(false),
        _ => {
            let group = if group == "api" { "" } else { group };

            Some(served.any(|one| {
                one.group == group && one.version == version && plural.is_none_or(|name| one.plural == name)
            }))
        }
    }
}

fn refused(flag: &str, name: &str, value: &str, why: String) -> Failure {
    let entry = if value.is_empty() {
        name.to_owned()
    } else {
        format!("{name}={value}")
    };

    Failure::new(FailureCode::Usage, format!("cannot use --{flag}={entry}"))
        .why(why)
        .fix(FIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_its_effect_or_is_refused() {
        let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let migrations = "StorageVersionMigrator=true";

        for (gates, apis, expected) in [
            ("", "", Ok("")),
            (
                "WatchList=true,kube:MemoryQoS=false,AllAlpha=false",
                "api/v1,apps/v1=true,api/beta=false",
                Ok(""),
            ),
            (
                "WatchList=false,WatchList=1",
                "batch/v1/jobs=true,resource.k8s.io/v1beta2=false",
                Ok(""),
            ),
            (migrations, "storagemigration.k8s.io/v1beta1=true", Ok(migrations)),
            ("StorageVersionMigrator=false", "", Ok("")),
            (
                "WatchList=false",
                "",
                Err("--feature-gates=WatchList=false: in kontiki it is always true"),
            ),
            (
                "QOSReserved=true",
                "",
                Err("--feature-gates=QOSReserved=true: in kontiki it is always false"),
            ),
            (
                "WatchList",
                "",
                Err("--feature-gates=WatchList: the value must be"),
            ),
            (
                "AllAlpha=true",
                "",
                Err("--feature-gates=AllAlpha=true: in kontiki it is always false"),
            ),
            (
                "Missing=false",
                "",
                Err("--feature-gates=Missing=false: it is not a single gate"),
            ),
            (
                "",
                "storagemigration.k8s.io/v1beta1",
                Err("--runtime-config=storagemigration.k8s.io/v1beta1: kontiki serves"),
            ),
            (
                "",
                "api/all=true",
                Err("--runtime-config=api/all=true: kontiki serves"),
            ),
            (
                "",
                "batch/v1=false",
                Err("--runtime-config=batch/v1=false: kontiki cannot stop"),
            ),
            (
                migrations,
                "api/beta=false",
                Err("--runtime-config=api/beta=false: kontiki cannot stop"),
            ),
        ] {
            match (setting(&list(gates), &list(apis)), expected) {
                (Ok(setting), Ok(expected)) => assert_eq!(setting, expected),
                (Err(failure), Err(expected)) => assert!(failure.summary().contains(expected), "{failure}"),
                (other, _) => panic!("{gates} {apis}: {other:?}"),
            }
        }
    }
}
