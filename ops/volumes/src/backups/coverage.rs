//! Decides which volumes are backed up, and at which interval.

use std::collections::BTreeMap;
use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::directories::{self, annotation};
use api_objects::tree::str_at;
use api_objects::volume_backups::{INTERVAL, SETTING, interval, interval_of, is_ephemeral};
use apiserver::SETTINGS_NAME;
use command::failure::{Failure, FailureContext as _};
use controller_runtime::{Client, ResourceType, failure};
use json_tree::Value;

use crate::inventory::{BuiltInVolume, CLAIMS, DecryptingView, PERSISTENT_VOLUMES};

/// The failure of a volume whose claim has an invalid interval.
pub(super) const INVALID_INTERVAL: &str = "the annotation kontiki.local/backup-interval of the claim is ignored: expected a time of at least 1m, such as 15m or 6h, or never";

/// What backups contain of the bound volumes of a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupCoverage {
    /// The interval of claims that name none.
    pub interval: Option<Duration>,
    /// The built-in volumes that are backed up, without those that no pod has used.
    pub included: Vec<Value>,
    /// The number of used built-in volumes whose interval is `never`, without ephemeral ones.
    pub excluded: usize,
    /// The number of volumes of other provisioners.
    pub foreign: usize,
}

impl BackupCoverage {
    /// Asks a running cluster. `default` replaces its setting.
    pub async fn read(client: &Client, default: Option<&str>) -> Result<Self, Failure> {
        let config_maps = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
        let claims = ResourceType::namespaced("", "v1", CLAIMS, "PersistentVolumeClaim");

        let settings = match client
            .get::<Value>(&config_maps, "kube-system", SETTINGS_NAME)
            .await
        {
            Err(error) if failure::is_not_found(&error) => Value::Null,
            read => read.step("cannot read the settings of the cluster")?,
        };

        let volumes = client
            .list(&PERSISTENT_VOLUMES, "", &[])
            .await
            .step("cannot list the volumes")?;

        let claims = client
            .list(&claims, "", &[])
            .await
            .step("cannot list the claims")?;

        Ok(Self::of(
            volumes.items,
            &claims.items,
            default.unwrap_or(setting_in(&settings)),
        ))
    }

    fn of(volumes: Vec<Value>, claims: &[Value], setting: &str) -> Self {
        let claims: BTreeMap<&str, &Value> = claims
            .iter()
            .map(|claim| (str_at(claim, "metadata.uid"), claim))
            .collect();

        let mut coverage = Self {
            interval: interval(setting).unwrap_or_default(),
            ..Self::default()
        };

        for volume in volumes {
            match claims.get(directories::claim_uid(&volume)) {
                None => {}
                Some(_) if Dataset::of(&volume).is_none() => coverage.foreign += 1,
                Some(_) if annotation(&volume, directories::USED).is_none() => {}
                Some(claim) if interval_of(claim, setting).is_none() => {
                    coverage.excluded += usize::from(!is_ephemeral(claim))
                }
                Some(_) => coverage.included.push(volume),
            }
        }

        coverage
    }
}

/// The interval of claims that name none, as text.
pub(super) fn setting(state: &DecryptingView) -> String {
    setting_in(
        &state
            .object("configmaps", "kube-system", SETTINGS_NAME)
            .unwrap_or_default(),
    )
    .to_owned()
}

/// The interval at which a schedule backs up a volume, if it does.
pub(super) fn interval_for(
    state: &DecryptingView,
    volume: &BuiltInVolume,
    setting: &str,
) -> Option<Duration> {
    interval_of(&volume.bound_claim(state)?, setting).filter(|_| volume.is_used())
}

/// What the user must correct in a claim.
pub(super) fn mistake(claim: &Value) -> Option<String> {
    interval(annotation(claim, INTERVAL)?)
        .is_err()
        .then(|| INVALID_INTERVAL.to_owned())
}

fn setting_in(settings: &Value) -> &str {
    settings["data"][SETTING.0].as_str().unwrap_or(SETTING.1)
}

#[cfg(test)]
mod tests {
    use api_objects::directories::{PROVISIONED_BY, PROVISIONER, USED};
    use json_tree::json;

    use super::*;

    #[test]
    fn bound_and_used_volumes_are_included_unless_their_interval_is_never() {
        let volume = |uid: &str, annotations: Value| {
            let name = format!("pvc-{uid}");
            let mut volume = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"claimRef": {"uid": uid}}});
            Dataset::parse(&name).unwrap().assign(&mut volume, "host");
            volume
        };

        let used = || json!({PROVISIONED_BY: PROVISIONER, USED: "yes"});

        let mut volumes =
            Vec::from(["plain", "own", "never", "wrong", "released"].map(|uid| volume(uid, used())));

        volumes.extend([
            volume("unused", json!({PROVISIONED_BY: PROVISIONER})),
            volume("foreign", json!({})),
        ]);

        let claims = [
            (
                "plain",
                json!({"backup.velero.io/backup-volumes-excludes": "plain"}),
            ),
            ("own", json!({INTERVAL: "5m"})),
            ("never", json!({INTERVAL: "never"})),
            ("wrong", json!({INTERVAL: "5s"})),
            ("unused", json!({})),
            ("foreign", json!({})),
        ];

        let claims =
            claims.map(|(uid, annotations)| json!({"metadata": {"uid": uid, "annotations": annotations}}));

        for (setting, included, excluded) in
            [("1h", &["plain", "own", "wrong"][..], 1), ("never", &["own"], 3)]
        {
            let coverage = BackupCoverage::of(volumes.clone(), &claims, setting);

            assert_eq!(
                coverage
                    .included
                    .iter()
                    .map(directories::claim_uid)
                    .collect::<Vec<_>>(),
                included
            );

            assert_eq!((coverage.excluded, coverage.foreign), (excluded, 1));
        }

        let mistaken = claims.iter().filter(|claim| mistake(claim).is_some());

        assert_eq!(
            mistaken
                .map(|claim| str_at(claim, "metadata.uid"))
                .collect::<Vec<_>>(),
            ["wrong"]
        );
    }

    #[test]
    fn an_ephemeral_volume_is_backed_up_only_with_its_own_interval() {
        let mut claim = json!({"metadata": {"ownerReferences": [{"kind": "Pod", "controller": true}]}});
        assert_eq!(interval_of(&claim, "1h"), None);
        claim["metadata"]["annotations"] = json!({INTERVAL: "5m"});
        assert_eq!(interval_of(&claim, "1h"), Some(Duration::from_mins(5)));
    }
}
