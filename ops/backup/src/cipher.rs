//! Encrypts and authenticates a stream, in the format of Tink's key type `AES256_GCM_HKDF_1MB`. The primitives are those of AWS-LC.
//!
//! ```text
//! header    its length (1), salt (32), prefix of the nonces (7)
//! segments  ciphertext, tag (16)
//! ```
//!
//! Each stream has its own key, which HKDF-SHA256 derives from the salt and the associated data. The nonce of a segment has its
//! number, and says whether it is the last one. So a segment cannot be changed, moved or cut off unnoticed.

use std::io::{self, ErrorKind, Read, Write};

use access::seal::{OsRandom, SecureRandom as _};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};

const SALT_BYTES: usize = 32;
const PREFIX_BYTES: usize = 7;
const HEADER_BYTES: usize = 1 + SALT_BYTES + PREFIX_BYTES;
const TAG_BYTES: usize = 16;
/// The length of a segment with its tag. The header counts for the first one.
const SEGMENT_BYTES: usize = 1 << 20;

/// The stream is complete only after [`Self::finish`].
pub(crate) struct EncryptingWriter<W> {
    target: W,
    cipher: SegmentCipher,
    plain: Vec<u8>,
}

/// Returns no byte before its segment is authenticated.
pub(crate) struct DecryptingReader<R> {
    source: R,
    cipher: SegmentCipher,
    plain: io::Cursor<Vec<u8>>,
    /// The beginning of the next segment, which was read to learn that there is one. `None` after the last segment.
    ahead: Option<Vec<u8>>,
}

struct SegmentCipher {
    key: LessSafeKey,
    prefix: [u8; PREFIX_BYTES],
    /// The number of the next segment.
    number: u32,
}

pub(crate) fn encrypt(secret: &[u8], associated: &str, plain: &[u8]) -> Vec<u8> {
    let encrypting = || {
        let mut writer = EncryptingWriter::new(Vec::new(), secret, associated)?;
        writer.write_all(plain)?;
        writer.finish()
    };

    encrypting().expect("a vector grows")
}

pub(crate) fn decrypt(secret: &[u8], associated: &str, encrypted: &[u8]) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    DecryptingReader::new(encrypted, secret, associated)?.read_to_end(&mut plain)?;
    Ok(plain)
}

impl<W: Write> EncryptingWriter<W> {
    pub(crate) fn new(mut target: W, secret: &[u8], associated: &str) -> io::Result<Self> {
        let mut header = [HEADER_BYTES as u8; HEADER_BYTES];
        OsRandom.fill(&mut header[1..]);
        target.write_all(&header)?;

        Ok(Self {
            target,
            cipher: SegmentCipher::new(&header, secret, associated),
            plain: Vec::new(),
        })
    }

    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.write_segment(true)?;
        Ok(self.target)
    }

    fn room(&self) -> usize {
        self.cipher.segment_bytes() - TAG_BYTES - self.plain.len()
    }

    fn write_segment(&mut self, is_last: bool) -> io::Result<()> {
        let nonce = self.cipher.next_nonce(is_last);

        self.cipher
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut self.plain)
            .expect("a segment is far below the limit of the cipher");

        let written = self.target.write_all(&self.plain);
        self.plain.clear();
        written
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full segment waits for a further byte, because it may be the last one.
        if self.room() == 0 && !bytes.is_empty() {
            self.write_segment(false)?;
        }

        let length = bytes.len().min(self.room());
        self.plain.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.target.flush()
    }
}

impl<R: Read> DecryptingReader<R> {
    pub(crate) fn new(mut source: R, secret: &[u8], associated: &str) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        source.read_exact(&mut header)?;

        if usize::from(header[0]) != HEADER_BYTES {
            return Err(not_authentic());
        }

        Ok(Self {
            source,
            cipher: SegmentCipher::new(&header, secret, associated),
            plain: io::Cursor::default(),
            ahead: Some(Vec::new()),
        })
    }

    fn read_segment(&mut self, mut segment: Vec<u8>) -> io::Result<()> {
        let length = self.cipher.segment_bytes();
        let wanted = length + 1 - segment.len();
        (&mut self.source).take(wanted as u64).read_to_end(&mut segment)?;

        let ahead = (segment.len() > length).then(|| segment.split_off(length));
        let nonce = self.cipher.next_nonce(ahead.is_none());

        let opened = self.cipher.key.open_in_place(nonce, Aad::empty(), &mut segment);
        let plain_bytes = opened.map_err(|_| not_authentic())?.len();
        segment.truncate(plain_bytes);

        self.plain = io::Cursor::new(segment);
        self.ahead = ahead;
        Ok(())
    }
}

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_used_up = self.plain.position() == self.plain.get_ref().len() as u64;

        // `ahead` stays after an error, so that a further read does not look like the end of the stream.
        if is_used_up && let Some(ahead) = self.ahead.clone() {
            self.read_segment(ahead)?;
        }

        self.plain.read(buffer)
    }
}

impl SegmentCipher {
    fn new(header: &[u8; HEADER_BYTES], secret: &[u8], associated: &str) -> Self {
        let (salt, prefix) = header[1..].split_at(SALT_BYTES);
        let extracted = Salt::new(HKDF_SHA256, salt).extract(secret);
        let info = [associated.as_bytes()];
        let derived = extracted
            .expand(&info, &AES_256_GCM)
            .expect("HKDF yields the length of a key");

        Self {
            key: LessSafeKey::new(UnboundKey::from(derived)),
            prefix: prefix.try_into().expect("the rest of the header"),
            number: 0,
        }
    }

    /// The length of the next segment, unless it is the last one.
    fn segment_bytes(&self) -> usize {
        if self.number == 0 {
            SEGMENT_BYTES - HEADER_BYTES
        } else {
            SEGMENT_BYTES
        }
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..PREFIX_BYTES].copy_from_slice(&self.prefix);
        nonce[PREFIX_BYTES..NONCE_LEN - 1].copy_from_slice(&self.number.to_be_bytes());
        nonce[NONCE_LEN - 1] = is_last.into();

        self.number = self.number.checked_add(1).expect("no stream has 4 PiB");
        Nonce::assume_unique_for_key(nonce)
    }
}

fn not_authentic() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "its content was changed, or does not belong to its description",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 32] = [7; 32];
    const FIRST_PLAIN_BYTES: usize = SEGMENT_BYTES - HEADER_BYTES - TAG_BYTES;

    #[test]
    fn a_stream_of_any_length_is_read_back() {
        for (length, segments) in [(0, 1), (1, 1), (FIRST_PLAIN_BYTES, 1), (FIRST_PLAIN_BYTES + 1, 2)] {
            let plain = vec![b'x'; length];
            let encrypted = encrypt(&SECRET, "a", &plain);

            assert_eq!(encrypted.len(), HEADER_BYTES + length + segments * TAG_BYTES);
            assert!(decrypt(&SECRET, "a", &encrypted).unwrap() == plain, "{length}");
        }
    }

    #[test]
    fn a_changed_byte_another_key_and_other_associated_data_are_noticed() {
        let encrypted = encrypt(&SECRET, "a", b"password");
        assert!(decrypt(&[8; 32], "a", &encrypted).is_err());
        assert!(decrypt(&SECRET, "b", &encrypted).is_err());

        for at in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[at] ^= 1;

            assert!(decrypt(&SECRET, "a", &changed).is_err(), "changed at {at}");
            assert!(decrypt(&SECRET, "a", &encrypted[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn segments_cannot_be_cut_off_or_exchanged() {
        let encrypted = encrypt(&SECRET, "a", &vec![0; 3 * SEGMENT_BYTES]);
        let segments: Vec<_> = encrypted.chunks(SEGMENT_BYTES).collect();

        for order in [&[0, 1, 2][..], &[0, 2, 1, 3], &[0, 1, 3], &[0, 1, 2, 3, 3]] {
            let changed: Vec<_> = order.iter().map(|index| segments[*index]).collect();
            assert!(decrypt(&SECRET, "a", &changed.concat()).is_err(), "{order:?}");
        }
    }
}
