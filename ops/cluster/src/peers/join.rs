//! Joining a cluster: the answer with the keys that all servers share, and the client of a joining server.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use access::pki::{CertificateAuthority, IssuedCertificate, JoinToken, SigningLineages, cluster_id};
use apiserver::RuleDigests;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use http::Method;
use raft_store::peers::Member;
use raft_store::{Env, MemberId, Store};
use serde::{Deserialize, Serialize};
use values::command_line;

use super::token_connection::TokenConnection;
use crate::clock;
use crate::skew::{self, JoiningRole, VERSION};

const PATH: &str = "/kontiki/v1/join";
/// The query of a member that needs only the other members.
pub(super) const WITHOUT_KEYS: &str = "keys=false";
/// The certificate that identifies the cluster to its servers.
const PEER_AUTHORITY: &str = "pki/peer-ca.crt";

/// The files that all servers share, relative to a server's data directory. They grant full control of the cluster.
const SHARED: [&str; 7] = [
    "pki/ca.crt",
    "pki/ca.key",
    PEER_AUTHORITY,
    "pki/peer-ca.key",
    "pki/service-account.key",
    "encryption.key",
    "join-token",
];

/// The shared files that a cluster has from its first rotation on.
const ROTATED: [&str; 2] = ["pki/succession.json", "pki/peer-succession.json"];
/// The settings of the cluster. The data directories of early releases lack it.
const SETTINGS: &str = crate::config::cluster::FILE;
/// How long a server may take to answer. It may still be starting.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// The client with which a new server fetches the shared files and the members from a server of the cluster.
pub struct JoinClient {
    client: TokenConnection,
}

/// The data that a joining server receives.
#[derive(Serialize, Deserialize)]
struct JoinBundle {
    /// The shared files by path, in base64.
    files: BTreeMap<String, String>,
    members: Vec<KnownMember>,
    /// The version of the server.
    version: String,
    /// Those that the server enforces. Kontiki 0.5 does not send them.
    rules: Option<RuleDigests>,
}

/// A member that a newcomer can call.
#[derive(Serialize, Deserialize)]
pub(crate) struct KnownMember {
    id: u64,
    address: String,
}

impl From<KnownMember> for Member {
    /// A caller does not need the role.
    fn from(KnownMember { id, address }: KnownMember) -> Self {
        Self {
            id,
            address,
            is_witness: false,
        }
    }
}

impl JoinClient {
    /// Parses the URL of a server and a join token.
    ///
    /// # Errors
    /// The URL or the token is invalid.
    pub fn new(url: &str, token: &str) -> Result<Self, Failure> {
        let client = TokenConnection::new(url, token)?;

        if client.token().is_for_witness() {
            return Err(
                Failure::new(FailureCode::Usage, "the token is not one for servers")
                    .why("it is one for witnesses")
                    .fix("create one on a server: kontiki token create --role server"),
            );
        }

        Ok(Self { client })
    }

    /// `HOST:PORT` of the server to join.
    pub fn server(&self) -> &str {
        self.client.server()
    }

    /// Writes the shared files into an empty data directory. A directory that contains them already must belong to this
    /// cluster.
    pub(super) async fn prepare(&self, dir: &Path) -> Result<(), Failure> {
        if dir.join("pki/ca.crt").exists() {
            return self.check_belongs(dir);
        }

        let bundle = fetch(&self.client, "").await?;
        clock::check(self.server()).await?;
        skew::check(JoiningRole::Server, self.server(), &bundle.version)?;

        let optional = [SETTINGS]
            .into_iter()
            .chain(ROTATED)
            .filter(|name| bundle.files.contains_key(*name));

        for name in optional.chain(SHARED) {
            let content = bundle.files.get(name).and_then(|text| STANDARD.decode(text).ok());
            let text = content.and_then(|bytes| String::from_utf8(bytes).ok());

            let text = text.ok_or_else(|| {
                Failure::new(FailureCode::Other, "the answer of the server is incomplete")
                    .why(format!("{name} is missing"))
            })?;

            // The authority's certificate is written last. Its presence means that the other files are complete.
            if name != SHARED[0] {
                write_private(&dir.join(name), &text)?;
            }
        }

        let authority = bundle
            .files
            .get(SHARED[0])
            .and_then(|text| STANDARD.decode(text).ok())
            .unwrap_or_default();

        write_private(&dir.join(SHARED[0]), &String::from_utf8_lossy(&authority))?;

        // The server may have taken a step of a rotation while it read the files.
        crate::succession::settle(dir)
    }

    /// The servers that already belong to the cluster.
    pub(super) async fn members(&self, dir: &Path) -> Result<Vec<Member>, Failure> {
        let members = self.fetch_again(dir).await?.members;
        Ok(members.into_iter().map(Member::from).collect())
    }

    /// The servers that a newcomer asks for admission. Fails if the one to join has other `rules`.
    ///
    /// They are compared only now that the keys are stored, so that the next attempt does not need another use of the token.
    pub(super) async fn admitting_members(
        &self,
        dir: &Path,
        rules: &RuleDigests,
    ) -> Result<Vec<Member>, Failure> {
        let bundle = self.fetch_again(dir).await?;

        if let Some(theirs) = &bundle.rules
            && theirs != rules
        {
            return Err(Failure::new(
                FailureCode::Conflict,
                "this server would enforce other rules than its cluster",
            )
            .why(format!(
                "it differs from {} in {}",
                self.server(),
                rules.differences(theirs).join(", ")
            ))
            .fix("give it the same flags and files as that server, and start it again"));
        }

        Ok(bundle.members.into_iter().map(Member::from).collect())
    }

    /// Waits until the server to join answers, and returns a failure if its cluster was recovered without this one.
    pub(super) async fn excluded(&self, dir: &Path) -> Option<Failure> {
        let bundle = self.fetch_again(dir).await.ok()?;

        let theirs = bundle
            .files
            .get(PEER_AUTHORITY)
            .and_then(|text| STANDARD.decode(text).ok())?;

        let ours = std::fs::read(dir.join(PEER_AUTHORITY)).ok()?;
        let id = |authority: &[u8]| cluster_id(&String::from_utf8_lossy(authority));

        (id(&theirs) != id(&ours)).then(|| {
            Failure::new(
                FailureCode::Conflict,
                "the cluster was recovered without this server",
            )
            .why(format!(
                "`kontiki recover` has replaced the cluster to which the data in {} belongs",
                dir.display()
            ))
            .fix(format!(
                "remove the data and join again: {}",
                command_line!("rm -r {}", dir)
            ))
        })
    }

    fn check_belongs(&self, dir: &Path) -> Result<(), Failure> {
        let read = |name: &str| std::fs::read(dir.join(name)).step("cannot read the cluster CA");
        let issued = IssuedCertificate::from_pem(&read(SHARED[0])?, &read(SHARED[1])?);
        let authority = issued.and_then(|issued| CertificateAuthority::from_issued(issued).ok());
        let ours = authority.is_some_and(|authority| self.client.token().is_for(&authority));

        // The token in the configuration may be from before a rotation.
        let token = self.client.token();
        let rotated = SigningLineages::read(&dir.join("pki")).ok().flatten();

        let is_earlier = rotated.is_some_and(|rotated| token.is_for_any(&rotated.cluster))
            || read("join-token").is_ok_and(|own| token.is(&String::from_utf8_lossy(&own)));

        if ours || is_earlier {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            format!("{} belongs to another cluster", dir.display()),
        )
        .why("its CA is not the one that the join token names")
        .fix("choose another --data-dir, or remove this one if its data is not needed"))
    }

    /// Asks with the join token that came with the shared files, because the given token may have been good for one use.
    /// If that one was replaced meanwhile, the given one may be the new one.
    async fn fetch_again(&self, dir: &Path) -> Result<JoinBundle, Failure> {
        let own = std::fs::read_to_string(dir.join("join-token"))
            .ok()
            .and_then(|text| JoinToken::parse(&text));

        if let Some(own) = own.filter(|own| own != self.client.token()) {
            match fetch(&self.client.with(own), WITHOUT_KEYS).await {
                Err(failure) if failure.code() == FailureCode::Permission as u8 => {}
                answer => return answer,
            }
        }

        fetch(&self.client, WITHOUT_KEYS).await
    }
}

async fn fetch(client: &TokenConnection, query: &str) -> Result<JoinBundle, Failure> {
    let path = if query.is_empty() {
        PATH.to_owned()
    } else {
        format!("{PATH}?{query}")
    };

    let body = client.ask(&Method::POST, &path, ANSWER_MAX).await?;
    serde_json::from_slice(&body).step("cannot read the answer of the server")
}

/// The shared files and the members. The caller sends them only for a valid token.
pub(super) fn answer(
    dir: &Path,
    store: &Store,
    rules: RuleDigests,
    query: &str,
) -> Result<json_tree::Value, Failure> {
    // The key for service account tokens is created while the server starts.
    let not_ready = |error| Failure::new(FailureCode::Unavailable, "not ready yet").why(error);
    let mut bundle = bundle(dir, store, rules).map_err(not_ready)?;

    if query == WITHOUT_KEYS {
        bundle.files.retain(|name, _| name == PEER_AUTHORITY);
    }

    Ok(json_tree::json!(bundle))
}

fn bundle(dir: &Path, store: &Store, rules: RuleDigests) -> std::io::Result<JoinBundle> {
    let mut files = BTreeMap::new();

    for name in SHARED {
        files.insert(name.to_owned(), STANDARD.encode(std::fs::read(dir.join(name))?));
    }

    for name in [SETTINGS].into_iter().chain(ROTATED) {
        if let Ok(content) = std::fs::read(dir.join(name)) {
            files.insert(name.to_owned(), STANDARD.encode(content));
        }
    }

    Ok(JoinBundle {
        files,
        members: known_members(store),
        version: VERSION.to_owned(),
        rules: Some(rules),
    })
}

/// The members that a newcomer asks for admission.
pub(crate) fn known_members(store: &Store) -> Vec<KnownMember> {
    // The membership may not have the present address of this server yet.
    let own = store.own_member();

    let members = store
        .members()
        .into_iter()
        .map(|member| own.clone().filter(|own| own.id == member.id).unwrap_or(member));

    let members = members.filter(|member| member.is_voter && !member.address.is_empty());

    let mut members: Vec<KnownMember> = members
        .map(|member| KnownMember {
            id: member.id.0,
            address: member.address,
        })
        .collect();

    if members.is_empty() {
        // The membership of a server that was alone so far does not contain its address.
        members.extend(store.own_member().map(|member| KnownMember {
            id: member.id.0,
            address: member.address,
        }));
    }

    members
}

/// The number for a member that joins. It is even, so that it differs from that of the founder.
pub(super) fn new_id() -> MemberId {
    MemberId((Env::system().random.next() >> 1) << 1)
}
