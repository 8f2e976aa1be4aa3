//! `kontiki dev save`, `reset`, `forget` and `states`: the saved states of a running `kontiki dev`.

use clap::Args;
use command::failure::{Failure, FailureCode};
use command::output::answer;
use json_tree::Value;
use netproxy::views::{items, text};

use crate::cli::api::UserClient;
use crate::cli::connection::ApiFlags;

const PATH: &str = "/kontiki/v1/dev";

/// A saved state of the cluster in the kubeconfig.
#[derive(Debug, Args)]
pub(super) struct StateArgs {
    /// Name of the state; `default` if not given.
    name: Option<String>,
    #[command(flatten)]
    api: ApiFlags,
}

impl StateArgs {
    pub(super) fn save(&self) -> Result<(), Failure> {
        self.run("save", |saved| {
            format!(
                "saved the state {} with {} objects",
                text(&saved["name"]),
                saved["objects"]
            )
        })
    }

    pub(super) fn reset(&self) -> Result<(), Failure> {
        self.run("reset", |reset| {
            let [created, updated, deleted] = ["created", "updated", "deleted"].map(|count| &reset[count]);
            let name = text(&reset["name"]);
            format!("returned to the state {name}: {created} created, {updated} updated, {deleted} deleted")
        })
    }

    pub(super) fn forget(&self) -> Result<(), Failure> {
        self.run("forget", |forgotten| {
            format!("removed the state {}", text(&forgotten["name"]))
        })
    }

    fn run(&self, verb: &str, shown: fn(&Value) -> String) -> Result<(), Failure> {
        self.api.run(async |api| {
            // Without this, a cluster that lacks the endpoint would seem to lack the state.
            let all = states(api).await?;

            let query: Vec<_> = self
                .name
                .as_deref()
                .map(|name| ("name", name))
                .into_iter()
                .collect();

            let done = api
                .post(&format!("{PATH}/{verb}"), &query, &Value::Null)
                .await
                .map_err(|failure| {
                    let names: Vec<&str> = items(&all["items"])
                        .iter()
                        .map(|state| text(&state["name"]))
                        .collect();

                    match failure.is(FailureCode::NotFound) {
                        true => failure.fix(format!("name one of these: {}", names.join(", "))),
                        false => failure,
                    }
                })?;

            answer(&shown(&done))
        })
    }
}

/// Prints the saved states.
pub(super) fn list(api: &ApiFlags) -> Result<(), Failure> {
    api.run(async |api| {
        let all = states(api).await?;

        let row = |state: &Value| {
            [
                text(&state["name"]).to_owned(),
                text(&state["time"]).to_owned(),
                state["objects"].to_string(),
            ]
        };

        let rows = std::iter::once(["NAME", "SAVED", "OBJECTS"].map(str::to_owned));
        let rows: Vec<[String; 3]> = rows.chain(items(&all["items"]).iter().map(row)).collect();
        let width = rows.iter().map(|[name, ..]| name.len()).max().unwrap_or(0);

        rows.iter()
            .try_for_each(|[name, time, objects]| answer(&format!("{name:width$}   {time:20}   {objects}")))
    })
}

async fn states(api: &UserClient) -> Result<Value, Failure> {
    api.get(&format!("{PATH}/states"), &[])
        .await
        .map_err(|failure| match failure.is(FailureCode::NotFound) {
            true => Failure::new(
                FailureCode::Usage,
                format!("{} cannot save its state or return to one", api.server()),
            )
            .why("only `kontiki dev` can")
            .fix("set KUBECONFIG to the file that `kontiki dev` has printed"),
            false => failure,
        })
}
