//! The reasons for which an archive is not accepted, with their exit codes.

use std::io::{self, ErrorKind};

use command::failure::{Failure, FailureCode};

#[derive(Debug)]
pub(crate) enum ArchiveError {
    /// The archive is incomplete, contradicts itself, or refers to files outside itself.
    Damaged(String),
    /// The archive may be intact, but has no image that can be pushed in this way.
    Refused { why: String, fix: String },
    /// A file cannot be read.
    Read(io::Error),
    /// The temporary copy cannot be written.
    Spool(String),
}

impl ArchiveError {
    pub(crate) fn refused(why: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::Refused {
            why: why.into(),
            fix: fix.into(),
        }
    }

    pub(crate) fn limit(why: String) -> Self {
        Self::refused(
            why,
            "save fewer or smaller images in one archive; see docs/reference/limits.md",
        )
    }

    /// `origin` names the archive for the user.
    pub(crate) fn failure(self, origin: &str) -> Failure {
        let unreadable = |code| Failure::new(code, format!("cannot read {origin}"));

        match self {
            Self::Damaged(why) => Failure::new(FailureCode::Damaged, format!("{origin} is damaged"))
                .why(why)
                .fix("save the image again"),
            Self::Refused { why, fix } => Failure::new(FailureCode::Usage, format!("cannot push {origin}"))
                .why(why)
                .fix(fix),
            Self::Read(error) => match error.kind() {
                ErrorKind::NotFound => unreadable(FailureCode::NotFound).why(error),
                ErrorKind::PermissionDenied => unreadable(FailureCode::Permission).why(error),
                _ => unreadable(FailureCode::Other).why(error),
            },
            Self::Spool(why) => Failure::new(
                FailureCode::Other,
                format!("cannot write a temporary copy of {origin}"),
            )
            .why(why)
            .fix("set TMPDIR to a directory with room for the archive without its compression"),
        }
    }
}

/// A text from an archive, in quotes and short enough for a message.
pub(crate) fn shown(text: &str) -> String {
    const CHARS_MAX: usize = 120;

    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}
