//! `kontiki config get`, `set` and `unset`: the settings that change while the cluster runs.

use api_objects::settings::RemovedSetting;
use apiserver::{SETTINGS, SETTINGS_NAME};
use clap::Args;
use command::failure::{Failure, FailureCode};
use json_tree::{Value, json};

use super::api::UserClient;
use super::apply::TRANSACTIONS;
use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::table::{cell, table};

#[derive(Debug, Args)]
pub(super) struct ConfigGetArgs {
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Debug, Args)]
pub(super) struct ConfigSetArgs {
    /// Settings with their values, such as history-age=30d.
    #[arg(required = true, value_name = "NAME=VALUE", value_parser = assignment)]
    settings: Vec<(String, String)>,
    #[command(flatten)]
    get: ConfigGetArgs,
}

#[derive(Debug, Args)]
pub(super) struct ConfigUnsetArgs {
    /// Settings to reset to their defaults.
    #[arg(required = true, value_name = "NAME", value_parser = name)]
    settings: Vec<String>,
    #[command(flatten)]
    get: ConfigGetArgs,
}

fn name(text: &str) -> Result<String, String> {
    let names = SETTINGS.map(|(name, _)| name);

    if RemovedSetting::named(text).is_some() {
        return Ok(text.to_owned());
    }

    names.contains(&text).then(|| text.to_owned()).ok_or_else(|| {
        let nearest = values::keys::nearest(text, names).unwrap_or_default();

        format!(
            "only these change while the cluster runs: {}; the nearest is {nearest}",
            names.join(", ")
        )
    })
}

fn assignment(text: &str) -> Result<(String, String), String> {
    let (setting, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;

    // A script that asks for what always holds keeps working.
    if let Some(removed) = RemovedSetting::named(setting).filter(|removed| removed.value != value) {
        return Err(removed.explanation());
    }

    Ok((name(setting)?, value.to_owned()))
}

impl ConfigSetArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.get.run(
            &self
                .settings
                .iter()
                .map(|(name, value)| (&**name, Some(&**value)))
                .collect::<Vec<_>>(),
        )
    }
}

impl ConfigUnsetArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.get.run(
            &self
                .settings
                .iter()
                .map(|name| (&**name, None))
                .collect::<Vec<_>>(),
        )
    }
}

impl ConfigGetArgs {
    /// Makes the changes, and prints the settings that they name, or without changes all. JSON always has all.
    pub(super) fn run(&self, changes: &[(&str, Option<&str>)]) -> Result<(), Failure> {
        self.api.run(async |api| {
            let (verb, mut object) = stored(api).await?;
            let mut data = object["data"].as_object().cloned().unwrap_or_default();

            for (name, value) in changes {
                data.remove(name);
                data.extend(value.map(|value| ((*name).to_owned(), json!(value))));
            }

            object["data"] = json!(data);

            if !changes.is_empty() {
                api.post(TRANSACTIONS, &[], &json!({"items": [{verb: object}]}))
                    .await?;
            }

            let settings = SETTINGS.map(|(name, default)| match data.get(name) {
                Some(value) => json!({"name": name, "value": value, "origin": "cluster"}),
                None => json!({"name": name, "value": default, "origin": "default"}),
            });

            let is_shown = |setting: &&Value| {
                changes.is_empty() || changes.iter().any(|(name, _)| setting["name"] == *name)
            };

            let rows = settings.iter().filter(is_shown).map(|setting| {
                ["name", "value", "origin"]
                    .map(|field| cell(&setting[field]))
                    .to_vec()
            });

            self.output
                .print(&json!(settings), &table(&["SETTING", "VALUE", "ORIGIN"], rows))
        })
    }
}

/// The ConfigMap with the settings, and the verb that writes it.
pub(super) async fn stored(api: &UserClient) -> Result<(&'static str, Value), Failure> {
    match api
        .get(
            &format!("/api/v1/namespaces/kube-system/configmaps/{SETTINGS_NAME}"),
            &[],
        )
        .await
    {
        Err(failure) if failure.is(FailureCode::NotFound) => {
            let metadata = json!({"namespace": "kube-system", "name": SETTINGS_NAME});

            Ok((
                "create",
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}),
            ))
        }
        found => Ok(("update", found?)),
    }
}
