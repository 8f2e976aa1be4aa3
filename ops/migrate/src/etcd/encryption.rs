//! The providers of an EncryptionConfiguration, except `kms`. An encrypted value begins with `k8s:enc:PROVIDER:v1:KEY:`.
//!
//! Decryption tries the keys of all items, because the prefix of a value names its key, and the first provider of a resource
//! may have changed since the value was written. The keys of a KMS provider are not in the file, so such a cluster can be
//! imported only from its running API server.
//!
//! Upstream: `k8s.io/apiserver/pkg/server/options/encryptionconfig`, `k8s.io/apiserver/pkg/storage/value/encrypt`.

use std::path::Path;

use api_objects::tree::{list_at, str_at, strings_at};
use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{
    self, DecryptionContext, EncryptionContext, PaddedBlockDecryptingKey, PaddedBlockEncryptingKey,
    UnboundCipherKey,
};
use aws_lc_rs::iv::FixedLength;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, with_causes};
use json_tree::Value;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit as _;
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit as _, StreamCipher as _};

const PREFIX: &str = "k8s:enc:";

const PROVIDERS: [(&str, EncryptionProvider); 3] = [
    ("aescbc", EncryptionProvider::AesCbc),
    ("aesgcm", EncryptionProvider::AesGcm),
    ("secretbox", EncryptionProvider::Secretbox),
];

/// The content of the file. The default has no keys and encrypts nothing.
#[derive(Default)]
pub struct EncryptionConfiguration(Vec<ResourceConfiguration>);

/// An item of `resources`.
pub struct ResourceConfiguration {
    resources: Vec<String>,
    /// The name of the provider that writes.
    first: String,
    keys: Vec<ProviderKey>,
}

struct ProviderKey {
    provider: EncryptionProvider,
    /// The beginning of the values that it has encrypted.
    prefix: String,
    secret: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EncryptionProvider {
    AesCbc,
    AesGcm,
    Secretbox,
}

/// The reason why a file cannot be used as an EncryptionConfiguration.
#[derive(Debug, thiserror::Error)]
enum ConfigurationError {
    #[error("its kind is not EncryptionConfiguration")]
    WrongKind,
    #[error("the key {key} of {provider} is not base64 of {sizes:?} bytes")]
    InvalidKey {
        key: String,
        provider: &'static str,
        sizes: &'static [usize],
    },
    #[error("an item of resources has no provider")]
    NoProvider,
}

pub(crate) fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(PREFIX.as_bytes())
}

impl EncryptionConfiguration {
    /// Reads a file of YAML or JSON.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let unusable = |why: String| {
            Failure::new(FailureCode::Usage, format!("cannot use {}", path.display()))
                .why(why)
                .fix("pass the file that kube-apiserver has as --encryption-provider-config")
        };

        let tree = apiserver::read_yaml(path).map_err(|error| unusable(with_causes(&error)))?;
        Self::of(&tree).map_err(|error| unusable(error.to_string()))
    }

    fn of(tree: &Value) -> Result<Self, ConfigurationError> {
        if tree["kind"] != "EncryptionConfiguration" {
            return Err(ConfigurationError::WrongKind);
        }

        list_at(tree, "resources")
            .iter()
            .map(ResourceConfiguration::of)
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// Whether upstream encrypts the objects of a resource, such as `deployments.apps`, when it writes them.
    pub(crate) fn covers(&self, resource: &str) -> bool {
        self.rule(resource).is_some_and(|rule| rule.first != "identity")
    }

    /// The resources that are covered by their own name, not by a wildcard.
    pub fn named(&self) -> impl Iterator<Item = &String> {
        self.0
            .iter()
            .flat_map(|rule| &rule.resources)
            .filter(|name| !name.contains('*') && self.covers(name))
    }

    /// Whether no file was given.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a KMS provider writes any resource.
    pub(crate) fn has_kms(&self) -> bool {
        self.0.iter().any(|rule| rule.first == "kms")
    }

    /// Whether resources are covered that have no name in the file.
    pub(crate) fn has_wildcard(&self) -> bool {
        let mut names = self
            .0
            .iter()
            .filter(|rule| rule.first != "identity")
            .flat_map(|rule| &rule.resources);

        names.any(|name| name.contains('*'))
    }

    /// Decrypts the value of a key in etcd, if it is encrypted.
    pub fn open(&self, path: &str, value: Vec<u8>) -> Result<Vec<u8>, Failure> {
        if !is_encrypted(&value) {
            return Ok(value);
        }

        let keys = self
            .0
            .iter()
            .flat_map(|rule| &rule.keys)
            .filter(|key| value.starts_with(key.prefix.as_bytes()));

        let keys: Vec<&ProviderKey> = keys.collect();

        // CBC has no authentication: with a wrong key, the padding is valid once in 256 times.
        let is_object = |plain: &Vec<u8>| plain.starts_with(b"k8s\0") || plain.starts_with(b"{\"");

        let mut opened = keys
            .iter()
            .filter_map(|key| key.open(path, &value[key.prefix.len()..]));

        opened
            .find(is_object)
            .ok_or_else(|| self.refusal(path, &value, keys.is_empty()))
    }

    /// Encrypts the value of a key in etcd as the first provider of its resource does.
    pub fn seal(&self, resource: &str, path: &str, value: Vec<u8>) -> Result<Vec<u8>, Failure> {
        let Some(rule) = self.rule(resource).filter(|_| self.covers(resource)) else {
            return Ok(value);
        };

        let key = rule
            .keys
            .first()
            .filter(|key| key.prefix.starts_with(&format!("{PREFIX}{}:", rule.first)));

        key.and_then(|key| Some([key.prefix.as_bytes(), &key.seal(path, value)?].concat()))
            .ok_or_else(|| {
                Failure::new(
                FailureCode::Usage,
                format!("cannot encrypt {resource} with the provider {}", rule.first),
            )
            .fix("pass a file whose first provider is aescbc, aesgcm or secretbox, and change it afterwards")
            })
    }

    fn rule(&self, resource: &str) -> Option<&ResourceConfiguration> {
        let wildcard = format!("*.{}", resource.split_once('.').map_or("", |(_, group)| group));
        let matches = |name: &String| name == resource || *name == wildcard || name == "*.*";
        self.0.iter().find(|rule| rule.resources.iter().any(matches))
    }

    fn refusal(&self, path: &str, value: &[u8], is_missing: bool) -> Failure {
        let mut words = value
            .split(|byte| *byte == b':')
            .skip(2)
            .map(String::from_utf8_lossy);

        let provider = words.next().unwrap_or_default();
        let name = words.nth(1).unwrap_or_default();
        let name: String = name.chars().take(64).collect();
        let failure = Failure::new(FailureCode::Conflict, format!("cannot decrypt {path}"));

        if provider == "kms" {
            return failure
                .why("a KMS provider has encrypted it")
                .fix("import from the running API server: --kubeconfig FILE");
        }

        let state = match (self.0.is_empty(), is_missing) {
            (true, _) => "no EncryptionConfiguration was given",
            (false, true) => "the EncryptionConfiguration has no such key",
            (false, false) => "the key of this name in the EncryptionConfiguration is another one",
        };

        failure
            .why(format!("it is encrypted with the key {name} of the provider {provider}, and {state}"))
            .fix("pass the file of the source with --encryption-config; k3s has it in server/cred/encryption-config.json")
    }
}

impl ResourceConfiguration {
    fn of(tree: &Value) -> Result<Self, ConfigurationError> {
        let providers = list_at(tree, "providers");
        let mut keys = Vec::new();

        for (entry, (name, provider)) in providers
            .iter()
            .flat_map(|entry| PROVIDERS.map(|known| (entry, known)))
        {
            for key in list_at(&entry[name], "keys") {
                let id = str_at(key, "name");

                let sizes: &[usize] = if provider == EncryptionProvider::Secretbox {
                    &[32]
                } else {
                    &[16, 24, 32]
                };

                let secret = STANDARD
                    .decode(str_at(key, "secret"))
                    .ok()
                    .filter(|secret| sizes.contains(&secret.len()));

                let secret = secret.ok_or_else(|| ConfigurationError::InvalidKey {
                    key: id.to_owned(),
                    provider: name,
                    sizes,
                })?;

                keys.push(ProviderKey {
                    provider,
                    prefix: format!("{PREFIX}{name}:v1:{id}:"),
                    secret,
                });
            }
        }

        let first = providers
            .first()
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .find(|(_, value)| !value.is_null());

        let first = first
            .map(|(name, _)| name.clone())
            .ok_or(ConfigurationError::NoProvider)?;

        Ok(Self {
            resources: strings_at(tree, "resources")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            first,
            keys,
        })
    }
}

impl ProviderKey {
    fn open(&self, path: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        match self.provider {
            EncryptionProvider::AesCbc => {
                let (start, text) = sealed
                    .split_first_chunk::<16>()
                    .filter(|(_, text)| !text.is_empty())?;

                let key = PaddedBlockDecryptingKey::cbc_pkcs7(self.block()?).ok()?;
                let mut text = text.to_vec();

                key.decrypt(&mut text, DecryptionContext::Iv128(FixedLength::from(start)))
                    .ok()
                    .map(|plain| plain.to_vec())
            }
            EncryptionProvider::AesGcm => {
                let (nonce, text) = sealed.split_first_chunk::<12>()?;
                let key = self.galois()?;
                let mut text = text.to_vec();

                let plain =
                    key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(path), &mut text);

                plain.ok().map(|plain| plain.to_vec())
            }
            EncryptionProvider::Secretbox => {
                let (nonce, rest) = sealed.split_first_chunk::<24>()?;
                let (tag, text) = rest.split_first_chunk::<16>()?;
                let (mut stream, authenticator) = self.secretbox(nonce)?;
                let mut text = text.to_vec();

                aws_lc_rs::constant_time::verify_slices_are_equal(
                    tag,
                    &authenticator.compute_unpadded(&text),
                )
                .ok()?;

                stream.apply_keystream(&mut text);
                Some(text)
            }
        }
    }

    fn seal(&self, path: &str, mut text: Vec<u8>) -> Option<Vec<u8>> {
        match self.provider {
            EncryptionProvider::AesCbc => {
                let start = random::<16>()?;
                let key = PaddedBlockEncryptingKey::cbc_pkcs7(self.block()?).ok()?;

                key.less_safe_encrypt(&mut text, EncryptionContext::Iv128(FixedLength::from(&start)))
                    .ok()?;

                Some([&start[..], &text].concat())
            }
            EncryptionProvider::AesGcm => {
                let nonce = random::<12>()?;
                let unique = Nonce::assume_unique_for_key(nonce);

                self.galois()?
                    .seal_in_place_append_tag(unique, Aad::from(path), &mut text)
                    .ok()?;

                Some([&nonce[..], &text].concat())
            }
            EncryptionProvider::Secretbox => {
                let nonce = random::<24>()?;
                let (mut stream, authenticator) = self.secretbox(&nonce)?;
                stream.apply_keystream(&mut text);
                Some([&nonce[..], &authenticator.compute_unpadded(&text)[..], &text].concat())
            }
        }
    }

    fn block(&self) -> Option<UnboundCipherKey> {
        let algorithm = match self.secret.len() {
            16 => &cipher::AES_128,
            24 => &cipher::AES_192,
            _ => &cipher::AES_256,
        };

        UnboundCipherKey::new(algorithm, &self.secret).ok()
    }

    fn galois(&self) -> Option<LessSafeKey> {
        let algorithm = match self.secret.len() {
            16 => &aead::AES_128_GCM,
            24 => &aead::AES_192_GCM,
            _ => &aead::AES_256_GCM,
        };

        UnboundKey::new(algorithm, &self.secret)
            .ok()
            .map(LessSafeKey::new)
    }

    /// As in NaCl, the first 32 bytes of the stream are the key of the authenticator.
    fn secretbox(&self, nonce: &[u8]) -> Option<(XSalsa20, Poly1305)> {
        let mut stream = XSalsa20::new_from_slices(&self.secret, nonce).ok()?;
        let mut key = [0; 32];
        stream.apply_keystream(&mut key);
        Some((stream, Poly1305::new_from_slice(&key).ok()?))
    }
}

fn random<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).ok().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn with(provider: &str, secret: u8) -> EncryptionConfiguration {
        let keys = json!({"keys": [{"name": "one", "secret": STANDARD.encode([secret; 32])}]});
        let plain = json!({"resources": ["events"], "providers": [{"identity": {}}, {(provider): keys}]});
        let sealed = json!({"resources": ["*."], "providers": [{(provider): keys}, {"identity": {}}]});

        EncryptionConfiguration::of(&json!({"kind": "EncryptionConfiguration", "resources": [plain, sealed]}))
            .expect("valid")
    }

    #[test]
    fn each_provider_opens_only_with_its_key() {
        let plain = b"k8s\0 the content".to_vec();

        for (provider, _) in PROVIDERS {
            let sealed = with(provider, 1)
                .seal("secrets", "/a", plain.clone())
                .expect("sealed");

            assert!(sealed.starts_with(format!("k8s:enc:{provider}:v1:one:").as_bytes()));

            assert_eq!(
                with(provider, 1).open("/a", sealed.clone()).ok(),
                Some(plain.clone())
            );

            let refused = with(provider, 2)
                .open("/a", sealed.clone())
                .expect_err("another key")
                .to_string();

            assert!(refused.contains("is another one"), "{refused}");

            for length in 8..sealed.len() - 16 {
                let opened = with(provider, 1).open("/a", sealed[..length].to_vec());
                assert_ne!(opened.ok(), Some(plain.clone()), "{provider} {length}");
            }
        }
    }

    #[test]
    fn the_first_matching_item_decides() {
        let covered = ["events", "configmaps", "deployments.apps"].map(|name| with("aescbc", 1).covers(name));
        assert_eq!(covered, [false, true, false]);
    }
}
