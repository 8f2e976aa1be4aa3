//! The files with the generations of the authorities and of the key that signs tokens. They exist from the first rotation on.
//!
//! A step of a rotation first replaces these files. `ca.crt`, `ca.key` and the others then follow, so a crash between any two
//! writes is completed at the next start.

use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::lineage::{KeyGeneration, KeyLineage, certificates, key_id};
use super::token_key::TokenSigningKey;
use super::{IssuedCertificate, PkiError};
use crate::private_file;

const TOKEN_KEY: &str = "service-account.key";

/// The generations of everything that signs, except the authority of the peers. That one has its own file, because it is
/// not exported.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SigningLineages {
    /// The number of steps so far. A server never goes back to a lower one.
    pub serial: u64,
    /// The number of the last step that has changed `tokens`.
    pub tokens_serial: u64,
    /// The authority of the API, of users and of nodes.
    pub cluster: KeyLineage,
    /// The authority with which servers name users to aggregated API servers.
    pub front_proxy: KeyLineage,
    /// The key that signs the tokens of service accounts.
    pub tokens: KeyLineage,
}

impl SigningLineages {
    /// The name of the file.
    pub const FILE: &str = "succession.json";
    /// The name of the file for the authority of the peers.
    pub const PEERS_FILE: &str = "peer-succession.json";

    /// Reads the file; `None` before the first rotation.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn read(directory: &Path) -> Result<Option<Self>, PkiError> {
        parse(&directory.join(Self::FILE))
    }

    /// The state before the first rotation.
    ///
    /// # Errors
    /// The authority or the key cannot be read.
    pub fn first(directory: &Path, front_proxy: &IssuedCertificate) -> Result<Self, PkiError> {
        let path = directory.join(TOKEN_KEY);
        let key = read(&path)?.and_then(|text| TokenSigningKey::from_pem(&text)?.generation().ok());

        Ok(Self {
            serial: 0,
            tokens_serial: 0,
            cluster: single(directory, "ca")?,
            front_proxy: KeyLineage::new(KeyGeneration::of(front_proxy)),
            tokens: KeyLineage::new(key.ok_or(PkiError::Malformed {
                path,
                expected: "RSA key",
            })?),
        })
    }

    /// The generations of the authority of the peers.
    ///
    /// # Errors
    /// A file cannot be read, or is damaged.
    pub fn peers(directory: &Path) -> Result<KeyLineage, PkiError> {
        parse(&directory.join(Self::PEERS_FILE))?.map_or_else(|| single(directory, "peer-ca"), Ok)
    }

    /// Takes a step. Without `peers`, their authority stays.
    ///
    /// # Errors
    /// A file cannot be written, or it has a key that is none of the generations. Nothing is written in that case.
    pub fn store(&self, directory: &Path, peers: Option<&KeyLineage>) -> Result<(), PkiError> {
        let mut files = self.outdated(directory)?;

        if let Some(peers) = peers {
            files.extend(outdated_authority(directory, "peer-ca", peers)?);

            write(
                directory,
                Self::PEERS_FILE,
                &serde_json::to_string(peers).expect("texts"),
            )?;
        }

        write(
            directory,
            Self::FILE,
            &serde_json::to_string(self).expect("texts and numbers"),
        )?;

        files
            .iter()
            .try_for_each(|(name, text)| write(directory, name, text))
    }

    /// Completes a step that was interrupted. It also restores a signing key or its certificate that is missing or damaged.
    ///
    /// # Errors
    /// See [`SigningLineages::store`].
    pub fn settle(directory: &Path) -> Result<Option<Self>, PkiError> {
        let succession = Self::read(directory)?;

        let mut files = succession
            .as_ref()
            .map_or(Ok(Vec::new()), |known| known.outdated(directory))?;

        if let Some(peers) = parse(&directory.join(Self::PEERS_FILE))? {
            files.extend(outdated_authority(directory, "peer-ca", &peers)?);
        }

        files
            .iter()
            .try_for_each(|(name, text)| write(directory, name, text))?;

        Ok(succession)
    }

    /// Forgets the generations of the peers' authority, before that is replaced by an unrelated one.
    pub(super) fn forget_peers(directory: &Path) -> Result<(), PkiError> {
        let path = directory.join(Self::PEERS_FILE);

        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                Err(PkiError::File { path, source })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// The files that lack the signing generation, with their new content.
    fn outdated(&self, directory: &Path) -> Result<Vec<(String, String)>, PkiError> {
        let mut files = outdated_authority(directory, "ca", &self.cluster)?;
        let path = directory.join(TOKEN_KEY);

        let id = read(&path)?
            .and_then(|text| TokenSigningKey::from_pem(&text))
            .map(|key| key.id().to_owned());

        if !is_signing(&self.tokens, id, &path)? {
            files.push((TOKEN_KEY.to_owned(), self.tokens.signing.key.clone()));
        }

        Ok(files)
    }
}

fn outdated_authority(
    directory: &Path,
    name: &str,
    lineage: &KeyLineage,
) -> Result<Vec<(String, String)>, PkiError> {
    let certificate_name = format!("{name}.crt");
    let key_name = format!("{name}.key");
    let path = directory.join(&certificate_name);
    let text = String::from_utf8_lossy(&read(&path)?.unwrap_or_default()).into_owned();
    let is_current = is_signing(lineage, certificates(&text).first().and_then(key_id), &path)?;
    let KeyGeneration { certificate, key, .. } = lineage.signing.clone();

    let stored = IssuedCertificate::from_pem(
        certificate.as_bytes(),
        &read(&directory.join(&key_name))?.unwrap_or_default(),
    );

    let has_key = stored.is_some_and(|stored| stored.key_pem() == key);

    let files = [
        (!has_key).then_some((key_name, key)),
        (!is_current).then_some((certificate_name, certificate)),
    ];

    Ok(files.into_iter().flatten().collect())
}

/// Whether the key with this id, which was found in a file, is the one that signs. A key of no generation is never replaced.
fn is_signing(lineage: &KeyLineage, id: Option<String>, path: &Path) -> Result<bool, PkiError> {
    match id {
        Some(id) if lineage.all().all(|known| known.id != id) => Err(PkiError::Foreign {
            path: path.to_owned(),
        }),
        id => Ok(id.as_ref() == Some(&lineage.signing.id)),
    }
}

fn single(directory: &Path, name: &str) -> Result<KeyLineage, PkiError> {
    let path = directory.join(format!("{name}.crt"));
    let key = read(&directory.join(format!("{name}.key")))?;

    let issued = read(&path)?
        .zip(key)
        .and_then(|(certificate, key)| IssuedCertificate::from_pem(&certificate, &key));

    let issued = issued.ok_or(PkiError::Malformed {
        path,
        expected: "certificate with its key",
    })?;

    Ok(KeyLineage::new(KeyGeneration::of(&issued)))
}

fn parse<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, PkiError> {
    let parsed = read(path)?.map(|text| serde_json::from_slice(&text)).transpose();

    parsed.map_err(|_| PkiError::Generations {
        path: path.to_owned(),
    })
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, PkiError> {
    private_file::read(path).map_err(|source| PkiError::File {
        path: path.to_owned(),
        source,
    })
}

fn write(directory: &Path, name: &str, text: &str) -> Result<(), PkiError> {
    let path = directory.join(name);

    if read(&path)?.as_deref() == Some(text.as_bytes()) {
        return Ok(());
    }

    private_file::write(&path, text.as_bytes()).map_err(|source| PkiError::File { path, source })
}
