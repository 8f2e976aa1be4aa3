//! The server's part of `kontiki notify test`. The command writes a ConfigMap, and the leader adds the results to it. So the test
//! takes the same way as a finding, and needs the permission to write in kube-system, as the settings do.

use apiserver::receivers::{HEARTBEAT, NOTIFY, NotificationReceiver};
use jiff::Timestamp;
use json_tree::json;
use raft_store::View;
use serde::{Deserialize, Serialize};

use super::destination::{DeliveryError, ReceiverEndpoint};
use super::plan::{Alert, AlertId, Notification};
use super::{Notifier, Receivers, formats, ledger};

/// The name of the ConfigMap in kube-system.
pub const NAME: &str = "kontiki-notify-test";
/// Its key with a list of [`ReceiverTestResult`] as JSON. A ConfigMap without it asks for a test.
pub const RESULTS: &str = "results";

/// The result for one receiver.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ReceiverTestResult {
    /// The name of the setting.
    pub setting: String,
    /// The host of the URL.
    pub host: String,
    /// The form of the message; empty for a heartbeat.
    pub format: String,
    /// Why the receiver was not reached.
    pub error: Option<String>,
}

impl Notifier {
    /// `tried` is the revision of the last request. A request whose results cannot be written is not sent again.
    pub(super) async fn answer_trial(&self, view: &View, receivers: &Receivers, tried: &mut Option<u64>) {
        let Some((data, revision)) = ledger::stored(view, NAME) else {
            return;
        };

        if !data[RESULTS].is_null() || tried.replace(revision) == Some(revision) {
            return;
        }

        let mut outcomes = Vec::new();

        for (setting, receiver) in [(NOTIFY, &receivers.notify), (HEARTBEAT, &receivers.heartbeat)] {
            let Some(receiver) = receiver else { continue };

            let mut outcome = ReceiverTestResult {
                setting: setting.to_owned(),
                ..ReceiverTestResult::default()
            };

            outcome.error = match receivers.is_copy {
                true => {
                    Some("this cluster is a copy, which sends nothing; see the setting copy-of".to_owned())
                }
                false => self
                    .try_out(receiver, &mut outcome)
                    .await
                    .err()
                    .map(|error| error.to_string()),
            };

            outcomes.push(outcome);
        }

        let data = json!({RESULTS: json!(outcomes).to_string()});

        if let Err(error) = ledger::write(&self.client, NAME, data, Some(revision)).await {
            tracing::warn!(
                error = error.to_string(),
                "cannot record the result of a test of the notifications"
            );
        }
    }

    async fn try_out(
        &self,
        receiver: &NotificationReceiver,
        outcome: &mut ReceiverTestResult,
    ) -> Result<(), DeliveryError> {
        let destination = ReceiverEndpoint::of(receiver, &self.client).await?;
        destination.host().clone_into(&mut outcome.host);

        if outcome.setting == HEARTBEAT {
            return destination.send(None, &self.client, &self.cluster).await;
        }

        formats::word(destination.format).clone_into(&mut outcome.format);

        let id = AlertId {
            name: formats::TEST.to_owned(),
            subject: String::new(),
            severity: "warning".to_owned(),
        };

        let alert = Alert::new(
            id,
            "this is a test from kontiki notify test",
            "nothing to do",
            Timestamp::now(),
        );

        self.post(
            &destination,
            &self.name(receiver),
            &Notification {
                new: vec![alert],
                ..Notification::default()
            },
        )
        .await
    }
}
