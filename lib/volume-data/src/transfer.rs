//! Copies a volume to another directory through a stream that flows one way: a version number, and then the steps of a tree's writer.
//!
//! No step waits for a reply, so a server can join the streams of two nodes that cannot reach each other.

mod sender;

use std::io::BufReader;
use std::path::Path;

use self::sender::Sender;
use crate::failure::{Context as _, Error, Result};
use crate::instant::{Procedure, Tuning};
use crate::jobs::{Scratch, Source};
use crate::link::Link;
use crate::orders::{Outcome, Stillness};
use crate::tree::{FileChange, Writer, decode};

/// The version of the stream.
const VERSION: u8 = 1;

pub(crate) fn send(
    link: &Link,
    tuning: Tuning,
    source: &Source,
    scratch: &Scratch,
    stillness: Stillness,
) -> Result<Outcome> {
    let mut senders = [Sender::new(link, &scratch.directory, VERSION)?];
    let taken = Procedure { link, tuning, scratch, stillness }.run(&[source], &mut senders)?;
    let [sender] = senders;
    sender.finish()?;
    Ok(Outcome { pause_ms: taken.pause_ms(), warnings: taken.warnings, ..Outcome::default() })
}

pub(crate) fn receive(link: &Link, files: &Path) -> Result<Outcome> {
    let (mut writer, mut stream) = (Writer::new(files)?, BufReader::new(link.stream()));
    if decode::<u8>(&mut stream).cannot("receive the files")? != VERSION {
        return Err(Error::Invalid(
            "the sending node uses another format; upgrade both nodes to the same version".to_owned(),
        ));
    }
    while !writer.is_complete() {
        let step = decode(&mut stream).cannot("receive the files")?;
        if let FileChange::Data(_, bytes) = &step {
            link.advance(bytes.len() as u64);
        }
        writer.apply(step)?;
    }
    Ok(Outcome::default())
}
