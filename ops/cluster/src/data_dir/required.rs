//! The files that cannot be created again without harm: what makes each of them whole, and how to get it back.
//!
//! Generating a replacement would let the start succeed, but would invalidate credentials or leave Secrets unreadable.
//! Unless a file can be repaired, the start is therefore refused until the file is back or the administrator has explicitly
//! accepted the loss. What is left of an abandoned file is renamed, never deleted.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use access::pki::{CertificateSummary, IssuedCertificate, JoinToken, RenewableCertificate, RequestKey};
use access::seal::Keyring;
use command::failure::{Failure, FailureCode, FailureContext};

/// The extension of the file with which an administrator gives up a key for good.
const LOST: &str = "lost";

const FROM_SERVER: &str =
    "copy the file from another server of the cluster, or from a copy of the data directory";

/// Files that belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredFiles {
    /// The CA of the cluster.
    Authority,
    /// The CA with which servers accept each other.
    PeerAuthority,
    /// The key that signs the tokens of service accounts.
    TokenKey,
    /// The keys that encrypt Secrets.
    EncryptionKey,
    /// The token with which servers join.
    JoinToken,
    /// The key of a worker node.
    HostKey,
}

/// A needed file that cannot be used.
#[derive(Debug)]
pub struct UnusableFile {
    needed: RequiredFiles,
    path: PathBuf,
    /// What is wrong with its content; `None` if it is missing.
    damage: Option<&'static str>,
}

impl RequiredFiles {
    /// The paths in the data directory.
    pub fn files(self) -> &'static [&'static str] {
        match self {
            Self::Authority => &["pki/ca.crt", "pki/ca.key"],
            Self::PeerAuthority => &["pki/peer-ca.crt", "pki/peer-ca.key"],
            Self::TokenKey => &["pki/service-account.key"],
            Self::EncryptionKey => &[super::ENCRYPTION_KEY],
            Self::JoinToken => &["join-token"],
            Self::HostKey => &["host.key"],
        }
    }

    /// Reads the files, and returns the first one that cannot be used.
    ///
    /// # Errors
    /// A file exists and cannot be read.
    pub fn flaw(self, dir: &Path) -> Result<Option<UnusableFile>, Failure> {
        let mut contents = Vec::new();

        let flaw = |name: &str, damage| {
            Ok(Some(UnusableFile {
                needed: self,
                path: dir.join(name),
                damage,
            }))
        };

        for name in self.files() {
            let path = dir.join(name);

            let bytes = match std::fs::read(&path) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::NotFound => return flaw(name, None),
                Err(error) => return Err(unreadable(&path, &error)),
            };

            let text = access::text_file::decode(&bytes).unwrap_or_default();

            if let Some(damage) = self.damage(&text, &contents) {
                return flaw(
                    name,
                    Some(if bytes.is_empty() {
                        "the file is empty"
                    } else {
                        damage
                    }),
                );
            }

            contents.push(text);
        }

        Ok(None)
    }

    /// Removes the marks of files that were given up and then put back. They would let a later loss pass unnoticed.
    pub(crate) fn unmark(self, dir: &Path) {
        for name in self.files() {
            // There usually is none.
            let _ = std::fs::remove_file(dir.join(name).with_added_extension(LOST));
        }
    }

    /// `before` has the files that precede this one.
    fn damage(self, text: &str, before: &[String]) -> Option<&'static str> {
        const NO_KEY: &str = "it contains no complete private key";

        let (is_whole, damage) = match (self, before) {
            (Self::Authority | Self::PeerAuthority, [certificate]) => {
                let Some(issued) = IssuedCertificate::from_pem(certificate.as_bytes(), text.as_bytes())
                else {
                    return Some(NO_KEY);
                };

                (
                    RenewableCertificate::of(&issued).is_ok(),
                    "it is not the key of the certificate beside it",
                )
            }
            (Self::Authority | Self::PeerAuthority, _) => {
                (are_certificates(text), "it contains no complete certificate")
            }
            (Self::TokenKey, _) => (
                access::tokens::TokenSigningKey::from_pem(text.as_bytes()).is_some(),
                NO_KEY,
            ),
            (Self::HostKey, _) => (RequestKey::from_pem(text).is_some(), NO_KEY),
            // Only the provider can check the keys that it has wrapped.
            (Self::EncryptionKey, _) if text.starts_with("kms ") => {
                (text.lines().count() > 1, "it contains no key")
            }
            (Self::EncryptionKey, _) => (
                Keyring::parse(text.as_bytes()).is_some(),
                "a key in it is incomplete",
            ),
            (Self::JoinToken, _) => (JoinToken::parse(text).is_some(), "it contains no complete token"),
        };

        (!is_whole).then_some(damage)
    }

    /// Why the files are not created again.
    fn purpose(self) -> &'static str {
        match self {
            Self::Authority => "a new CA would lock out every kubeconfig and every worker node",
            Self::PeerAuthority => "the other servers would not accept a new CA",
            Self::TokenKey => "a new key would invalidate the tokens of all service accounts",
            Self::EncryptionKey => "stored Secrets and backups are encrypted with its keys",
            Self::JoinToken => "a new token would invalidate those that other hosts and administrators have",
            Self::HostKey => "it binds the name of this node to this host",
        }
    }
}

impl UnusableFile {
    /// Whether the administrator has given up the file.
    pub fn is_given_up(&self) -> bool {
        self.path.with_added_extension(LOST).exists()
    }

    /// Whether a file is absent, rather than damaged.
    pub fn is_missing(&self) -> bool {
        self.damage.is_none()
    }

    /// Moves what is left of the files aside, so that new ones are created.
    pub(crate) fn give_up(&self, dir: &Path) -> Result<(), Failure> {
        // The join token contains the hash of the authority.
        let dependent = if self.needed == RequiredFiles::Authority {
            RequiredFiles::JoinToken.files()
        } else {
            &[]
        };

        let suffix = format!("old-{}", jiff::Timestamp::now().as_second());

        let left = self
            .needed
            .files()
            .iter()
            .chain(dependent)
            .map(|name| dir.join(name));

        for path in left.filter(|path| path.exists()) {
            let moved = std::fs::rename(&path, path.with_added_extension(&suffix));
            moved.step(&format!("cannot move {} aside", path.display()))?;
        }

        tracing::warn!(file = %self.path.display(), "creating a replacement for a file that is marked as lost");
        let mark = self.path.with_added_extension(LOST);
        std::fs::remove_file(&mark).step(&format!("cannot remove {}", mark.display()))
    }

    /// The refusal to start. `kubeconfig` is that of the administrator.
    pub fn failure(&self, kubeconfig: &Path) -> Failure {
        let path = self.path.display();
        let purpose = self.needed.purpose();

        let give_up =
            format!("if no copy exists anywhere, let the next start replace it: touch {path}.{LOST}");

        let exported = "the file of `kontiki backup export-keys` contains it too";

        let fix = match self.needed {
            RequiredFiles::Authority if self.path.ends_with("ca.crt") => format!(
                "{FROM_SERVER}\nevery kubeconfig contains it too: \
                 sed -n 's/.*certificate-authority-data: //p' {} | tr -d '\"' | base64 -d >{path}\n{give_up}",
                kubeconfig.display()
            ),
            RequiredFiles::Authority | RequiredFiles::TokenKey | RequiredFiles::JoinToken => {
                format!("{FROM_SERVER}; {exported}\n{give_up}")
            }
            RequiredFiles::PeerAuthority => {
                format!(
                    "{FROM_SERVER}\nif this is the only server, let the next start replace it: touch {path}.{LOST}"
                )
            }
            RequiredFiles::EncryptionKey => format!(
                "{FROM_SERVER}; {exported}\nif it is lost, {}start with --accept-unreadable-secrets, then delete the \
                 unreadable Secrets and create them again",
                if self.is_missing() { "" } else { "move it away, " }
            ),
            RequiredFiles::HostKey => format!("put the file back from a copy of this host\n{give_up}"),
        };

        unusable(&self.path, self.damage.is_none())
            .why(
                self.damage
                    .map_or_else(|| purpose.to_owned(), |damage| format!("{damage}; {purpose}")),
            )
            .fix(fix)
    }
}

/// The first line of the refusal for a file.
pub(crate) fn unusable(path: &Path, is_missing: bool) -> Failure {
    let (code, state) = if is_missing {
        (FailureCode::Conflict, "missing")
    } else {
        (FailureCode::Other, "damaged")
    };

    Failure::new(code, format!("{} is {state}", path.display()))
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    let code = if error.kind() == ErrorKind::PermissionDenied {
        FailureCode::Permission
    } else {
        FailureCode::Other
    };

    Failure::new(code, format!("cannot read {}", path.display()))
        .why(error)
        .fix(format!(
            "see its type and its owner: ls -ld {}; `dmesg` shows errors of the disk",
            path.display()
        ))
}

/// Whether a text contains certificates, of which the last one is complete too.
pub(crate) fn are_certificates(text: &str) -> bool {
    CertificateSummary::from_pem(text.as_bytes()).is_some()
        && text.matches("-----BEGIN").count() == text.matches("-----END").count()
}
