//! The settings of a cluster that earlier versions had, and the defaults that they had for present ones.

use json_tree::Value;

/// The defaults of earlier versions and of upstream on which running applications may depend. A cluster with such a past stores
/// them as ordinary settings.
pub const EARLIER_DEFAULTS: [(&str, &str); 2] =
    [("ecdsa-tokens", "false"), ("extend-token-expiration", "true")];

/// A setting that no longer exists. A cluster may still store it, for a rollback or from a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovedSetting {
    /// Its key in the ConfigMap.
    pub name: &'static str,
    /// The value with which earlier versions behave like this one.
    pub value: &'static str,
    /// What always holds now.
    pub rule: &'static str,
}

const REMOVED: [RemovedSetting; 4] = [
    RemovedSetting {
        name: "bind-node-names",
        value: "true",
        rule: "the name of a node stays with its host until the Node is deleted",
    },
    RemovedSetting {
        name: "ingress-annotations",
        value: "apply",
        rule: "the annotations of Ingresses always apply",
    },
    RemovedSetting {
        name: "ingress-shared-hosts",
        value: "refuse",
        rule: "a host of Ingresses belongs to one namespace, which can admit others",
    },
    RemovedSetting {
        name: "sized-volumes",
        value: "true",
        rule: "new volumes have a size limit unless their class has the parameter fsType: directory",
    },
];

impl RemovedSetting {
    /// The removed setting with this name.
    pub fn named(name: &str) -> Option<Self> {
        REMOVED.into_iter().find(|setting| setting.name == name)
    }

    /// The message for a user who sets it.
    pub fn explanation(self) -> String {
        format!("the setting {} was removed: {}", self.name, self.rule)
    }
}

/// Those of [`EARLIER_DEFAULTS`] for which the data of the ConfigMap with the settings has no value.
pub fn unstored_earlier_defaults(data: &Value) -> Vec<(&'static str, &'static str)> {
    EARLIER_DEFAULTS
        .into_iter()
        .filter(|(name, _)| data[*name].is_null())
        .collect()
}
