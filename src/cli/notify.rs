//! `kontiki notify test`: lets the leader send a test to the receivers in the settings.

use std::time::Duration;

use apiserver::receivers::{HEARTBEAT, NOTIFY};
use clap::Subcommand;
use command::failure::{Failure, FailureCode, FailureContext};
use json_tree::{Value, json};
use kontiki_health::notify::trial::{NAME, RESULTS, ReceiverTestResult};
use netproxy::views::text;

use super::api::UserClient;
use super::apply::TRANSACTIONS;
use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::settings;
use super::table::{safe, table};

/// The leader may be in the middle of a round, and waits ten seconds for each receiver.
const ANSWER_MAX: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(super) enum NotifyVerb {
    /// Send a test message to notify-url, and call heartbeat-url once.
    Test {
        #[command(flatten)]
        api: ApiFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
}

impl NotifyVerb {
    pub(super) fn run(self) -> Result<(), Failure> {
        let Self::Test { api, output } = self;

        api.run(async |api| {
            let outcomes = test(api).await?;

            let row = |ReceiverTestResult {
                           setting,
                           host,
                           format,
                           error,
                       }: &ReceiverTestResult| {
                [&**setting, host, format, error.as_deref().unwrap_or("accepted")]
                    .map(safe)
                    .to_vec()
            };

            output.print(
                &json!(outcomes),
                &table(&["SETTING", "HOST", "FORMAT", "RESULT"], outcomes.iter().map(row)),
            )?;

            match outcomes.iter().find(|outcome| outcome.error.is_some()) {
                Some(ReceiverTestResult { setting, .. }) => Err(Failure::new(
                    FailureCode::Unavailable,
                    format!("the receiver in {setting} was not reached"),
                )
                .fix("correct the receiver or the setting; see docs/operate/monitoring.md")),
                None => Ok(()),
            }
        })
    }
}

async fn test(api: &UserClient) -> Result<Vec<ReceiverTestResult>, Failure> {
    let (_, settings) = settings::stored(api).await?;

    if [NOTIFY, HEARTBEAT]
        .iter()
        .all(|name| text(&settings["data"][*name]).trim().is_empty())
    {
        return Err(Failure::new(FailureCode::Usage, "no receiver is set")
            .fix(format!("kontiki config set {NOTIFY}=URL, or {HEARTBEAT}=URL")));
    }

    let path = format!("/api/v1/namespaces/kube-system/configmaps/{NAME}");

    let verb = match api.get(&path, &[]).await {
        Err(failure) if failure.is(FailureCode::NotFound) => "create",
        found => found.map(|_| "update")?,
    };

    let metadata = json!({"namespace": "kube-system", "name": NAME});
    let data = json!({"asked": jiff::Timestamp::now()});
    let request = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});

    let write = async |verb: &str| {
        api.post(TRANSACTIONS, &[], &json!({"items": [{verb: request}]}))
            .await
    };

    write(verb).await?;
    let answered = tokio::time::timeout(ANSWER_MAX, answer(api, &path)).await;

    // A request that stays is answered once, and the next test replaces it.
    let _ = write("delete").await;

    let answer = answered.map_err(|_| {
        Failure::new(FailureCode::TimedOut, "no server has answered the test")
            .why("the leader has changed, or this is `kontiki dev`, which sends no notifications")
            .fix("see `kontiki status`, and try again")
    })??;

    serde_json::from_str(text(&answer)).step("cannot read the answer of the server")
}

async fn answer(api: &UserClient, path: &str) -> Result<Value, Failure> {
    loop {
        let results = api.get(path, &[]).await?["data"][RESULTS].take();

        if !results.is_null() {
            return Ok(results);
        }

        tokio::time::sleep(PAUSE).await;
    }
}
