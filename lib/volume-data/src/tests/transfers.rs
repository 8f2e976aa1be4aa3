//! A transfer leaves a copy of the volume as it was during the pause.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use super::trees::{Application, Random, assert_same};
use super::*;
use crate::volume_commands::{CommandProgress, QuiesceMode};

/// Returns the copy. The callback gets each message of the sender, and the bytes that it has sent until then.
pub fn transfer(
    site: &Site,
    tuning: PassThresholds,
    stillness: QuiesceMode,
    mut on: impl FnMut(&ControlMessage, usize),
) -> Result<PathBuf, String> {
    let files = site.empty_directory();

    block_on(async {
        let job = WorkerJob::Send {
            source: site.source(),
            scratch: site.scratch(),
            stillness,
        };

        let mut sender = VolumeWorker::tuned(&job, tuning).await.unwrap();

        let mut receiver = VolumeWorker::in_process(&WorkerJob::Receive { files: files.clone() })
            .await
            .unwrap();

        let mut sent = 0;

        loop {
            let frame = VolumeFrame::read(&mut sender.output).await.unwrap().unwrap();

            match &frame {
                VolumeFrame::Data(bytes) => {
                    sent += bytes.len();
                    frame.write(&mut receiver.input).await.unwrap();
                }
                VolumeFrame::Control(message) => on(message, sent),
            }

            match frame {
                VolumeFrame::Control(ControlMessage::Hold) => VolumeFrame::Control(ControlMessage::Held)
                    .write(&mut sender.input)
                    .await
                    .unwrap(),
                VolumeFrame::Control(ControlMessage::Failed(reason)) => return Err(reason),
                VolumeFrame::Control(ControlMessage::Done(_)) => break,
                _ => {}
            }
        }

        server::serve_worker(receiver, &[], RepositoryAccess::Read, |_| {})
            .await
            .map(|_| files)
            .map_err(|error| error.to_string())
    })
}

#[test]
fn random_trees_that_keep_changing_arrive_as_they_were_during_the_pause() {
    for seed in seeds() {
        for (tuning, stillness) in [(TUNING, QuiesceMode::Stopped), (REPEATING, QuiesceMode::Paused)] {
            let site = Site::new();
            let mut random = Random(seed);
            random.change(&site.files, 150);
            cool_down();
            let mut application = Application::start(&site.files, seed);

            let copy = transfer(&site, tuning, stillness, |message, _| {
                application.on(message);

                if *message == ControlMessage::Hold {
                    random.change(&site.files, 60);
                    application.on(message);
                }
            });

            assert_same(&describe(&copy.unwrap()), &application.held, seed);
        }
    }
}

#[test]
fn only_the_changed_pieces_of_a_file_are_sent_while_it_is_stopped() {
    let site = Site::new();
    site.write("table", Random(0).bytes(4 << 20));

    let table = fs::File::options()
        .write(true)
        .open(site.files.join("table"))
        .unwrap();

    table.set_len(64 << 20).unwrap();
    let mut marks = Vec::new();
    let mut progress = CommandProgress::default();

    let copy = transfer(
        &site,
        TUNING,
        QuiesceMode::Stopped,
        |message, sent| match message {
            ControlMessage::Hold => {
                table.write_all_at(b"changed", 2 << 20).unwrap();
                marks.push(sent);
            }
            ControlMessage::Done(_) | ControlMessage::Release => marks.push(sent),
            ControlMessage::Progress(reported) => progress = *reported,
            _ => {}
        },
    );

    let [held, done] = marks[..] else {
        panic!("{marks:?}")
    };

    assert!(held > 4 << 20 && done - held < 200 << 10, "{marks:?}");

    assert!(
        progress.total < 5 << 20 && progress.bytes == progress.total,
        "{progress:?}"
    );

    let copy = copy.unwrap();
    assert!(copy.join("table").metadata().unwrap().blocks() * 512 < 5 << 20);
    assert_same(&describe(&copy), &describe(&site.files), 0);
}
