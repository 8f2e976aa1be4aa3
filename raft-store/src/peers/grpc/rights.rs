//! What the certificate of a witness does not allow.
//!
//! A witness votes and replicates, and for a moment it may lead. It never has a reason to propose a write, to change the
//! membership for another member, or to read the history.

use proto::peer::AdmitRequest;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use tonic::{Request, Status};

use super::WITNESS_NAME;

/// The client of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    Server,
    Witness,
}

impl Caller {
    /// `chain` has been verified. A certificate that cannot be read gets the fewer rights.
    pub(super) fn of(chain: Option<&[CertificateDer<'_>]>) -> Self {
        let name = ServerName::try_from(WITNESS_NAME).expect("a name of letters");
        match chain.and_then(|chain| ParsedCertificate::try_from(chain.first()?).ok()) {
            Some(leaf) if rustls::client::verify_server_name(&leaf, &name).is_err() => Self::Server,
            _ => Self::Witness,
        }
    }
}

/// Returns a request for admission, unless a witness sends it for another member or as a server.
pub(super) fn admissible(request: Request<AdmitRequest>) -> Result<AdmitRequest, Status> {
    match request.get_ref() {
        AdmitRequest { envelope: Some(envelope), member: None, witness: Some(witness) }
            if witness.id == envelope.from =>
        {
            Ok(request.into_inner())
        }
        _ => from_server(request),
    }
}

/// Returns the message of a request that only a server may send.
pub(super) fn from_server<T>(request: Request<T>) -> Result<T, Status> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Server) => Ok(request.into_inner()),
        _ => Err(Status::failed_precondition("the certificate of a witness does not allow this request")),
    }
}
