//! Sends a container's log, from the file and as it grows.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use tokio::sync::mpsc;

use super::line::{self, CriLogLine, LogStream};
use super::tail;

/// Largest block that is read and sent at once, in bytes.
const CHUNK: usize = 64 * 1024;
/// Time between two checks of a followed file. Short enough for a person, and cheap enough for a hundred followers.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The requested part of a log and its format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Continue while the container writes.
    pub follow: bool,
    /// Only this many lines at the end.
    pub tail_lines: Option<usize>,
    /// Only lines written at or after this time.
    pub since: Option<Timestamp>,
    /// Put the time before every line.
    pub timestamps: bool,
    /// Stop after this many bytes.
    pub limit_bytes: Option<usize>,
    /// Only lines of this stream.
    pub stream: Option<LogStream>,
}

/// Selects and formats lines.
#[derive(Debug)]
struct LogLineFilter {
    since: Option<Timestamp>,
    timestamps: bool,
    stream: Option<LogStream>,
    left: Option<usize>,
    /// The previous line was partial, so the next one continues it.
    continues: bool,
}

impl LogLineFilter {
    fn new(options: &LogOptions) -> Self {
        LogLineFilter {
            since: options.since,
            timestamps: options.timestamps,
            stream: options.stream,
            left: options.limit_bytes,
            continues: false,
        }
    }

    /// Appends the requested part of a line. A line in an unknown format is passed on unchanged.
    fn take(&mut self, raw: &[u8], out: &mut Vec<u8>) {
        let Some(line) = line::parse(raw) else {
            return self.push(raw, out);
        };

        if !self.wants(&line) {
            return;
        }

        let mut text = Vec::with_capacity(raw.len());

        if self.timestamps && !self.continues {
            text.extend_from_slice(line.time.as_bytes());
            text.push(b' ');
        }

        text.extend_from_slice(line.text);

        if !line.partial {
            text.push(b'\n');
        }

        self.continues = line.partial;
        self.push(&text, out);
    }

    fn wants(&self, line: &CriLogLine<'_>) -> bool {
        let old = self
            .since
            .is_some_and(|since| line.time.parse::<Timestamp>().is_ok_and(|time| time < since));

        !old && self.stream.is_none_or(|stream| stream == line.stream)
    }

    fn push(&mut self, text: &[u8], out: &mut Vec<u8>) {
        let wanted = self.left.map_or(text.len(), |left| left.min(text.len()));
        out.extend_from_slice(&text[..wanted]);

        if let Some(left) = &mut self.left {
            *left -= wanted;
        }
    }

    fn is_full(&self) -> bool {
        self.left == Some(0)
    }
}

/// Reads a log file in whole lines, and continues with its successor after a rotation.
struct LogFileReader {
    path: PathBuf,
    file: Take<File>,
    inode: u64,
    /// Bytes of a line whose end has not been read yet.
    rest: Vec<u8>,
}

impl LogFileReader {
    fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::open(&path)?;
        let inode = file.metadata()?.ino();

        Ok(LogFileReader {
            path,
            file: file.take(u64::MAX),
            inode,
            rest: Vec::new(),
        })
    }

    /// Selects the part of the file to read. Without `follow`, that ends where the file ends now, however it grows meanwhile.
    fn select(&mut self, options: &LogOptions) -> io::Result<()> {
        let file = self.file.get_mut();
        let end = file.metadata()?.len();

        let start = match options.tail_lines {
            // The last lines may belong to the other stream, so with a stream the whole file is read and filtered.
            Some(lines) if options.stream.is_none() => tail::offset(file, end, lines)?,
            _ => 0,
        };

        file.seek(SeekFrom::Start(start))?;

        if !options.follow {
            self.file.set_limit(end - start);
        }

        Ok(())
    }

    /// Returns more lines with their line feeds; empty if there are none yet.
    fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut block = vec![0; CHUNK];

        // A line can be longer than a block.
        loop {
            let read = self.file.read(&mut block)?;
            self.rest.extend_from_slice(&block[..read]);

            if read == 0 || block[..read].contains(&b'\n') {
                break;
            }
        }

        let end = self
            .rest
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |at| at + 1);

        Ok(self.rest.drain(..end).collect())
    }

    /// Opens the successor of a file that was read to its end. Returns whether there is more to read.
    fn follow_rotation(&mut self) -> io::Result<bool> {
        let metadata = match std::fs::metadata(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            other => other?,
        };

        if metadata.ino() == self.inode {
            return Ok(false);
        }

        // The runtime may have written to the old file until just now.
        if self.file.read_to_end(&mut self.rest)? > 0 {
            return Ok(true);
        }

        *self = LogFileReader::open(self.path.clone())?;
        Ok(true)
    }
}

/// Sends a log to `sender` until the log ends, the receiver is dropped, or the limit is reached. `is_over` returns
/// whether the container has stopped writing.
pub async fn send(
    path: PathBuf,
    options: LogOptions,
    is_over: impl Fn() -> bool,
    sender: mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let mut filter = LogLineFilter::new(&options);
    let mut reader = LogFileReader::open(path)?;
    reader.select(&options)?;

    let mut last = options.stream.and(options.tail_lines).map(|lines| TailBuffer {
        lines,
        kept: VecDeque::new(),
    });

    loop {
        // Checked before reading, so that lines written in between are still read.
        let over = is_over();
        let block = reader.read()?;

        if block.is_empty() {
            if let Some(last) = last.take() {
                send_all(&sender, last.kept.into_iter().flatten().collect()).await?;
            }

            if options.follow && reader.follow_rotation()? {
                continue;
            }

            if over || !options.follow {
                let rest = std::mem::take(&mut reader.rest);
                let mut out = Vec::new();

                if !rest.is_empty() {
                    filter.take(&rest, &mut out);
                }

                return send_all(&sender, out).await;
            }

            tokio::select! {
                () = tokio::time::sleep(CHECK_EVERY) => {}
                () = sender.closed() => return Ok(()),
            }

            continue;
        }

        let mut out = Vec::new();

        for raw in block.split_inclusive(|byte| *byte == b'\n') {
            match &mut last {
                Some(last) => last.take(raw, &mut filter),
                None => filter.take(raw, &mut out),
            }
        }

        send_all(&sender, out).await?;

        if filter.is_full() {
            return Ok(());
        }
    }
}

/// Collects the last lines of one stream, whose position cannot be found from the end of the file.
struct TailBuffer {
    lines: usize,
    kept: VecDeque<Vec<u8>>,
}

impl TailBuffer {
    fn take(&mut self, raw: &[u8], filter: &mut LogLineFilter) {
        let mut out = Vec::new();
        filter.take(raw, &mut out);

        if out.is_empty() {
            return;
        }

        self.kept.push_back(out);

        if self.kept.len() > self.lines {
            self.kept.pop_front();
        }
    }
}

async fn send_all(sender: &mpsc::Sender<io::Result<Bytes>>, out: Vec<u8>) -> io::Result<()> {
    if out.is_empty() {
        return Ok(());
    }

    sender
        .send(Ok(out.into()))
        .await
        .map_err(|_| io::ErrorKind::BrokenPipe.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    const LOG: &str = "2026-07-01T10:00:00Z stdout F one\n2026-07-01T10:00:01Z stderr F two\n\
        2026-07-01T10:00:02Z stdout P thr\n2026-07-01T10:00:03Z stdout F ee\n2026-07-01T10:00:04Z stdout F four\n";

    async fn read(options: LogOptions) -> String {
        read_while(LOG, options, |_| {}).await
    }

    /// `change` gets the path of the log before each read.
    async fn read_while(log: &str, options: LogOptions, change: impl Fn(&Path)) -> String {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        std::fs::write(&path, log).expect("written");
        let (sender, mut receiver) = mpsc::channel(100);

        let is_over = || {
            change(&path);
            true
        };

        send(path.clone(), options, is_over, sender)
            .await
            .expect("readable");

        let mut text = Vec::new();

        while let Some(chunk) = receiver.recv().await {
            text.extend_from_slice(&chunk.expect("no error"));
        }

        String::from_utf8(text).expect("text")
    }

    #[tokio::test]
    async fn parts_of_a_log() {
        let plain = LogOptions::default();
        assert_eq!(read(plain.clone()).await, "one\ntwo\nthree\nfour\n");

        assert_eq!(
            read(LogOptions {
                tail_lines: Some(1),
                ..plain.clone()
            })
            .await,
            "four\n"
        );

        assert_eq!(
            read(LogOptions {
                tail_lines: Some(0),
                ..plain.clone()
            })
            .await,
            ""
        );

        assert_eq!(
            read(LogOptions {
                limit_bytes: Some(6),
                ..plain.clone()
            })
            .await,
            "one\ntw"
        );

        let since = Some("2026-07-01T10:00:03Z".parse().expect("a time"));

        assert_eq!(
            read(LogOptions {
                since,
                ..plain.clone()
            })
            .await,
            "ee\nfour\n"
        );

        assert_eq!(
            read(LogOptions {
                timestamps: true,
                tail_lines: Some(3),
                ..plain.clone()
            })
            .await,
            "2026-07-01T10:00:02Z three\n2026-07-01T10:00:04Z four\n"
        );

        assert_eq!(
            read(LogOptions {
                stream: Some(LogStream::Stderr),
                ..plain.clone()
            })
            .await,
            "two\n"
        );

        assert_eq!(
            read(LogOptions {
                stream: Some(LogStream::Stderr),
                tail_lines: Some(3),
                ..plain
            })
            .await,
            "two\n"
        );
    }

    #[tokio::test]
    async fn without_following_later_lines_are_left_out() {
        let append = |path: &Path| {
            let mut file = File::options().append(true).open(path).expect("opened");

            // A reader that runs after the writer must still come to an end in this test.
            if file.metadata().expect("a length").len() < 1000 {
                file.write_all(b"t stdout F later\n").expect("written");
            }
        };

        let rotate = |path: &Path| {
            let old = path.with_extension("old");

            if !old.exists() {
                std::fs::rename(path, old).expect("renamed");
                std::fs::write(path, "t stdout F later\n").expect("written");
            }
        };

        for (tail_lines, expected) in [
            (Some(0), ""),
            (Some(1), "four\n"),
            (None, "one\ntwo\nthree\nfour\n"),
        ] {
            let options = LogOptions {
                tail_lines,
                ..LogOptions::default()
            };

            assert_eq!(read_while(LOG, options.clone(), append).await, expected);
            assert_eq!(read_while(LOG, options, rotate).await, expected);
        }
    }

    /// The runtime can be told not to split lines.
    #[tokio::test]
    async fn a_line_longer_than_a_block_does_not_end_the_log() {
        let long = "x".repeat(3 * CHUNK);
        let log = format!("t stdout F {long}\nt stdout F next\n");
        let text = read_while(&log, LogOptions::default(), |_| {}).await;
        assert_eq!(text.strip_prefix(&long), Some("\nnext\n"));
    }

    /// A log is rotated while it is followed: no line is lost or repeated.
    #[tokio::test(start_paused = true)]
    async fn following_across_a_rotation() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        std::fs::write(&path, "t stdout F a\n").expect("written");
        let over = Arc::new(AtomicBool::new(false));
        let (sender, mut receiver) = mpsc::channel(1);

        let is_over = {
            let over = Arc::clone(&over);
            move || over.load(Ordering::Relaxed)
        };

        let options = LogOptions {
            follow: true,
            ..LogOptions::default()
        };

        let task = tokio::spawn(send(path.clone(), options, is_over, sender));
        let mut next = async || receiver.recv().await.map(|chunk| chunk.expect("no error"));
        assert_eq!(next().await.expect("a chunk"), "a\n");
        std::fs::rename(&path, dir.path().join("0.log.old")).expect("renamed");
        std::fs::write(&path, "t stdout F b\nt stdout F half").expect("written");
        assert_eq!(next().await.expect("a chunk"), "b\n");
        over.store(true, Ordering::Relaxed);
        assert_eq!(next().await.expect("a chunk"), "half\n");
        assert_eq!(next().await, None);
        task.await.expect("no panic").expect("no error");
    }
}
