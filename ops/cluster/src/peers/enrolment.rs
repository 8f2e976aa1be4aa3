//! The first certificate of a witness: how a server issues it, and the client of the witness.
//!
//! The answer contains no key and no token. [`crate::witness`] has the later certificates.

use std::path::Path;
use std::time::Duration;

use access::pki::{JoinToken, KeyLineage, PkiError, SigningLineages, WitnessCertificate};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use command::failure::{Failure, FailureCode, FailureContext};
use http::Method;
use raft_store::peers::grpc::{PEER_NAME, WITNESS_NAME};
use raft_store::{MemberId, Store};
use serde::{Deserialize, Serialize};

use super::join::{self, KnownMember};
use super::token_connection::TokenConnection;
use crate::clock;

const PATH: &str = "/kontiki/v1/witness";
const NEW_TOKEN: &str = "create one on a server: kontiki token create --role witness";

/// How long a server may take to answer. It may still be starting.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// The cluster that a witness joins.
pub struct WitnessEnrolment(TokenConnection);

/// What a server gives to a witness. Texts are in PEM format. Versions exchange it as JSON, so each field has a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WitnessGrant {
    /// The number of steps of rotations so far.
    pub(crate) step: u64,
    /// The certificates of the trusted authorities of the peers. The first one signs.
    pub(crate) authorities: String,
    /// Leads from each earlier authority to the next one.
    pub(crate) links: String,
    /// A new certificate of the witness with its chain, if it has asked for one.
    pub(crate) chain: Option<String>,
}

/// The answer to a witness that joins.
#[derive(Serialize, Deserialize)]
pub(crate) struct WitnessJoinResponse {
    pub(crate) grant: WitnessGrant,
    pub(crate) members: Vec<KnownMember>,
}

/// The authorities of the peers, as the files of a server have them.
pub(crate) struct PeerAuthorities {
    pub(crate) step: u64,
    pub(crate) peers: KeyLineage,
}

impl WitnessEnrolment {
    /// Parses the URL of a server and a token for witnesses.
    ///
    /// # Errors
    /// The URL is invalid, or the token is not one for witnesses.
    pub fn new(url: &str, token: &str) -> Result<Self, Failure> {
        Self::check_token(token)?;
        TokenConnection::new(url, token).map(Self)
    }

    /// Refuses the tokens of other roles.
    ///
    /// # Errors
    /// The token is not one for witnesses.
    pub fn check_token(token: &str) -> Result<(), Failure> {
        let why = match JoinToken::parse(token) {
            Some(token) if token.is_for_witness() => return Ok(()),
            Some(_) => "it is one for servers, and would give this host all keys of the cluster",
            None => "it is incomplete, or one for worker nodes",
        };

        Err(
            Failure::new(FailureCode::Usage, "the token is not one for witnesses")
                .why(why)
                .fix(NEW_TOKEN),
        )
    }

    /// Asks for a certificate for a public key in PEM format. That uses the token once.
    pub(crate) async fn ask(&self, public_key: &str) -> Result<WitnessJoinResponse, Failure> {
        clock::check(self.0.server()).await?;
        let path = format!("{PATH}?{}", URL_SAFE_NO_PAD.encode(public_key));

        let body = self
            .0
            .ask(&Method::POST, &path, ANSWER_MAX)
            .await
            .map_err(|failure| match failure.code() {
                code if code == FailureCode::Permission as u8 => {
                    failure.fix(format!("check --join, or {NEW_TOKEN}"))
                }
                _ => failure,
            })?;

        serde_json::from_slice(&body).step("cannot read the answer of the server")
    }
}

impl PeerAuthorities {
    /// Reads them from the data directory of a server. A rotation writes the number of a step last, so the authorities are
    /// never older than the number.
    pub(crate) fn read(dir: &Path) -> Result<Self, PkiError> {
        let pki = dir.join("pki");
        let step = SigningLineages::read(&pki)?.map_or(0, |succession| succession.serial);

        Ok(Self {
            step,
            peers: SigningLineages::peers(&pki)?,
        })
    }

    /// The grant without a certificate.
    pub(crate) fn grant(&self) -> WitnessGrant {
        WitnessGrant {
            step: self.step,
            authorities: self.peers.bundle(),
            links: self.peers.links(),
            chain: None,
        }
    }

    /// The grant with a certificate for a public key in PEM format.
    pub(crate) fn certify(&self, witness: MemberId, public_key: &str) -> Result<WitnessGrant, PkiError> {
        let names = [PEER_NAME, WITNESS_NAME].map(str::to_owned);
        let now = jiff::Timestamp::now();
        let chain = WitnessCertificate::sign(&self.peers.signing, (witness.0, public_key), &names, now)?;

        Ok(WitnessGrant {
            chain: Some(chain),
            ..self.grant()
        })
    }
}

/// A short name for the public key in the query. Only the witness with its private key can use the certificate.
pub(super) fn claimant(query: &str) -> String {
    URL_SAFE_NO_PAD.encode(aws_lc_rs::digest::digest(
        &aws_lc_rs::digest::SHA256,
        query.as_bytes(),
    ))
}

/// The answer for the public key in the query. The caller sends it only for a valid token.
pub(super) fn answer(dir: &Path, store: &Store, query: &str) -> Result<WitnessJoinResponse, Failure> {
    let authorities = PeerAuthorities::read(dir)
        .map_err(|error| Failure::new(FailureCode::Unavailable, "cannot read the peer CA").why(error))?;

    let key = URL_SAFE_NO_PAD.decode(query).unwrap_or_default();

    let grant = authorities
        .certify(join::new_id(), &String::from_utf8_lossy(&key))
        .map_err(|_| Failure::new(FailureCode::Usage, "the query is not a public key"))?;

    Ok(WitnessJoinResponse {
        grant,
        members: join::known_members(store),
    })
}
