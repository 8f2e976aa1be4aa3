//! What the certificate of a witness does not allow.
//!
//! A witness votes and replicates, and for a moment it may lead. It never has a reason to propose a write, to change the
//! membership for another member, or to read the history. Its certificate names its number, so that its rights end with its
//! membership. A server is not limited in this way: it has the key of the authority, and can issue any certificate.

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use tonic::{Request, Status};

use super::WITNESS_NAME;
use crate::member_id::MemberId;
use crate::peers::PeerRequest;

/// The owner of the certificate at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerRole {
    Server,
    Witness(MemberId),
    /// The certificate cannot be read, and allows nothing.
    Unknown,
}

impl PeerRole {
    /// `chain` has been verified. The common name of a witness ends with `:` and its number.
    pub(super) fn of(chain: Option<&[CertificateDer<'_>]>) -> Self {
        let read = || {
            let leaf = chain?.first()?;
            let name = ServerName::try_from(WITNESS_NAME).expect("a name of letters");

            if rustls::client::verify_server_name(&ParsedCertificate::try_from(leaf).ok()?, &name).is_err() {
                return Some(Self::Server);
            }

            Some(Self::Witness(MemberId(
                listener::common_name(leaf)?.rsplit_once(':')?.1.parse().ok()?,
            )))
        };

        read().unwrap_or(Self::Unknown)
    }

    pub(super) fn of_request<T>(request: &Request<T>) -> Self {
        request.extensions().get().copied().unwrap_or(Self::Unknown)
    }

    /// Whether it may receive what is meant for a member.
    pub(super) fn may_answer_for(self, member: MemberId) -> bool {
        self == Self::Server || self == Self::Witness(member)
    }

    /// Refuses a witness that was removed, or that sends a message in the name of another member.
    pub(super) fn check_sender(
        self,
        from: u64,
        is_removed: impl FnOnce(MemberId) -> bool,
    ) -> Result<(), Status> {
        match self {
            Self::Server => Ok(()),
            Self::Witness(id) if id.0 != from => Err(not_allowed()),
            Self::Witness(id) if is_removed(id) => Err(Status::failed_precondition(
                "this witness was removed from the cluster, and its certificate is no longer accepted",
            )),
            Self::Witness(_) => Ok(()),
            Self::Unknown => Err(not_allowed()),
        }
    }

    pub(super) fn check(
        self,
        request: &PeerRequest,
        is_removed: impl FnOnce(MemberId) -> bool,
    ) -> Result<(), Status> {
        let from = request.envelope().map_or(0, |envelope| envelope.from);

        match request {
            _ if self == Self::Server => Ok(()),
            PeerRequest::Propose(_) | PeerRequest::Remove(_) | PeerRequest::History(_) => Err(not_allowed()),
            PeerRequest::Admit(admit)
                if admit.member.is_some()
                    || admit.witness.as_ref().is_none_or(|witness| witness.id != from) =>
            {
                Err(not_allowed())
            }
            // From the reply, a witness learns that it was removed. It contains no object.
            PeerRequest::ReadIndex(_) => self.check_sender(from, |_| false),
            _ => self.check_sender(from, is_removed),
        }
    }
}

fn not_allowed() -> Status {
    Status::failed_precondition("the certificate of a witness does not allow this request")
}
