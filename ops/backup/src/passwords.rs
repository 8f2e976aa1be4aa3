//! The passwords of the backups of volumes and pushed images.
//!
//! The first one is in a Secret. Each replacement of the backup key adds one that is derived from the new key. It is in no object,
//! so neither an earlier backup nor an earlier export reveals it, and a restore of earlier objects does not take it back.

use access::seal::Keyring;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::Value;

use crate::keys;

/// All passwords of a cluster. The last one encrypts new backups.
#[derive(Clone, PartialEq, Eq)]
pub struct DataPasswords {
    /// The password in the Secret.
    pub first: String,
    /// The oldest one comes first.
    pub later: Vec<LaterPassword>,
}

/// The password of a backup key that has replaced another one.
#[derive(Clone, PartialEq, Eq)]
pub struct LaterPassword {
    /// The id of that key, which is no secret.
    pub key_id: String,
    /// The password itself.
    pub text: String,
}

/// The first password in its Secret.
pub fn in_secret(secret: &Value) -> Option<String> {
    let text = String::from_utf8(STANDARD.decode(secret["data"]["password"].as_str()?).ok()?).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// The passwords that the backup keys of a cluster add to the first one.
pub fn later(keyring: &Keyring) -> Vec<LaterPassword> {
    let password = |key: &keys::BackupKey| LaterPassword {
        key_id: key.id().to_owned(),
        text: key.data_password(),
    };

    keys::replacements(keyring).iter().map(password).collect()
}

impl DataPasswords {
    /// Without the keys of the cluster, only the first password is known.
    pub fn new(first: String, keyring: Option<&Keyring>) -> Self {
        Self {
            first,
            later: keyring.map(later).unwrap_or_default(),
        }
    }

    /// Reads a result of [`Self::to_text`].
    pub fn parse(text: &str) -> Self {
        let mut first = text;
        let mut later = Vec::new();

        while let Some((rest, line)) = first.rsplit_once('\n')
            && let Some((key_id, text)) = line.split_once(' ')
            && keys::is_backup_key(key_id)
        {
            later.push(LaterPassword {
                key_id: key_id.to_owned(),
                text: text.to_owned(),
            });

            first = rest;
        }

        later.reverse();

        Self {
            first: first.to_owned(),
            later,
        }
    }

    /// The first password, and a line for each later one. A restore passes this text to the cluster that reads the backups.
    pub fn to_text(&self) -> String {
        let mut text = self.first.clone();

        for password in &self.later {
            text += &format!("\n{} {}", password.key_id, password.text);
        }

        text
    }
}

#[cfg(test)]
mod tests {
    use access::seal::OsRandom;

    use super::*;
    use crate::keys::{BackupKey, generate_keyring, rotated, with_new_backup_key};

    #[test]
    fn only_a_replacement_of_the_backup_key_adds_a_password() {
        let of_earlier_version = Keyring::generate(&mut OsRandom);

        for keyring in [of_earlier_version, generate_keyring()] {
            let once = with_new_backup_key(&rotated(&keyring));
            let twice = with_new_backup_key(&rotated(&once));
            let all = DataPasswords::new("first".to_owned(), Some(&rotated(&twice)));

            assert!(later(&keyring).is_empty());
            assert!(later(&rotated(&keyring)).is_empty());
            assert!(all.later[..1] == later(&once));
            assert_eq!(all.later.len(), 2);
            assert_eq!(all.later[1].key_id, BackupKey::of(&twice).id());
            assert_ne!(all.later[0].text, all.later[1].text);
            assert!(DataPasswords::parse(&all.to_text()) == all);
        }
    }
}
