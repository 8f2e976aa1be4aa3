//! Gives the running cluster the settings in the flags of a server, so that all servers use the same.
//!
//! A flag is applied if the cluster lacks the setting, or if the flag has changed since the last start of this server. An
//! outdated flag therefore does not undo what another server or `kontiki config set` has changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use apiserver::{AdmissionFile, ApiServer, ConfigFileError, WebhookCredentials};
use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use command::private_file::write_private;
use json_tree::{Value, json};
use raft_store::Store;

/// The flags of the last start, in the data directory.
const FILE: &str = "given-settings.json";
const RETRY: Duration = Duration::from_millis(500);

/// Settings of the running cluster by their names.
pub type SettingValues = BTreeMap<String, String>;

/// The settings of the running cluster that a server has flags for.
#[derive(Clone, Debug, Default)]
pub struct FlagSettings {
    /// By the names of the settings.
    pub values: SettingValues,
    /// The file with the configurations of admission plugins.
    pub admission: Option<PathBuf>,
}

impl FlagSettings {
    /// Reads the configurations of admission plugins, and the credentials that they name.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub fn admission(&self) -> Result<(AdmissionFile, WebhookCredentials), Failure> {
        let failed = |error: ConfigFileError| {
            Failure::new(FailureCode::Usage, "cannot use --admission-control-config-file")
                .why(with_causes(&error))
        };

        let file = self
            .admission
            .as_deref()
            .map(apiserver::read_admission)
            .transpose()
            .map_err(failed)?;

        let file = file.unwrap_or_default();
        let credentials = WebhookCredentials::read(&file).map_err(failed)?;
        Ok((file, credentials))
    }

    /// Waits for the objects of every cluster, and then applies the settings.
    ///
    /// # Errors
    /// The cluster refuses a setting.
    pub async fn apply_after(
        &self,
        bootstrap: impl Future<Output = Result<(), Failure>>,
        (api, store): (&ApiServer, &Store),
        dir: Option<&Path>,
    ) -> Result<(), Failure> {
        let is_founded = store.revision().0 == 0 && store.term().is_some() && store.members().len() == 1;
        let mut given = self.values.clone();
        given.extend(self.admission()?.0.settings);

        // A new cluster has no release to return to.
        if is_founded {
            store
                .raise_feature_level()
                .await
                .step("cannot raise the feature level of the new cluster")?;
        }

        bootstrap.await?;
        let path = dir.map(|dir| dir.join(FILE));

        let before = path
            .as_ref()
            .and_then(|path| serde_json::from_slice(&std::fs::read(path).ok()?).ok());

        let before: SettingValues = before.unwrap_or_default();

        match change(api, &given, &before).await {
            Ok(()) if given == before => Ok(()),
            Ok(()) => path.map_or(Ok(()), |path| {
                write_private(&path, &format!("{}\n", json!(given)))
            }),
            // Without this server, the other one could not even run the command that the error names.
            Err(SettingsRefused(why)) if store.members().len() == 2 => {
                tracing::error!(
                    why,
                    "the cluster refuses the settings in the flags of this server, they have no effect"
                );

                Ok(())
            }
            Err(why) => Err(Failure::new(
                FailureCode::Conflict,
                "the cluster refuses the settings in the flags of this server",
            )
            .why(why)
            .fix("start the server without these flags, remove the cause, and add them again")),
        }
    }
}

/// The message with which the API has refused the settings. It is written for the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct SettingsRefused(String);

async fn change(
    api: &ApiServer,
    given: &SettingValues,
    before: &SettingValues,
) -> Result<(), SettingsRefused> {
    if given.is_empty() {
        return Ok(());
    }

    loop {
        if let Some(stored) = api.stored_settings().await {
            let (changes, outdated) = plan(given, before, &stored);

            if changes.is_empty()
                || api
                    .change_settings(&json!(changes))
                    .await
                    .map_err(SettingsRefused)?
            {
                for (setting, value) in changes {
                    tracing::info!(
                        setting,
                        value,
                        "changed a setting of the cluster to the flag of this server"
                    );
                }

                for (setting, flag) in outdated {
                    let cluster = stored[&setting].as_str();
                    let fix = "correct the flag, or run `kontiki config set`";

                    tracing::warn!(
                        setting,
                        flag,
                        cluster,
                        fix,
                        "a flag differs from the cluster's setting, which applies"
                    );
                }

                return Ok(());
            }
        }

        tracing::warn!("failed to apply the settings in the flags of this server, retrying");
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns the flags that change the cluster, and those that differ from it and do not.
fn plan(given: &SettingValues, before: &SettingValues, stored: &Value) -> (SettingValues, SettingValues) {
    let different = given
        .clone()
        .into_iter()
        .filter(|(name, value)| stored[name] != **value);

    different.partition(|(name, value)| {
        stored[name].is_null() || before.get(name).is_some_and(|before| before != value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_or_changed_flag_changes_the_cluster() {
        let values = |value: Option<&str>| {
            SettingValues::from_iter(value.map(|value| ("s".to_owned(), value.to_owned())))
        };

        for (before, stored, expected) in [
            (None, None, (1, 0)),
            (Some("new"), None, (1, 0)),
            (Some("old"), Some("old"), (1, 0)),
            (Some("old"), Some("new"), (0, 0)),
            (Some("new"), Some("other"), (0, 1)),
            // A server that joins.
            (None, Some("other"), (0, 1)),
        ] {
            let (changes, outdated) = plan(&values(Some("new")), &values(before), &json!(values(stored)));
            assert_eq!((changes.len(), outdated.len()), expected, "{before:?} {stored:?}");
        }
    }
}
