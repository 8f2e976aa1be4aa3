//! Encrypts and decrypts the files and blobs of a repository.

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::{Aead as _, Nonce};
use rustic_core::repofile::MasterKey;

use crate::failure::{ErrorContext as _, Result};

pub(super) struct RepositoryCipher(Aes256CtrPoly1305Aes);

impl RepositoryCipher {
    pub fn new(key: &MasterKey) -> Self {
        let key = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        Self(Aes256CtrPoly1305Aes::new(key.as_slice().into()))
    }

    pub fn seal(&self, plain: &[u8]) -> Result<Vec<u8>> {
        let mut nonce = Nonce::<Aes256CtrPoly1305Aes>::default();
        aws_lc_rs::rand::fill(&mut nonce).cannot("choose a nonce")?;
        let encrypted = self.0.encrypt(&nonce, plain).cannot("encrypt a blob")?;
        Ok([&nonce[..], &encrypted].concat())
    }

    /// `None` if the bytes are damaged, or were written with another key.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = Nonce::<Aes256CtrPoly1305Aes>::default();
        let (head, rest) = sealed.split_at_checked(nonce.len())?;
        nonce.copy_from_slice(head);
        self.0.decrypt(&nonce, rest).ok()
    }
}
