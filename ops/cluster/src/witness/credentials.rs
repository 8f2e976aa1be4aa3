//! The certificate of a witness and the authorities that it trusts, in its files and in its TLS connections.
//!
//! | File | Content |
//! |---|---|
//! | `pki/peer.pem` | the certificate with its chain and its key, so that one rename replaces them together |
//! | `pki/peer-ca.crt` | the trusted authorities of the peers, without their keys |
//! | `pki/step` | the last step of a rotation that the witness has taken |
//! | `members.json` | the voters, which it asks for admission |

use std::path::{Path, PathBuf};
use std::sync::Arc;

use access::pki::{
    PeerCertificates, RequestKey, TrustedRoots, WitnessCertificate, certificates, is_endorsed, is_rotated,
    is_signed_by, renewal,
};
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use jiff::Timestamp;
use raft_store::MemberId;
use raft_store::peers::Member;
use serde::{Deserialize, Serialize};
use values::command_line;

use crate::data_dir::required::{are_certificates, unusable};
use crate::peers::enrolment::{WitnessEnrolment, WitnessGrant, WitnessJoinResponse};
use crate::peers::join::KnownMember;

const CERTIFICATE: &str = "pki/peer.pem";
const AUTHORITIES: &str = "pki/peer-ca.crt";
const STEP: &str = "pki/step";
pub(super) const MEMBERS: &str = "members.json";

/// The credentials of a running witness.
pub(super) struct WitnessCredentials {
    dir: PathBuf,
    name: String,
    step: u64,
    authorities: String,
    certificate: WitnessCertificate,
    material: Arc<PeerCertificates>,
    /// The key for which a certificate was requested.
    next_key: Option<RequestKey>,
}

/// The answer of a witness to a grant. Versions exchange it as JSON, so each field has a default.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct GrantReceipt {
    /// The name under which commands show the witness.
    pub(super) name: String,
    /// The public key in PEM format, if the witness needs a new certificate.
    pub(super) public_key: Option<String>,
    /// Why the witness has not taken the grant.
    pub(super) refusal: Option<String>,
}

pub(super) fn exist(dir: &Path) -> bool {
    dir.join(CERTIFICATE).exists()
}

/// Fetches the first certificate. Its file is written last: its presence means that the others are complete.
pub(super) async fn enrol(dir: &Path, enrolment: &WitnessEnrolment) -> Result<(), Failure> {
    let key = RequestKey::generate().step("cannot create a key")?;
    let WitnessJoinResponse { grant, members } = enrolment.ask(&key.public_pem()).await?;

    let chain = grant
        .chain
        .ok_or("it has no certificate")
        .step("cannot read the answer of the server")?;

    write_private(
        &dir.join(MEMBERS),
        &serde_json::to_string(&members).expect("texts and numbers"),
    )?;

    write_private(&dir.join(AUTHORITIES), &grant.authorities)?;
    write_private(&dir.join(STEP), &format!("{}\n", grant.step))?;
    write_private(&dir.join(CERTIFICATE), &(chain + &key.pem()))
}

/// The voters that the cluster had at the enrolment, or when the witness last ran.
pub(super) fn introduced(dir: &Path) -> Vec<Member> {
    let text = std::fs::read(dir.join(MEMBERS)).unwrap_or_default();
    let members: Vec<KnownMember> = serde_json::from_slice(&text).unwrap_or_default();
    members.into_iter().map(Member::from).collect()
}

/// The advice for a witness that cannot start with its files.
pub(super) fn join_again(dir: &Path, member: Option<MemberId>) -> String {
    let member = member.map_or("NAME".to_owned(), |member| member.to_string());
    let remove = command_line!("kontiki member remove {}", member);
    let clean = command_line!("rm -r {}", dir);

    format!(
        "while both servers run, remove the witness on one of them: {remove}\n\
         then join again with a token of `kontiki token create --role witness`, after: {clean}"
    )
}

impl WitnessCredentials {
    pub(super) fn read(dir: &Path, name: &str) -> Result<Self, Failure> {
        let read = |file: &str| std::fs::read_to_string(dir.join(file)).unwrap_or_default();

        let flaw = |file: &str, member| {
            let path = dir.join(file);
            let failure = unusable(&path, !path.exists());

            failure
                .why("the witness needs it for its connections to the servers")
                .fix(join_again(dir, member))
        };

        let certificate =
            WitnessCertificate::from_pem(&read(CERTIFICATE)).ok_or_else(|| flaw(CERTIFICATE, None))?;

        let member = Some(MemberId(certificate.member()));
        let authorities = read(AUTHORITIES);

        if !are_certificates(&authorities) {
            return Err(flaw(AUTHORITIES, member));
        }

        if certificate.expires() <= Timestamp::now() {
            return Err(Failure::new(
                FailureCode::Conflict,
                "the certificate of this witness has expired",
            )
            .why(format!(
                "it ended {:.0}, and no server accepts it any more",
                certificate.expires()
            ))
            .fix(format!(
                "correct the clock if it is wrong; otherwise, {}",
                join_again(dir, member)
            )));
        }

        let material = PeerCertificates::of_witness(&authorities, &certificate)
            .step("cannot use the peer certificate")?;

        Ok(Self {
            dir: dir.to_owned(),
            name: name.to_owned(),
            // The next grant writes a lost file again.
            step: read(STEP).trim().parse().unwrap_or_default(),
            authorities,
            certificate,
            material: Arc::new(material),
            next_key: None,
        })
    }

    pub(super) fn member(&self) -> MemberId {
        MemberId(self.certificate.member())
    }

    pub(super) fn material(&self) -> Arc<PeerCertificates> {
        self.material.clone()
    }

    /// Stores and uses what is new in a grant, and asks for a certificate if one is due. It blocks.
    pub(super) fn take(&mut self, grant: &WitnessGrant, now: Timestamp) -> GrantReceipt {
        let taken = self.trust(grant).and_then(|()| self.replace(grant));

        let (public_key, refusal) = match taken.and_then(|()| self.request(now)) {
            Ok(public_key) => (public_key, None),
            Err(failure) => (None, Some(failure.summary())),
        };

        GrantReceipt {
            name: self.name.clone(),
            public_key,
            refusal,
        }
    }

    /// A server that lags takes no step back, and no member can introduce an authority that the present one has not signed.
    fn trust(&mut self, grant: &WitnessGrant) -> Result<(), Failure> {
        let refusal = |why| Err(Failure::new(FailureCode::Conflict, "the witness refuses the CAs").why(why));

        if grant.step < self.step {
            return refusal("it has taken a later step of a rotation");
        }

        if grant.authorities != self.authorities {
            if !is_endorsed(&self.authorities, &grant.authorities, &grant.links) {
                return refusal("they do not follow from those that it trusts");
            }

            write_private(&self.dir.join(AUTHORITIES), &grant.authorities)?;

            self.material
                .adopt(&grant.authorities, &self.certificate)
                .step("cannot use the CAs")?;

            self.authorities.clone_from(&grant.authorities);
            tracing::info!(step = grant.step, "using a step of a rotation");
        }

        if grant.step > self.step {
            write_private(&self.dir.join(STEP), &format!("{}\n", grant.step))?;
            self.step = grant.step;
        }

        Ok(())
    }

    fn replace(&mut self, grant: &WitnessGrant) -> Result<(), Failure> {
        const WHAT: &str = "the witness refuses the new certificate";

        // Without a key, the witness has restarted since its request, and asks again.
        let Some(chain) = &grant.chain else {
            return Ok(());
        };

        let Some(key) = &self.next_key else {
            return Ok(());
        };

        let text = format!("{chain}{}", key.pem());

        let certificate =
            WitnessCertificate::from_pem(&text).filter(|read| read.member() == self.certificate.member());

        let certificate = certificate.ok_or("it is for another key or member").step(WHAT)?;

        if !TrustedRoots::new(&certificates(&self.authorities)).accepts_client(&certificates(chain)) {
            return Err("it is not valid now; compare the clocks").step(WHAT);
        }

        write_private(&self.dir.join(CERTIFICATE), &text)?;
        self.material.adopt(&self.authorities, &certificate).step(WHAT)?;
        tracing::info!(expires = %certificate.expires(), "renewed the certificate of this witness");
        self.certificate = certificate;
        self.next_key = None;
        Ok(())
    }

    fn request(&mut self, now: Timestamp) -> Result<Option<String>, Failure> {
        let signer = certificates(&self.authorities).into_iter().next();

        let is_current = signer.is_some_and(|signer| is_signed_by(self.certificate.leaf(), &signer))
            && now < renewal(self.certificate.expires())
            && exist(&self.dir)
            && !is_rotated(&self.dir.join("pki"), &self.dir.join(CERTIFICATE));

        if is_current {
            return Ok(None);
        }

        let key = self
            .next_key
            .take()
            .map_or_else(RequestKey::generate, Ok)
            .step("cannot create a key")?;

        Ok(Some(self.next_key.insert(key).public_pem()))
    }
}

#[cfg(test)]
mod tests {
    use access::pki::{CertificateAuthority, KeyGeneration, KeyLineage};
    use jiff::SignedDuration;

    use super::*;
    use crate::peers::enrolment::PeerAuthorities;

    const MEMBER: MemberId = MemberId(8);

    fn first() -> PeerAuthorities {
        let authority = CertificateAuthority::create("kontiki-peers", Timestamp::now()).unwrap();

        PeerAuthorities {
            step: 0,
            peers: KeyLineage::new(KeyGeneration::of(authority.issued())),
        }
    }

    fn enrolled(dir: &Path, server: &PeerAuthorities) -> WitnessCredentials {
        let key = RequestKey::generate().unwrap();
        let grant = server.certify(MEMBER, &key.public_pem()).unwrap();
        write_private(&dir.join(AUTHORITIES), &grant.authorities).unwrap();
        write_private(&dir.join(CERTIFICATE), &(grant.chain.unwrap() + &key.pem())).unwrap();
        WitnessCredentials::read(dir, "w").unwrap()
    }

    /// Plays the part of the leader at a time, and returns whether the certificate was renewed.
    fn visit(witness: &mut WitnessCredentials, server: &PeerAuthorities, now: Timestamp) -> bool {
        let receipt = witness.take(&server.grant(), now);
        assert_eq!(receipt.refusal, None);

        let Some(key) = receipt.public_key else {
            return false;
        };

        let receipt = witness.take(&server.certify(MEMBER, &key).unwrap(), Timestamp::now());
        assert_eq!((receipt.refusal, receipt.public_key), (None, None));
        true
    }

    #[test]
    fn a_certificate_is_renewed_before_its_end_with_a_new_key() {
        let dir = tempfile::tempdir().unwrap();
        let server = first();
        let now = Timestamp::now();
        let mut witness = enrolled(dir.path(), &server);
        let key = |witness: &WitnessCredentials| access::pki::key_id(witness.certificate.leaf());
        let before = key(&witness);
        let day = SignedDuration::from_hours(24);
        assert!(!visit(&mut witness, &server, now + day * 274));
        assert!(visit(&mut witness, &server, now + day * 276));
        assert_ne!(key(&witness), before);

        assert_eq!(
            key(&WitnessCredentials::read(dir.path(), "w").unwrap()),
            key(&witness)
        );
    }

    #[test]
    fn a_rotation_goes_forward_and_to_endorsed_authorities_only() {
        let dir = tempfile::tempdir().unwrap();
        let mut server = first();
        let now = Timestamp::now();
        let mut witness = enrolled(dir.path(), &server);
        let cluster = witness.material.cluster();
        let old = server.grant();

        server
            .peers
            .introduce(PeerCertificates::successor(&server.peers, now).unwrap());

        let steps: [fn(&mut KeyLineage); 3] = [|_| {}, KeyLineage::switch, KeyLineage::finish];

        for (step, renews) in steps.into_iter().zip([false, true, false]) {
            step(&mut server.peers);
            server.step += 1;
            assert_eq!(visit(&mut witness, &server, now), renews, "step {}", server.step);
            witness = WitnessCredentials::read(dir.path(), "w").unwrap();
            assert!(witness.take(&old, now).refusal.is_some(), "an earlier step");
        }

        assert_eq!(witness.material.cluster(), cluster);

        for foreign in [old, first().grant()] {
            assert!(
                witness
                    .take(&WitnessGrant { step: 9, ..foreign }, now)
                    .refusal
                    .is_some()
            );
        }

        assert_eq!(witness.authorities, server.peers.signing.certificate);
    }
}
