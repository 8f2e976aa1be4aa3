//! The interface between the server and the code that administers the cluster: its members, upgrades, backups and keys.

use access::UserInfo;
use bytes::Bytes;
use futures::future::BoxFuture;
use schema::Tree;
use std::net::IpAddr;

/// Executes the administrative requests of a server that is a member of a cluster.
pub trait ClusterAdministration: Send + Sync {
    /// Executes a request that the server has authenticated and authorized.
    fn execute(&self, request: AdminRequest) -> BoxFuture<'_, AdminResponse>;

    /// Answers a host that joins. The server has not checked its token, because checking one counts as a use of it.
    fn join(&self, request: JoinRequest) -> BoxFuture<'_, JoinResponse>;
}

/// What the method and the path of an administrative request ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminOperation {
    /// `GET members`
    ListMembers,
    /// `DELETE members/ID`
    RemoveMember(u64),
    /// `POST transfer-leader`
    TransferLeader,
    /// `GET feature-level`
    FeatureLevels,
    /// `POST feature-level`
    CommitUpgrade,
    /// `POST token-draft`
    DraftToken,
    /// `POST keys`
    Keys,
    /// `POST backups`
    Backups,
    /// `POST restore`
    Restore,
    /// `GET restore`
    RestoreProgress,
}

/// A request whose user may execute the operation.
pub struct AdminRequest {
    /// What the user asks for.
    pub operation: AdminOperation,
    /// The decoded query.
    pub parameters: Vec<(String, String)>,
    /// The arguments of the operation in JSON; empty if it has none.
    pub body: Bytes,
}

/// The outcome of an [`AdminRequest`].
pub struct AdminResponse {
    /// The body of the response.
    pub result: Result<Tree, FailureStatus>,
    /// What the audit log records in the place of the bodies, which can contain keys.
    pub annotations: Vec<(String, String)>,
}

/// The request of a server or a witness that joins the cluster.
pub struct JoinRequest {
    /// Whether the host asks for the certificate of a witness, and not for the keys of a server.
    pub is_witness: bool,
    /// The bearer token; empty if the request has none.
    pub token: String,
    /// The query as it has arrived.
    pub query: String,
    /// The address of the host.
    pub peer: Option<IpAddr>,
}

/// The outcome of a [`JoinRequest`].
pub struct JoinResponse {
    /// The body of the response.
    pub result: Result<Tree, FailureStatus>,
    /// The holder of the token, for the audit log; `None` if the token is unknown.
    pub user: Option<UserInfo>,
}

/// A `Status` whose field `code` is the HTTP code of the response.
#[derive(Debug)]
pub struct FailureStatus(pub Tree);
