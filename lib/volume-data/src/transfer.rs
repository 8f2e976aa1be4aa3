//! Copies a volume to another directory through a stream that flows one way: a version number, and then the steps of a tree's writer.
//!
//! No step waits for a reply, so a server can join the streams of two nodes that cannot reach each other.

mod sender;

use std::io::BufReader;
use std::path::Path;

use self::sender::VolumeSender;
use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::instant::{PassThresholds, PointInTimeCopy};
use crate::jobs::{ScratchSpace, SourceVolume};
use crate::link::WorkerPipes;
use crate::tree::{FileChange, TreeWriter, decode};
use crate::volume_commands::{QuiesceMode, VolumeCommandOutcome};

/// The version of the stream.
const VERSION: u8 = 1;

pub(crate) fn send(
    link: &WorkerPipes,
    tuning: PassThresholds,
    source: &SourceVolume,
    scratch: &ScratchSpace,
    stillness: QuiesceMode,
) -> Result<VolumeCommandOutcome> {
    let mut senders = [VolumeSender::new(link, &scratch.directory, VERSION)?];

    let taken = PointInTimeCopy {
        link,
        tuning,
        scratch,
        stillness,
    }
    .run(&[source], &mut senders)?;

    let [sender] = senders;
    sender.finish()?;

    Ok(VolumeCommandOutcome {
        pause_ms: taken.pause_ms(),
        warnings: taken.warnings,
        ..VolumeCommandOutcome::default()
    })
}

pub(crate) fn receive(link: &WorkerPipes, files: &Path) -> Result<VolumeCommandOutcome> {
    let mut writer = TreeWriter::new(files)?;
    let mut stream = BufReader::new(link.stream());

    if decode::<u8>(&mut stream).cannot("receive the files")? != VERSION {
        return Err(WorkerError::Invalid(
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

    Ok(VolumeCommandOutcome::default())
}
