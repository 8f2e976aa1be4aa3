//! The account and the ledger for one authority. They are in a Secret, so that the next leader continues with both.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Client, ObjectKey, ObjectPath, failure};
use json_tree::json;
use netproxy::views::UntypedObject;
use serde::{Deserialize, Serialize};

use crate::certificate::digest;
use crate::inputs::SECRETS;
use crate::ledger::OrderLedger;

/// Not the namespace of the ingress proxy, whose Secrets every node can read.
const NAMESPACE: &str = "kube-system";
const KEY: &str = "account-and-orders";

/// Servers of other versions read this format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeState {
    /// The credentials in JSON.
    pub account: Option<String>,
    pub ledger: OrderLedger,
}

impl AcmeState {
    pub async fn load(client: &Client, directory: &str) -> Result<Self, String> {
        let key = key(directory);
        let secret = read_secret(client, &key).await;

        let secret =
            secret.map_err(|error| format!("cannot read the Secret {key}: {}", failure::message(&error)))?;

        let Some(secret) = secret else {
            return Ok(Self::default());
        };

        let bytes = secret
            .data
            .get(KEY)
            .and_then(|text| STANDARD.decode(text).ok())
            .unwrap_or_default();

        serde_json::from_slice(&bytes)
            .map_err(|_| format!("the Secret {key} is damaged; delete it to get a new account"))
    }

    pub async fn save(&self, client: &Client, directory: &str) -> Result<(), String> {
        let key = key(directory);
        let encoded = STANDARD.encode(serde_json::to_vec(self).expect("plain data"));
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": key.name}, "data": {KEY: encoded}});

        let applied = client
            .apply(
                &SECRETS,
                ObjectPath::namespaced(NAMESPACE, &key.name),
                "kontiki-acme",
                &secret,
            )
            .await;

        applied
            .map(drop)
            .map_err(|error| format!("cannot write the Secret {key}: {}", failure::message(&error)))
    }
}

/// Asks the API. A cache could still lack the result of the last order, which would then be repeated.
pub async fn read_secret(client: &Client, key: &ObjectKey) -> Result<Option<UntypedObject>, kube::Error> {
    if key.name.is_empty() {
        return Ok(None);
    }

    match client.get(&SECRETS, &key.namespace, &key.name).await {
        Err(error) if failure::is_not_found(&error) => Ok(None),
        read => read.map(Some),
    }
}

fn key(directory: &str) -> ObjectKey {
    ObjectKey::new(
        NAMESPACE,
        format!("kontiki-acme-{:.12}", digest(directory.as_bytes())),
    )
}
