//! A transfer leaves a copy of the volume as it was during the pause.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use super::trees::{Application, Random, assert_same};
use super::*;
use crate::orders::{Progress, Stillness};

/// Returns the copy. The callback gets each message of the sender, and the bytes that it has sent until then.
pub fn transfer(
    site: &Site,
    tuning: Tuning,
    stillness: Stillness,
    mut on: impl FnMut(&Message, usize),
) -> Result<PathBuf, String> {
    let files = site.empty_directory();
    block_on(async {
        let job = Job::Send { source: site.source(), scratch: site.scratch(), stillness };
        let mut sender = Worker::tuned(&job, tuning).await.unwrap();
        let mut receiver = Worker::in_process(&Job::Receive { files: files.clone() }).await.unwrap();
        let mut sent = 0;
        loop {
            let frame = Frame::read(&mut sender.output).await.unwrap().unwrap();
            match &frame {
                Frame::Data(bytes) => {
                    sent += bytes.len();
                    frame.write(&mut receiver.input).await.unwrap();
                }
                Frame::Control(message) => on(message, sent),
            }
            match frame {
                Frame::Control(Message::Hold) => {
                    Frame::Control(Message::Held).write(&mut sender.input).await.unwrap()
                }
                Frame::Control(Message::Failed(reason)) => return Err(reason),
                Frame::Control(Message::Done(_)) => break,
                _ => {}
            }
        }
        server::serve_worker(receiver, &[], Rights::Read, |_| {})
            .await
            .map(|_| files)
            .map_err(|error| error.to_string())
    })
}

#[test]
fn random_trees_that_keep_changing_arrive_as_they_were_during_the_pause() {
    for seed in seeds() {
        for (tuning, stillness) in [(TUNING, Stillness::Stopped), (REPEATING, Stillness::Paused)] {
            let site = Site::new();
            let mut random = Random(seed);
            random.change(&site.files, 150);
            cool_down();
            let mut application = Application::start(&site.files, seed);
            let copy = transfer(&site, tuning, stillness, |message, _| {
                application.on(message);
                if *message == Message::Hold {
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
    let table = fs::File::options().write(true).open(site.files.join("table")).unwrap();
    table.set_len(64 << 20).unwrap();
    let (mut marks, mut progress) = (Vec::new(), Progress::default());
    let copy = transfer(&site, TUNING, Stillness::Stopped, |message, sent| match message {
        Message::Hold => {
            table.write_all_at(b"changed", 2 << 20).unwrap();
            marks.push(sent);
        }
        Message::Done(_) | Message::Release => marks.push(sent),
        Message::Progress(reported) => progress = *reported,
        _ => {}
    });
    let [held, done] = marks[..] else { panic!("{marks:?}") };
    assert!(held > 4 << 20 && done - held < 200 << 10, "{marks:?}");
    assert!(progress.total < 5 << 20 && progress.bytes == progress.total, "{progress:?}");
    let copy = copy.unwrap();
    assert!(copy.join("table").metadata().unwrap().blocks() * 512 < 5 << 20);
    assert_same(&describe(&copy), &describe(&site.files), 0);
}
