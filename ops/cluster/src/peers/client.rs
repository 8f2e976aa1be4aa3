//! The client of the administrative endpoints. It connects to one server, with the join token or as the user of a kubeconfig.

use std::path::Path;
use std::time::Duration;

use access::text_file::{self, TextFileError};
use command::failure::{Failure, FailureCode, FailureContext as _, with_causes};
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Bytes;
use json_tree::Value;
use kontiki_backup::folder::Backup;
use kontiki_backup::request::{BackupReport, BackupRequest};
use kontiki_backup::restore::{RestoreError, ServerRestoreRequest, ServerRestoreResponse};
use kontiki_backup::schedule::SavedImages;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::members::{ListedMember, MemberList, MemberRole};
use super::restore::RestoreProgress;
use super::token_connection::TokenConnection;
use super::upgrade::FeatureLevels;
use super::{previous_release, wire};
use crate::keys::rotation::{KeyReport, KeyRequest};
use crate::kubeconfig::KubeconfigClient;
use crate::server_token::TokenDraft;

const STATUS: &str = "/kontiki/v1/status";
const MEMBERS: &str = "/kontiki/v1/members";
const TRANSFER_LEADER: &str = "/kontiki/v1/transfer-leader";
const FEATURE_LEVEL: &str = "/kontiki/v1/feature-level";
const TOKEN_DRAFT: &str = "/kontiki/v1/token-draft";
const KEYS: &str = "/kontiki/v1/keys";
const BACKUPS: &str = "/kontiki/v1/backups";
const RESTORE: &str = "/kontiki/v1/restore";

/// How long a server may take to answer. An election and a membership change fit into this.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// How long a command waits for servers that are just starting.
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_PAUSE: Duration = Duration::from_millis(500);

/// The administrator's client for the members, upgrades, backups and keys of a cluster. Each method fails if the server does not
/// answer or refuses the request.
pub struct AdminClient(Connection);

enum Connection {
    Token(TokenConnection),
    Kubeconfig(Box<KubeconfigClient>),
}

impl AdminClient {
    /// Creates a client from the URL of a server and a file that contains the join token.
    pub fn with_token_file(url: &str, token_file: &Path) -> Result<Self, Failure> {
        let token = text_file::read(token_file).map_err(|error| {
            let kind = match &error {
                TextFileError::Unreadable { source, .. } => Some(source.kind()),
                TextFileError::NotText { .. } => None,
            };

            let code = match kind {
                Some(std::io::ErrorKind::PermissionDenied) => FailureCode::Permission,
                Some(std::io::ErrorKind::NotFound) => FailureCode::NotFound,
                _ => FailureCode::Other,
            };

            Failure::new(code, "cannot read the join token")
                .why(with_causes(&error))
                .fix("run this command as root on a server, or select a cluster with --kubeconfig FILE, --name LOCAL or --token-file FILE")
        })?;

        Ok(Self(Connection::Token(TokenConnection::new(url, &token)?)))
    }

    /// Creates a client that acts as the user of a kubeconfig.
    pub fn with_kubeconfig(remote: KubeconfigClient) -> Self {
        Self(Connection::Kubeconfig(Box::new(remote)))
    }

    /// The health of the cluster as the server sees it, also without a quorum.
    pub async fn status(&self) -> Result<Value, Failure> {
        let response = self
            .0
            .send(&Method::GET, STATUS, Bytes::new(), Some(ANSWER_MAX))
            .await?;

        if response.status() == StatusCode::NOT_FOUND {
            let what = format!("{} is not a Kontiki server", self.0.server());
            let fix = "select another cluster with --local, --context or --kubeconfig";
            return Err(Failure::new(FailureCode::NotFound, what).fix(fix));
        }

        wire::decode_response(&self.0.accept(response)?)
    }

    /// The servers of the cluster, also without a quorum.
    pub async fn list(&self) -> Result<MemberList, Failure> {
        self.ask(&Method::GET, MEMBERS).await
    }

    /// The servers of the cluster, for a command that cannot work without a quorum. The lack of one is a failure with `code`.
    pub async fn with_quorum(&self, code: FailureCode) -> Result<MemberList, Failure> {
        let deadline = Instant::now() + QUORUM_WAIT_MAX;

        loop {
            let membership = self.list().await?;

            if membership.reaches_majority() {
                return Ok(membership);
            }

            if Instant::now() >= deadline {
                let silent = membership
                    .members
                    .iter()
                    .filter(|member| member.reachable == Some(false));

                let silent: Vec<String> = silent.map(ListedMember::label).collect();

                return Err(Failure::new(code, "the cluster has no quorum, and this command needs one")
                    .why(format!("the contacted server does not reach {}", silent.join(", ")))
                    .fix("start or connect them, or ask one of them with --server; only if their data is lost: kontiki recover"));
            }

            sleep(POLL_PAUSE).await;
        }
    }

    /// Waits until a server has joined and is a voter.
    pub async fn joined(&self, name: &str, within: Duration) -> Result<ListedMember, Failure> {
        let deadline = Instant::now() + within;

        loop {
            let membership = self.list().await?;
            let found = membership.find_one(name)?;

            if let Some(voter) = found.filter(|member| member.role != MemberRole::Learner) {
                return Ok(voter.clone());
            }

            if Instant::now() >= deadline {
                let state = if found.is_some() {
                    "caught up with the log"
                } else {
                    "joined the cluster"
                };

                return Err(Failure::new(
                    FailureCode::TimedOut,
                    format!("{name} has not {state} within {within:?}"),
                )
                .fix("start it with: kontiki server --join URL --token-file FILE; a witness with `kontiki witness`"));
            }

            sleep(POLL_PAUSE).await;
        }
    }

    /// Removes a server from the cluster.
    pub async fn remove(&self, member: &ListedMember) -> Result<(), Failure> {
        self.0
            .ask(&Method::DELETE, &format!("{MEMBERS}/{}", member.id))
            .await
            .map(drop)
    }

    /// Makes the server transfer its leadership. Returns whether it was the leader.
    pub async fn transfer_leader(&self) -> Result<bool, Failure> {
        self.ask(&Method::POST, TRANSFER_LEADER).await
    }

    /// The feature levels of the cluster.
    pub async fn feature_levels(&self) -> Result<FeatureLevels, Failure> {
        let members = self.list().await?;
        let levels: FeatureLevels = self.ask(&Method::GET, FEATURE_LEVEL).await?;
        Ok(levels.with_names(&members))
    }

    /// Raises the feature level to the highest one that the asked server supports, unless it is raised already.
    pub async fn commit_upgrade(&self) -> Result<FeatureLevels, Failure> {
        let members = self.with_quorum(FailureCode::Conflict).await?;
        let levels: FeatureLevels = self.ask(&Method::POST, FEATURE_LEVEL).await?;
        Ok(levels.with_names(&members))
    }

    pub(crate) async fn draft_token(&self) -> Result<TokenDraft, Failure> {
        wire::decode_response(&self.post(TOKEN_DRAFT, Bytes::new()).await?)
    }

    /// Sends a request about the encryption keys, the CAs or the signing key.
    pub async fn keys(&self, request: KeyRequest) -> Result<KeyReport, Failure> {
        self.execute(KEYS, &request).await
    }

    /// The backups of the server.
    pub async fn backup_report(&self) -> Result<BackupReport, Failure> {
        self.execute(BACKUPS, &BackupRequest::Report).await
    }

    /// Writes a manual backup into a directory on the host of the server.
    pub async fn create_backup(&self, dir: &Path) -> Result<Backup, Failure> {
        self.execute(BACKUPS, &BackupRequest::Create(dir.to_owned()))
            .await
    }

    /// Adds the pushed images to the manual backup with this name.
    pub async fn save_images(&self, dir: &Path, backup: &str) -> Result<SavedImages, Failure> {
        self.execute(BACKUPS, &BackupRequest::Images(dir.to_owned(), backup.to_owned()))
            .await
    }

    /// Requests a restore, and waits until its objects are written.
    pub async fn restore(
        &self,
        request: &ServerRestoreRequest,
    ) -> Result<ServerRestoreResponse, RestoreError> {
        let unconfirmed = |failure| RestoreError::Unconfirmed { failure };
        let sent = self.0.send(&Method::POST, RESTORE, encode(request)?, None).await;
        let response = sent.map_err(unconfirmed)?;

        if let Ok(error) = serde_json::from_slice(response.body()) {
            return Err(error);
        }

        let is_refused = response.status().is_client_error();

        match self.0.accept(response) {
            Ok(body) => wire::decode_response(&body).map_err(unconfirmed),
            Err(failure) if is_refused => Err(RestoreError::NothingRestored { failure }),
            Err(failure) => Err(unconfirmed(failure)),
        }
    }

    /// How far the download of a restore is, if the server that answers knows that.
    pub async fn restore_progress(&self, id: &str) -> Option<String> {
        let path = format!("{RESTORE}?id={id}");
        let response = self.0.send(&Method::GET, &path, Bytes::new(), None).await.ok()?;
        let RestoreProgress { line } = serde_json::from_slice(response.body()).ok()?;
        (!line.is_empty()).then_some(line)
    }

    async fn ask<T: DeserializeOwned>(&self, method: &Method, path: &str) -> Result<T, Failure> {
        wire::decode_response(&self.0.ask(method, path).await?)
    }

    async fn execute<T: DeserializeOwned>(&self, path: &str, request: &impl Serialize) -> Result<T, Failure> {
        let request = encode(request)?;
        let response = self.post(path, request.clone()).await?;

        if previous_release::is_refusal(&response) {
            let path = previous_release::path_with(path, &request);
            return previous_release::decode_response(&self.post(&path, Bytes::new()).await?);
        }

        wire::decode_response(&response)
    }

    /// Sends a request that may take long, and does not repeat it.
    async fn post(&self, path: &str, body: Bytes) -> Result<Bytes, Failure> {
        self.0.accept(self.0.send(&Method::POST, path, body, None).await?)
    }
}

impl Connection {
    fn server(&self) -> &str {
        match self {
            Self::Token(connection) => connection.server(),
            Self::Kubeconfig(remote) => remote.server(),
        }
    }

    /// Repeats a request while the server cannot execute it.
    async fn ask(&self, method: &Method, path: &str) -> Result<Bytes, Failure> {
        // This also waits for a server that is starting, as that on the host of the command may be.
        if let Self::Token(connection) = self {
            return connection.ask(method, path, ANSWER_MAX).await;
        }

        let deadline = Instant::now() + ANSWER_MAX;

        loop {
            let response = self.send(method, path, Bytes::new(), Some(ANSWER_MAX)).await?;

            if response.status() != StatusCode::SERVICE_UNAVAILABLE || Instant::now() >= deadline {
                return self.accept(response);
            }

            sleep(POLL_PAUSE).await;
        }
    }

    /// Sends a request once, and returns any response.
    async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        within: Option<Duration>,
    ) -> Result<Response<Bytes>, Failure> {
        let remote = match self {
            Self::Token(connection) => return connection.send(method, path, body, within).await,
            Self::Kubeconfig(remote) => remote,
        };

        // A load balancer may lead the next attempt to another server.
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONNECTION, "close");

        remote
            .ask(
                request.body(body.into()).step("cannot encode the request")?,
                within,
            )
            .await
    }

    /// The body of a successful response, or else the failure that the response means.
    fn accept(&self, response: Response<Bytes>) -> Result<Bytes, Failure> {
        if response.status() == StatusCode::OK {
            return Ok(response.into_body());
        }

        match self {
            Self::Token(connection) => Err(connection.refusal(&response)),
            Self::Kubeconfig(remote) => Err(wire::failure_of(remote.server(), &response)),
        }
    }
}

fn encode(request: &impl Serialize) -> Result<Bytes, Failure> {
    serde_json::to_vec(request)
        .map(Bytes::from)
        .step("cannot encode the request")
}
