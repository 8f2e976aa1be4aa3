//! The credentials that clients have shown, so that a rotation can name the clients that still use the old authority or key.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

/// Number of sightings that are remembered between two calls of [`CredentialUses::take`]. This is about 1 MiB.
const CLIENTS_MAX: usize = 4096;

/// A credential that a client has shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialUse {
    /// The client, in words for an administrator.
    pub client: String,
    /// The name of the authority, or the id of the key, that has signed the credential.
    pub signer: String,
    /// When the credential expires.
    pub expires: Timestamp,
    /// The uid of the pod with which the credential ends.
    pub pod: Option<String>,
}

/// A sighting with its times. Servers record sightings in any order, so only the times say which one is later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedCredentialUse {
    /// The client and its credential.
    #[serde(flatten)]
    pub sighting: CredentialUse,
    /// When the credential was last shown.
    pub shown: Timestamp,
    /// When it was last shown for work, which a health check or an open connection is not.
    #[serde(skip)]
    pub used: Option<Timestamp>,
}

/// The last sighting of each client with each signer. Clones share them.
#[derive(Clone, Default)]
pub struct CredentialUses(Arc<Mutex<BTreeMap<(String, String), TimedCredentialUse>>>);

impl CredentialUses {
    /// Notes that a client works with a credential.
    pub fn note(&self, sighting: CredentialUse) {
        let now = Timestamp::now();

        self.merge(TimedCredentialUse {
            sighting,
            shown: now,
            used: Some(now),
        });
    }

    /// Notes that a client is connected with a credential. That does not show that it has given up another one.
    pub fn note_connected(&self, sighting: CredentialUse) {
        self.merge(TimedCredentialUse {
            sighting,
            shown: Timestamp::now(),
            used: None,
        });
    }

    /// Returns the sightings since the last call.
    pub fn take(&self) -> Vec<TimedCredentialUse> {
        std::mem::take(&mut *self.known()).into_values().collect()
    }

    /// Gives back sightings that were taken and not used. Later ones of the same clients stay.
    pub fn put_back(&self, taken: Vec<TimedCredentialUse>) {
        taken.into_iter().for_each(|noted| self.merge(noted));
    }

    /// Forgets the clients whose description begins with a text.
    pub fn forget(&self, prefix: &str) {
        self.known().retain(|(client, _), _| !client.starts_with(prefix));
    }

    /// Whether there are no sightings to take.
    pub fn is_empty(&self) -> bool {
        self.known().is_empty()
    }

    fn merge(&self, noted: TimedCredentialUse) {
        let key = (noted.sighting.client.clone(), noted.sighting.signer.clone());
        let mut known = self.known();

        if let Some(before) = known.get_mut(&key) {
            let used = before.used.max(noted.used);

            if before.shown <= noted.shown {
                *before = noted;
            }

            before.used = used;
        } else if known.len() < CLIENTS_MAX {
            known.insert(key, noted);
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<(String, String), TimedCredentialUse>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_hides_neither_a_use_nor_a_credential_of_another_signer() {
        let of = |signer: &str| CredentialUse {
            client: "a".to_owned(),
            signer: signer.to_owned(),
            expires: Timestamp::MAX,
            pod: None,
        };

        let sightings = CredentialUses::default();
        sightings.note(of("old"));
        sightings.note_connected(of("old"));
        sightings.note_connected(of("new"));
        let taken = sightings.take();

        let uses: Vec<_> = taken
            .iter()
            .map(|noted| (&*noted.sighting.signer, noted.used.is_some()))
            .collect();

        assert_eq!(uses, [("new", false), ("old", true)]);
    }
}
