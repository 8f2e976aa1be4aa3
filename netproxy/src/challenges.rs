//! The open HTTP-01 challenges of ACME (RFC 8555, section 8.3). The leader writes them into one Secret, and the ingress proxy
//! of every node answers them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::CacheChange;
use json_tree::{Value, json};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::views::UntypedObject;

/// The name of the Secret, in the namespace of the ingress proxy.
pub const SECRET: &str = "acme-challenges";
/// The path of a challenge without its token.
pub const PATH: &str = "/.well-known/acme-challenge/";
const KEY: &str = "challenges.json";

/// One challenge. Nodes of other versions read this format.
#[derive(Debug, Serialize, Deserialize)]
pub struct AcmeChallenge {
    /// The host that the authority validates.
    pub host: String,
    /// The last segment of the path.
    pub token: String,
    /// The body of the response.
    pub answer: String,
}

/// The challenges that a proxy answers.
#[derive(Debug, Default)]
pub struct AcmeChallenges(RwLock<Vec<AcmeChallenge>>);

/// The Secret with these challenges.
pub fn secret(challenges: &[AcmeChallenge]) -> Value {
    let encoded = STANDARD.encode(serde_json::to_vec(challenges).expect("plain data"));
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": SECRET}, "data": {KEY: encoded}})
}

impl AcmeChallenges {
    /// Takes a change of any Secret in the namespace of the ingress proxy.
    pub fn on_change(&self, change: &CacheChange<'_, UntypedObject>) {
        if change.latest().metadata.name == SECRET {
            let open = change.new.and_then(|secret| decode(secret)).unwrap_or_default();
            *self.0.write() = open;
        }
    }

    /// The body for a request that belongs to an open challenge. Other tokens may be those of another client of ACME.
    pub fn answer(&self, host: &str, path: &str) -> Option<String> {
        let token = path.strip_prefix(PATH)?;
        let open = self.0.read();

        open.iter()
            .find(|open| open.token == token && open.host == host)
            .map(|open| open.answer.clone())
    }
}

fn decode(secret: &UntypedObject) -> Option<Vec<AcmeChallenge>> {
    serde_json::from_slice(&STANDARD.decode(secret.data.get(KEY)?).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use controller_runtime::{Cache, ObjectKey};

    use super::*;

    #[test]
    fn a_challenge_is_answered_for_its_host_while_it_is_open() {
        let secrets = Cache::<UntypedObject>::new();
        let challenges = Arc::new(AcmeChallenges::default());
        let following = challenges.clone();
        secrets.on_change(move |change| following.on_change(change));

        let open = AcmeChallenge {
            host: "a.example".into(),
            token: "t".into(),
            answer: "t.key".into(),
        };

        secrets.insert(json_tree::from_value(secret(&[open])).expect("a Secret"));
        secrets.insert(UntypedObject::default());
        let answer = |host, token| challenges.answer(host, &format!("{PATH}{token}"));
        assert_eq!(answer("a.example", "t").as_deref(), Some("t.key"));
        assert_eq!([answer("b.example", "t"), answer("a.example", "u")], [None, None]);
        secrets.remove(&ObjectKey::new("", SECRET));
        assert_eq!(answer("a.example", "t"), None);
    }
}
