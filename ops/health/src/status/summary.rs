//! What a server reports about itself to the server that is asked for the status.
//!
//! Servers of two versions exchange it as JSON, so each field has a default, and a field never changes its meaning.

use apiserver::RuleDigests;
use jiff::Timestamp;
use kontiki_backup::request::BackupReport;
use serde::{Deserialize, Serialize};

use super::disks::ServerDisk;
use super::finding::HealthFinding;
use kontiki_cluster::peers::links::PeerLink;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ServerSummary {
    /// The findings that the server can decide alone.
    pub(super) findings: Vec<HealthFinding>,
    /// Whether it has contact with a leader.
    pub(super) has_leader: bool,
    pub(super) disks: Vec<ServerDisk>,
    /// The results of this server's probes of the other servers.
    pub(super) links: Vec<PeerLink>,
    /// `None` for a server that makes none.
    pub(super) backups: Option<BackupReport>,
    /// The end of its next certificate.
    pub(super) certificate_expires: Option<Timestamp>,
    /// `None` for a witness, and for a server of Kontiki 0.5.
    pub(super) rules: Option<RuleDigests>,
}
