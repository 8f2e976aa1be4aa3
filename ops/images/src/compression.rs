//! Recognizes compressed data by its first bytes, and decompresses it.

use std::io::{self, Cursor, ErrorKind, Read};
use std::process::{Child, Command, Stdio};

use crate::error::ArchiveError;

pub(crate) type BoxedReader = Box<dyn Read + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Gzip,
    Zstd,
    /// A format that the program of this name reads.
    Program(&'static str),
}

/// The output of a program that decompresses its input.
struct DecompressorProcess {
    program: &'static str,
    child: Child,
}

impl Compression {
    /// Reads the first bytes, and returns the whole stream.
    pub(crate) fn detect(mut stream: BoxedReader) -> Result<(Self, BoxedReader), ArchiveError> {
        let mut head = Vec::new();

        stream
            .by_ref()
            .take(8)
            .read_to_end(&mut head)
            .map_err(ArchiveError::Read)?;

        let compression = match head[..] {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second form is a frame that readers skip.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Zstd,
            [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', ..] => Self::Program("bzip2"),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Self::Program("xz"),
            [0x04, 0x22, 0x4d, 0x18, ..] => Self::Program("lz4"),
            [b'P', b'K', 3, 4, ..] => {
                return Err(ArchiveError::refused(
                    "it is a zip file",
                    "unpack it, and push the archive in it",
                ));
            }
            _ => Self::None,
        };

        Ok((compression, Box::new(Cursor::new(head).chain(stream))))
    }

    pub(crate) fn decompress(self, stream: BoxedReader) -> Result<BoxedReader, ArchiveError> {
        Ok(match self {
            Self::None => stream,
            Self::Gzip => Box::new(flate2::read::MultiGzDecoder::new(stream)),
            // The library refuses frames that need more than 128 MiB of memory.
            Self::Zstd => Box::new(zstd::Decoder::new(stream).map_err(ArchiveError::Read)?),
            Self::Program(program) => Box::new(DecompressorProcess::start(program, stream)?),
        })
    }
}

impl DecompressorProcess {
    fn start(program: &'static str, mut stream: BoxedReader) -> Result<Self, ArchiveError> {
        let mut command = Command::new(program);

        command
            .arg("-dc")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        let mut child = command.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound => ArchiveError::refused(
                format!("it is compressed with {program}, which is not installed"),
                format!("install {program}, or compress the archive with gzip or zstd"),
            ),
            _ => ArchiveError::Read(error),
        })?;

        let mut input = child.stdin.take().expect("a piped stdin");

        // After an error, the program sees an incomplete input and fails.
        std::thread::spawn(move || io::copy(&mut stream, &mut input));
        Ok(Self { program, child })
    }
}

impl Read for DecompressorProcess {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.child.stdout.as_mut().expect("a piped stdout").read(buffer)?;

        if count == 0 && !buffer.is_empty() && !self.child.wait()?.success() {
            return Err(io::Error::other(format!("{} cannot decompress it", self.program)));
        }

        Ok(count)
    }
}

impl Drop for DecompressorProcess {
    fn drop(&mut self) {
        // The program may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
