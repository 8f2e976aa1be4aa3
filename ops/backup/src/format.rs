//! The bytes of snapshots and of the frames of archives.
//!
//! Format 1 is that of [`raft_store::backup`], in plain text. Servers write it until the feature level allows format 2:
//!
//! ```text
//! snapshot       "KNTKBKUP", 2, FIELD(id of the backup key), ENCRYPT(FIELD(encryption keys), ZSTD(snapshot of format 1))
//! body of frame  ENCRYPT(FIELD(ZSTD(names of objects)), ZSTD(body of format 1))
//! ```
//!
//! A field begins with its length in four bytes. The head of a frame stays readable, so that listing and expiring backups needs no
//! key. The associated data of [`cipher`] binds a snapshot to its description, and a frame to its head and its backup.
//!
//! A frame is compressed against the previous versions of the objects that it names. So a small change of a large object takes
//! little room, and a reader needs nothing but the state before the frame.

use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};

use access::seal::Keyring;
use aws_lc_rs::digest;
use raft_store::backup::{ArchiveFrame, FrozenState};
use raft_store::{Feature, Key, Revision, View};

use crate::cipher::{self, DecryptingReader, EncryptingWriter};
use crate::digits::hexadecimal;
use crate::keys::{self, BackupKey};

const MAGIC: &[u8; 8] = b"KNTKBKUP";
const FORMAT: u8 = 2;
const ZSTD_LEVEL: i32 = 3;
/// The most bytes of previous versions for one frame. The window of the compression has twice as many.
const PREVIOUS_BYTES_MAX: usize = 8 << 20;
const WINDOW_LOG: u32 = 24;
/// The ordinary search of this level of zstd misses matches that are further away.
const NEAR_BYTES_MAX: usize = 128 << 10;

/// What a server needs to write a backup of format 2.
#[derive(Clone)]
pub(crate) struct BackupEncryption {
    pub(crate) key: BackupKey,
    /// The text of the server's keyring.
    carried: String,
}

/// A snapshot whose first bytes were read.
pub(crate) enum SnapshotHead {
    /// The bytes belong to the content.
    Plain([u8; MAGIC.len()]),
    /// It names the id of its backup key.
    Encrypted(String),
}

/// Computes the SHA-256 of what it writes.
pub(crate) struct HashingWriter<W> {
    target: W,
    hash: digest::Context,
}

impl BackupEncryption {
    /// Upgrade from 0.5.0: `None` while a server of that release may have to read the backup.
    pub(crate) fn of(keyring: &Keyring, state: &FrozenState) -> Option<Self> {
        // A rotation may change the keyring meanwhile. A replaced backup key must not encrypt its successor.
        let carried = keyring.to_text();
        let keyring = Keyring::parse(carried.as_bytes()).expect("the text of a keyring");

        if !state.has(Feature::EncryptedBackups) && keys::may_have_plain_backups(&keyring) {
            return None;
        }

        Some(Self {
            key: BackupKey::of(&keyring),
            carried,
        })
    }

    pub(crate) fn write_snapshot(
        &self,
        file: &mut dyn Write,
        state: &FrozenState,
        associated: &str,
    ) -> io::Result<()> {
        file.write_all(MAGIC)?;
        file.write_all(&[FORMAT])?;
        write_field(file, self.key.id().as_bytes())?;

        let mut encrypting = EncryptingWriter::new(file, &self.key.secret, associated)?;
        write_field(&mut encrypting, self.carried.as_bytes())?;

        let mut compressing = BufWriter::new(zstd::Encoder::new(encrypting, ZSTD_LEVEL)?);
        state.write(&mut compressing)?;

        let encoder = compressing.into_inner().map_err(io::IntoInnerError::into_error)?;
        encoder.finish()?.finish().map(drop)
    }
}

impl SnapshotHead {
    pub(crate) fn read(file: &mut dyn Read) -> io::Result<Self> {
        let mut magic = [0; MAGIC.len()];
        file.read_exact(&mut magic)?;

        if magic != *MAGIC {
            return Ok(Self::Plain(magic));
        }

        let mut format = [0];
        file.read_exact(&mut format)?;

        match format[0] {
            FORMAT => Ok(Self::Encrypted(
                String::from_utf8_lossy(&read_field(file)?).into_owned(),
            )),
            later if later > FORMAT => Err(io::Error::new(
                ErrorKind::Unsupported,
                format!("it has the format {later}, and this version reads formats up to {FORMAT}"),
            )),
            _ => Err(damaged("its format is unknown")),
        }
    }
}

impl<W> HashingWriter<W> {
    pub(crate) fn new(target: W) -> Self {
        Self {
            target,
            hash: digest::Context::new(&digest::SHA256),
        }
    }

    pub(crate) fn finish(self) -> String {
        hexadecimal(self.hash.finish().as_ref())
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.target.write(bytes)?;
        self.hash.update(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.target.flush()
    }
}

/// Reads what follows an encrypted head. Returns the state, and the encryption keys that the snapshot carries.
pub(crate) fn read_snapshot(
    file: &mut dyn Read,
    key: &BackupKey,
    associated: &str,
) -> io::Result<(FrozenState, Keyring)> {
    let mut decrypting = DecryptingReader::new(file, &key.secret, associated)?;
    let carried = Keyring::parse(&read_field(&mut decrypting)?).ok_or_else(|| damaged("it has no keys"))?;
    let state = FrozenState::read(&mut BufReader::new(zstd::Decoder::new(decrypting)?))?;

    Ok((state, carried))
}

/// A frame for the archive of the backup with this name. It leads from the revision `after` to the state `present`.
pub(crate) fn encrypt_frame(
    frame: ArchiveFrame,
    present: &FrozenState,
    after: Revision,
    key: &BackupKey,
    name: &str,
) -> ArchiveFrame {
    let plain = compress(&frame.body, present, after).expect("vectors grow, and the parameters are valid");
    let body = cipher::encrypt(&key.secret, &associated_with(&frame, name), &plain);

    ArchiveFrame {
        body: body.into(),
        ..frame
    }
}

/// Reverses [`encrypt_frame`], given the state before the frame.
pub(crate) fn decrypt_frame(
    frame: &ArchiveFrame,
    before: &View,
    key: &BackupKey,
    name: &str,
) -> io::Result<ArchiveFrame> {
    let plain = cipher::decrypt(&key.secret, &associated_with(frame, name), &frame.body)?;

    // The frame is authentic, so one before it is missing.
    let body =
        decompress(&plain, before).map_err(|_| damaged("a frame does not follow the one before it"))?;

    Ok(ArchiveFrame {
        body: body.into(),
        ..*frame
    })
}

fn associated_with(frame: &ArchiveFrame, name: &str) -> String {
    format!(
        "frame {name} {} {} {}",
        frame.time_ms, frame.revision.0, frame.hash
    )
}

fn compress(body: &[u8], present: &FrozenState, after: Revision) -> io::Result<Vec<u8>> {
    // The oldest change of an object comes last, and so remains.
    let mut versions = BTreeMap::new();

    for change in present
        .newest_changes()
        .take_while(|change| change.revision > after)
    {
        versions.insert(change.key(), change.previous.as_ref());
    }

    let mut names = Vec::new();
    let mut previous = Vec::new();

    for object in versions.into_values().flatten().map(|entry| &entry.object) {
        // Two encrypted versions have nothing in common.
        if object.sealing.is_none() && previous.len() + object.bytes.len() <= PREVIOUS_BYTES_MAX {
            names.push([&*object.key.resource, &*object.key.namespace, &*object.key.name]);
            previous.extend_from_slice(&object.bytes.read());
        }
    }

    let mut compressed = Vec::new();
    write_field(
        &mut compressed,
        &zstd::bulk::compress(&serde_json::to_vec(&names)?, ZSTD_LEVEL)?,
    )?;

    let mut encoder = zstd::Encoder::with_ref_prefix(compressed, ZSTD_LEVEL, &previous)?;
    encoder.set_pledged_src_size(Some(body.len() as u64))?;
    // A reader with other previous versions would otherwise get wrong objects without an error.
    encoder.include_checksum(true)?;
    encoder.window_log(WINDOW_LOG)?;
    encoder.long_distance_matching(previous.len() > NEAR_BYTES_MAX)?;
    encoder.write_all(body)?;
    encoder.finish()
}

fn decompress(mut compressed: &[u8], before: &View) -> io::Result<Vec<u8>> {
    let names = zstd::decode_all(&read_field(&mut compressed)?[..])?;
    let names: Vec<[String; 3]> = serde_json::from_slice(&names)?;
    let mut previous = Vec::new();

    for [resource, namespace, name] in &names {
        let key = Key::new(resource.as_str(), namespace.as_str(), name.as_str());
        let entry = before.entry(&key).ok_or(ErrorKind::InvalidData)?;
        previous.extend_from_slice(&entry.object.bytes.read());
    }

    let mut body = Vec::new();
    zstd::Decoder::with_ref_prefix(compressed, &previous)?.read_to_end(&mut body)?;
    Ok(body)
}

fn write_field(target: &mut dyn Write, content: &[u8]) -> io::Result<()> {
    let length = u32::try_from(content.len()).expect("a field is far smaller than 4 GiB");
    target.write_all(&length.to_be_bytes())?;
    target.write_all(content)
}

fn read_field(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    source.read_exact(&mut length)?;
    let length = u64::from(u32::from_be_bytes(length));

    // The length may be damaged, so it does not decide how much memory is taken.
    let mut content = Vec::new();

    if source.take(length).read_to_end(&mut content)? as u64 != length {
        return Err(ErrorKind::UnexpectedEof.into());
    }

    Ok(content)
}

pub(crate) fn damaged(why: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
