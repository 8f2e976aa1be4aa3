//! The objects that record what has happened or what the servers do. They are no desired state, so they do not go back in time.

use api_objects::datasets::OPERATION;
use api_objects::settings::unstored_earlier_defaults;
use api_objects::tree::str_at;
use api_objects::{images, rehearsal, volume_backups};
use json_tree::Value;
use mvcc::Key;
use values::command_line;

use crate::state::{CONFIG_MAPS, LEASES, SECRETS};
use crate::{ObjectDecision, ObjectDraft, RestorationObstacle, RestorationPlanner, RestoreMode};

const SYSTEM: &str = "kube-system";

/// The ConfigMaps of the servers, after `kontiki-`.
const MAPS: [&str; 6] = [
    "backup",
    "encryption",
    "encryption-removal",
    "server-token",
    "servers",
    "signing-keys",
];

const SETTINGS: &str = "kontiki-settings";
const INVITATION: &str = "kontiki-invitation-";
/// The Leases that count the uses of a join token.
const COUNTER: &str = "kontiki-token-";

/// Whether an object holds the addresses, keys, invitations or work of the servers of one cluster.
pub fn is_of_servers(key: &Key) -> bool {
    &*key.namespace == SYSTEM
        && match &*key.resource {
            CONFIG_MAPS => {
                key.name.strip_prefix("kontiki-").is_some_and(|name| MAPS.contains(&name))
                    || is_operation(key)
                    // An earlier version names nodes that may lack its blobs. The crate `restore-plan` decides about images.
                    || key.name.starts_with(images::PUSHED)
            }
            SECRETS => {
                key.name.starts_with(INVITATION)
                    || key.name.starts_with(images::SHARED)
                    || &*key.name == "kontiki-server-token"
            }
            _ => false,
        }
}

/// Whether this is the record of an operation on volumes. An earlier version of it would remove copies that are in use.
pub(crate) fn is_operation(key: &Key) -> bool {
    (&*key.resource, &*key.namespace) == (CONFIG_MAPS, SYSTEM) && key.name.starts_with(OPERATION)
}

/// Whether an object lets a host join the cluster.
pub(crate) fn is_join_token(key: &Key, object: &Value) -> bool {
    &*key.namespace == SYSTEM
        && match &*key.resource {
            SECRETS => object["type"] == "bootstrap.kubernetes.io/token" || is_of_servers(key),
            LEASES => key.name.starts_with(INVITATION) || key.name.starts_with(COUNTER),
            _ => false,
        }
}

/// Whether this is the record of a shared image, which [`is_join_token`] does not tell from the other Secrets of the servers.
pub(crate) fn is_shared_image(key: &Key) -> bool {
    key.name.starts_with(images::SHARED)
}

/// Why no version of an object is ever written back, if that is so. The schedule of backups can be, if the user names it.
pub(crate) fn obstacle(key: &Key, object: &Value, is_named: bool) -> Option<RestorationObstacle> {
    if is_join_token(key, object) {
        return Some(RestorationObstacle::new(
            "it belongs to a join token, which may have been revoked",
            "get another one with: kontiki token create",
        ));
    }

    (is_of_servers(key) && !(is_named && &*key.name == "kontiki-backup")).then(|| {
        RestorationObstacle::new(
            "it is a record of the servers",
            "use the command of kontiki that writes it",
        )
    })
}

/// Whether a restore leaves an existing object alone, because the cluster depends on its present content.
pub(crate) fn is_current(key: &Key, present: &Value) -> bool {
    match (&*key.resource, &*key.namespace, &*key.name) {
        // They would make clients trust a CA that was replaced.
        (CONFIG_MAPS, _, "kube-root-ca.crt")
        | (CONFIG_MAPS, SYSTEM, "extension-apiserver-authentication")
        | (CONFIG_MAPS, "kube-public", "cluster-info")
        | (SECRETS, SYSTEM, "front-proxy-ca" | volume_backups::SECRET) => true,
        // With the settings of its original, a copy would act as that cluster.
        (CONFIG_MAPS, SYSTEM, SETTINGS) => marks_copy(present),
        _ => false,
    }
}

/// The ConfigMap with the settings of the cluster.
pub(crate) fn settings_key() -> Key {
    Key::new(CONFIG_MAPS, SYSTEM, SETTINGS)
}

/// The settings for tokens that the present object has and an earlier version lacks. That version may be from before the upgrade
/// that stored them, and its pods then had these values as defaults.
pub(crate) fn token_settings(
    key: &Key,
    earlier: &Value,
    present: &Value,
) -> Vec<(&'static str, &'static str)> {
    if (&*key.resource, &*key.namespace, &*key.name) != (CONFIG_MAPS, SYSTEM, SETTINGS) {
        return Vec::new();
    }

    let mut settings = unstored_earlier_defaults(&earlier["data"]);
    settings.retain(|(name, value)| present["data"][*name] == *value);
    settings
}

fn marks_copy(settings: &Value) -> bool {
    !str_at(&settings["data"], rehearsal::SETTING).is_empty()
}

/// Whether the request bypasses the admission that keeps a copy of a cluster away from its original.
pub(crate) fn needs_confinement(request: crate::RestorationRequest<'_>) -> bool {
    let settings = || request.now.get(&settings_key());
    request.mode == RestoreMode::Restore && settings().is_some_and(|settings| marks_copy(&settings))
}

impl RestorationPlanner<'_> {
    pub(crate) fn check_copy(&self, key: &Key, object: &Value) -> Result<(), RestorationObstacle> {
        let is_confined = self.is_copy && !rehearsal::is_allowed(object);

        match is_confined
            .then(|| rehearsal::refusal(&key.resource, object))
            .flatten()
        {
            Some(why) => Err(RestorationObstacle::new(
                format!("this cluster is a copy, and it {why}"),
                "see docs/operate/rehearsal.md for exceptions",
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn confine(&mut self, ObjectDraft { key, object, .. }: &mut ObjectDraft<'_>) {
        if self.is_copy && !rehearsal::is_allowed(object) {
            for change in rehearsal::confine(&key.resource, object) {
                self.remark(key, format!("{change} (this cluster is a copy)"));
            }
        }
    }

    pub(crate) fn keep_token_settings(&mut self, draft: &mut ObjectDraft<'_>) {
        let Some(present) = &draft.present else { return };

        if self.request.mode != RestoreMode::Restore {
            return;
        }

        for (name, value) in token_settings(draft.key, &draft.object, present) {
            draft.object["data"][name] = value.into();
            self.remark(
                draft.key,
                format!("keeps {name}={value}, which pods may depend on"),
            );
        }
    }

    /// Helm computes an upgrade from its last record. A later one must therefore go with the objects that it describes.
    pub(crate) fn announce_releases(&mut self, key: &Key) {
        if self.plan.decisions[key] != ObjectDecision::Delete
            || ![SECRETS, CONFIG_MAPS].contains(&&*key.resource)
        {
            return;
        }

        let Some(record) = self.request.now.object(key) else {
            return;
        };

        let label = |name| record.label(name).map_or("", |value| &**value);

        if label("owner") == "helm" {
            let release = label("name");
            let revision = label("version");

            let command = command_line!(
                "kontiki get {} --at rev:{} -o yaml",
                crate::state::arguments(key),
                self.request.now.view.revision().0
            );
            let text = format!(
                "is deleted, so Helm forgets revision {revision} of the release {release}; to read it, run: {command}"
            );

            self.warn(key, text);
        }
    }
}
