//! The ConfigMap with the state of the rotations.
//!
//! | Entry | Content |
//! |---|---|
//! | `state` | the generations with their keys, encrypted like a Secret, so that only a server can read or change them |
//! | `sealed-with` | the mark of that encryption key |
//! | `server-ID` | the step that a server or a witness uses |
//! | `certificate-…`, `token-…` | a client that was last seen with a credential of the old generation |
//!
//! Within `state`, the peers' authority is encrypted again with its own keys. An export does not open it, and a cluster that
//! was restored or recovered keeps the authority that it has got then.

use std::collections::BTreeMap;

use access::credential_uses::{CredentialUse, TimedCredentialUse};
use access::pki::{KeyGeneration, KeyLineage, RotationPhase, SigningLineages};
use access::seal::{AssociatedData, Keyring, OsRandom};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use command::failure::{Failure, FailureCode};
use controller_runtime::{Client, ObjectPath, PatchKind, ResourceType, failure};
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s::k8s_openapi::api::core::v1::ConfigMap;
use raft_store::{MemberId, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{RotationSubject, SigningKeys};

pub(super) const NAMESPACE: &str = "kube-system";
pub(super) const NAME: &str = "kontiki-signing-keys";
const STATE: &str = "state";
const SEALED_WITH: &str = "sealed-with";

const BOND: AssociatedData<'_> = AssociatedData {
    resource: "signing-keys",
    namespace: NAMESPACE,
    name: NAME,
    uid: "",
};

/// Number of clients of one rotation in the ConfigMap, which may have 1 MiB. Others follow as these switch.
const CLIENTS_MAX: usize = 400;
/// Length of the part of an entry's name that names its client. A name may have 253 characters.
const CLIENT_NAME_MAX: usize = 240;

/// The ConfigMap as it was read.
#[derive(Default)]
pub(super) struct RotationRecord {
    /// `None` if it does not exist.
    version: Option<String>,
    data: BTreeMap<String, String>,
}

/// The content of the entry `state`.
#[derive(Serialize, Deserialize)]
struct SealedKeys {
    succession: SigningLineages,
    /// The generations of the peers' authority, once for each trusted key.
    peers: Vec<String>,
}

/// What a server uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ServerConfirmation {
    serial: u64,
    /// The authorities of the peers that it trusts.
    peers: Vec<String>,
    /// The node in its process.
    pub(super) node: Option<String>,
    /// Since when it signs tokens as it does now.
    pub(super) tokens_since: Timestamp,
}

impl ServerConfirmation {
    pub(super) fn of(
        state: &SigningKeys,
        before: Option<&Self>,
        node: Option<String>,
        now: Timestamp,
    ) -> Self {
        let steps = state.succession.tokens_serial..=state.succession.serial;
        let unchanged = before.filter(|before| steps.contains(&before.serial));
        let tokens_since = unchanged.map_or(now, |before| before.tokens_since);

        Self {
            serial: state.succession.serial,
            peers: peers(state),
            node,
            tokens_since,
        }
    }

    /// That of a witness, which has only the authorities of the peers and signs no tokens.
    pub(super) fn of_witness(serial: u64, peers: &KeyLineage) -> Self {
        Self {
            serial,
            peers: ids(peers),
            node: None,
            tokens_since: Timestamp::UNIX_EPOCH,
        }
    }

    pub(super) fn is_for(&self, state: &SigningKeys) -> bool {
        self.serial == state.succession.serial && self.peers == peers(state)
    }
}

impl RotationRecord {
    pub(super) async fn read(client: &Client) -> Result<Self, Failure> {
        match client
            .get::<ConfigMap>(&ResourceType::of::<ConfigMap>(), NAMESPACE, NAME)
            .await
        {
            Ok(map) => Ok(Self {
                version: map.metadata.resource_version,
                data: map.data.unwrap_or_default(),
            }),
            Err(error) if failure::is_not_found(&error) => Ok(Self::default()),
            Err(error) => Err(unavailable(&error)),
        }
    }

    /// The ConfigMap as this server has it, which costs no request.
    pub(super) fn in_view(view: &View) -> Option<Self> {
        let (object, revision) = apiserver::stored::own_config_map(view, NAME)?;
        let map: ConfigMap = json_tree::from_value(object).unwrap_or_default();

        Some(Self {
            version: Some(revision.to_string()),
            data: map.data.unwrap_or_default(),
        })
    }

    /// The state, if it can be decrypted. `own_peers` opens the part of the peers, or else takes its place.
    pub(super) fn open(&self, keyring: &Keyring, own_peers: &KeyLineage) -> Option<SigningKeys> {
        let SealedKeys { succession, peers } = opened(keyring, self.data.get(STATE)?)?;
        let open_with = |known: &KeyGeneration| peers.iter().find_map(|text| opened(&carrier(known), text));

        let peers = own_peers
            .trusted()
            .find_map(open_with)
            .unwrap_or_else(|| own_peers.clone());

        Some(SigningKeys { succession, peers })
    }

    /// Fails if there is a state, which the caller could not open.
    pub(super) fn check_absent(&self) -> Result<(), Failure> {
        if !self.data.contains_key(STATE) {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            format!("cannot decrypt the ConfigMap {NAMESPACE}/{NAME}"),
        )
        .why("it was changed, or this server lacks its encryption key")
        .fix("delete it; a server that has taken part in a rotation writes it again"))
    }

    pub(super) fn is_sealed_with(&self, keyring: &Keyring) -> bool {
        self.data.get(SEALED_WITH) == Some(&Keyring::mark(&keyring.current()))
    }

    /// Replaces the state. Returns `false` if the ConfigMap has changed since it was read.
    pub(super) async fn write(
        &self,
        client: &Client,
        state: &SigningKeys,
        keyring: &Keyring,
    ) -> Result<bool, Failure> {
        let metadata = json!({"name": NAME, "resourceVersion": self.version});
        let data = self.with(state, keyring).data;
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
        let maps = ResourceType::of::<ConfigMap>();

        let written = match self.version {
            Some(_) => {
                client
                    .update(&maps, ObjectPath::namespaced(NAMESPACE, NAME), &object)
                    .await
            }
            None => {
                client
                    .create(&maps, ObjectPath::collection_in(NAMESPACE), &object)
                    .await
            }
        };

        match written {
            Ok(_) => Ok(true),
            Err(error) if failure::is_conflict(&error) || failure::is_already_exists(&error) => Ok(false),
            Err(error) => Err(unavailable(&error)),
        }
    }

    fn with(&self, state: &SigningKeys, keyring: &Keyring) -> Self {
        let mut data = self.data.clone();

        for subject in RotationSubject::ALL
            .into_iter()
            .filter(|subject| state.lineage(*subject).phase() != RotationPhase::Switched)
        {
            data.retain(|name, _| !name.starts_with(prefix(subject)));
        }

        let peers = state
            .peers
            .trusted()
            .map(|known| sealed(&carrier(known), &state.peers))
            .collect();

        data.insert(SEALED_WITH.to_owned(), Keyring::mark(&keyring.current()));

        data.insert(
            STATE.to_owned(),
            sealed(
                keyring,
                &SealedKeys {
                    succession: state.succession.clone(),
                    peers,
                },
            ),
        );

        Self {
            version: self.version.clone(),
            data,
        }
    }

    pub(super) fn confirmation(&self, server: MemberId) -> Option<ServerConfirmation> {
        serde_json::from_str(self.data.get(&format!("server-{server}"))?).ok()
    }

    /// The clients that were last seen with a credential of the old generation.
    pub(super) fn clients(&self, subject: RotationSubject) -> Vec<CredentialUse> {
        self.noted(subject).map(|noted| noted.sighting).collect()
    }

    fn noted(&self, subject: RotationSubject) -> impl Iterator<Item = TimedCredentialUse> {
        let entries = self
            .data
            .iter()
            .filter(move |(name, _)| name.starts_with(prefix(subject)));

        entries.filter_map(|(_, text)| serde_json::from_str(text).ok())
    }

    /// Adds the clients with an old credential, and removes those that have since worked with a new one.
    pub(super) async fn note(
        &self,
        client: &Client,
        rotation: (RotationSubject, &KeyLineage),
        sightings: &[TimedCredentialUse],
    ) -> Result<(), Failure> {
        let changes = self.changes(rotation, sightings, Timestamp::now());

        if changes.is_empty() {
            Ok(())
        } else {
            patch(client, json!(changes)).await
        }
    }

    fn changes(
        &self,
        (subject, lineage): (RotationSubject, &KeyLineage),
        sightings: &[TimedCredentialUse],
        now: Timestamp,
    ) -> BTreeMap<String, Option<String>> {
        let new = lineage.signing.name();
        let former: Vec<_> = lineage.former().iter().map(KeyGeneration::name).collect();

        let entry = |noted: &TimedCredentialUse| {
            let name: String = URL_SAFE_NO_PAD
                .encode(&noted.sighting.client)
                .chars()
                .take(CLIENT_NAME_MAX)
                .collect();

            format!("{}{name}", prefix(subject))
        };

        let before: BTreeMap<_, _> = self.noted(subject).map(|noted| (entry(&noted), noted)).collect();
        let mut after = before.clone();
        after.retain(|_, known| now < known.sighting.expires);
        let valid = sightings.iter().filter(|noted| now < noted.sighting.expires);
        let (switched, old): (Vec<_>, Vec<_>) = valid.partition(|noted| noted.sighting.signer == new);

        for noted in old
            .into_iter()
            .filter(|noted| !former.contains(&noted.sighting.signer))
        {
            let name = entry(noted);

            let mut noted = TimedCredentialUse {
                used: None,
                ..noted.clone()
            };

            if let Some(known) = after.get(&name) {
                noted.shown = noted.shown.max(known.shown);
                noted.sighting.expires = noted.sighting.expires.max(known.sighting.expires);
            } else if after.len() >= CLIENTS_MAX {
                continue;
            }

            after.insert(name, noted);
        }

        for noted in switched {
            let name = entry(noted);

            if after
                .get(&name)
                .is_some_and(|known| Some(known.shown) < noted.used)
            {
                after.remove(&name);
            }
        }

        let removed = before
            .keys()
            .filter(|name| !after.contains_key(*name))
            .map(|name| (name.clone(), None));

        let written = after
            .iter()
            .filter(|(name, noted)| before.get(*name) != Some(*noted));

        removed
            .chain(written.map(|(name, noted)| (name.clone(), Some(json!(noted).to_string()))))
            .collect()
    }
}

pub(super) async fn confirm(
    client: &Client,
    server: MemberId,
    confirmation: &ServerConfirmation,
) -> Result<(), Failure> {
    patch(
        client,
        json!({format!("server-{server}"): json!(confirmation).to_string()}),
    )
    .await
}

pub(super) fn unavailable(error: &kube::Error) -> Failure {
    Failure::new(
        FailureCode::Unavailable,
        "the cluster did not confirm the request",
    )
    .why(failure::message(error))
    .fix("see `kontiki status`, and repeat the command")
}

async fn patch(client: &Client, data: Value) -> Result<(), Failure> {
    let maps = ResourceType::of::<ConfigMap>();
    let patch = json!({"data": data});

    let patched = client
        .patch(
            &maps,
            ObjectPath::namespaced(NAMESPACE, NAME),
            PatchKind::Merge,
            &patch,
        )
        .await;

    patched.map(drop).map_err(|error| unavailable(&error))
}

fn prefix(subject: RotationSubject) -> &'static str {
    match subject {
        RotationSubject::Authority => "certificate-",
        RotationSubject::TokenKey => "token-",
    }
}

fn peers(state: &SigningKeys) -> Vec<String> {
    ids(&state.peers)
}

fn ids(lineage: &KeyLineage) -> Vec<String> {
    lineage
        .trusted()
        .map(|generation| generation.id.clone())
        .collect()
}

fn carrier(authority: &KeyGeneration) -> Keyring {
    Keyring::derived(authority.key.as_bytes(), "kontiki peer authority transport")
}

fn sealed(keyring: &Keyring, value: &impl Serialize) -> String {
    let plain = serde_json::to_vec(value).expect("texts and numbers");
    STANDARD.encode(keyring.seal(BOND, &plain, &mut OsRandom))
}

fn opened<T: DeserializeOwned>(keyring: &Keyring, text: &str) -> Option<T> {
    serde_json::from_slice(&keyring.open(BOND, &STANDARD.decode(text).ok()?).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use access::pki::CertificateAuthority;

    use super::*;

    fn first(name: &str) -> KeyLineage {
        KeyLineage::new(KeyGeneration::of(
            CertificateAuthority::create(name, Timestamp::now())
                .unwrap()
                .issued(),
        ))
    }

    fn switched(mut lineage: KeyLineage) -> KeyLineage {
        lineage.introduce(lineage.signing.successor("new", Timestamp::now()).unwrap());
        lineage.switch();
        lineage
    }

    #[test]
    fn exported_keys_open_everything_but_the_authority_of_the_peers() {
        let keyring = Keyring::generate(&mut OsRandom);
        let before = first("peers");
        let cluster = first("old");
        let front_proxy = cluster.clone();
        let tokens = cluster.clone();

        let succession = SigningLineages {
            serial: 2,
            tokens_serial: 0,
            cluster,
            front_proxy,
            tokens,
        };

        let state = SigningKeys {
            succession,
            peers: switched(before.clone()),
        };

        let record = RotationRecord::default().with(&state, &keyring);

        assert!(
            record.open(&keyring, &before) == Some(state.clone()),
            "a server that has missed both steps"
        );

        let restored = first("peers");

        assert!(
            record.open(&keyring, &restored)
                == Some(SigningKeys {
                    peers: restored.clone(),
                    ..state
                })
        );

        assert!(record.open(&Keyring::generate(&mut OsRandom), &before).is_none());
    }

    /// Records sightings, each with its client, its signer and its second. The signer `connected` is the new one, without a use.
    fn see(
        record: &mut RotationRecord,
        lineage: &KeyLineage,
        seen: &[(&str, &str, i64)],
        now: i64,
    ) -> Vec<String> {
        let at = |second| Timestamp::from_second(second).unwrap();

        let noted = |(client, signer, second): &(&str, &str, i64)| TimedCredentialUse {
            sighting: CredentialUse {
                client: (*client).to_owned(),
                signer: signer.replace("connected", "new"),
                expires: at(3600),
                pod: None,
            },
            shown: at(*second),
            used: (*signer != "connected").then(|| at(*second)),
        };

        let sightings: Vec<TimedCredentialUse> = seen.iter().map(noted).collect();

        for (name, text) in record.changes((RotationSubject::Authority, lineage), &sightings, at(now)) {
            record.data.remove(&name);
            record.data.extend(text.map(|text| (name, text)));
        }

        record
            .clients(RotationSubject::Authority)
            .into_iter()
            .map(|known| known.client)
            .collect()
    }

    #[test]
    fn a_client_is_recorded_until_it_shows_a_new_credential_or_its_old_one_expires() {
        let lineage = switched(first("old"));
        let mut record = RotationRecord::default();
        let mut see = |seen: &[(&str, &str, i64)], now| see(&mut record, &lineage, seen, now);

        assert_eq!(
            see(&[("a", "old", 1), ("b", "old", 1), ("c", "new", 1)], 9),
            ["a", "b"]
        );

        assert_eq!(see(&[("a", "new", 2)], 9), ["b"]);
        let many: Vec<String> = (0..2 * CLIENTS_MAX).map(|number| number.to_string()).collect();

        assert_eq!(
            see(
                &many.iter().map(|name| (&**name, "old", 3)).collect::<Vec<_>>(),
                9
            )
            .len(),
            CLIENTS_MAX
        );

        assert!(see(&[], 3600).is_empty());
    }

    #[test]
    fn only_later_work_with_a_new_credential_removes_a_client() {
        let lineage = switched(first("old"));
        let mut record = RotationRecord::default();
        let mut see = |seen: &[(&str, &str, i64)]| see(&mut record, &lineage, seen, 9);
        assert_eq!(see(&[("a", "old", 1)]), ["a"]);

        assert_eq!(
            see(&[("a", "connected", 2)]),
            ["a"],
            "the health check of a load balancer"
        );

        assert_eq!(see(&[("a", "old", 4)]), ["a"]);

        assert_eq!(
            see(&[("a", "new", 3)]),
            ["a"],
            "another server records an earlier use later"
        );

        assert_eq!(see(&[("a", "new", 5), ("a", "old", 6)]), ["a"]);
        assert!(see(&[("a", "new", 8), ("a", "old", 7)]).is_empty());
    }
}
