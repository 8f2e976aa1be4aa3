//! A worker's end of its pipes. All calls block, and any thread may make them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::frames::{self, VolumeFrame};
use crate::requests::{StorageOperation, StorageReply, StorageRequest};
use crate::volume_commands::{CommandProgress, ControlMessage};

/// Data frames that are read ahead.
const QUEUED_MAX: usize = 4;

pub(crate) struct WorkerPipes {
    output: Mutex<File>,
    data: Mutex<mpsc::Receiver<Bytes>>,
    held: Mutex<mpsc::Receiver<()>>,
    is_broken: AtomicBool,
    bytes: AtomicU64,
    total: AtomicU64,
}

/// The data frames as one stream of bytes.
pub(crate) struct DataStream<'a> {
    link: &'a WorkerPipes,
    unread: Bytes,
}

impl WorkerPipes {
    /// Starts a thread that reads the input until it ends.
    pub fn new(mut input: File, output: File) -> Arc<Self> {
        let (data_sender, data) = mpsc::sync_channel(QUEUED_MAX);
        let (held_sender, held) = mpsc::sync_channel(1);

        std::thread::spawn(move || {
            while let Ok(frame) = read_frame(&mut input) {
                // The input is drained also after the job has ended, so that the parent can go on to read the result.
                match frame {
                    VolumeFrame::Data(bytes) => drop(data_sender.send(bytes)),
                    VolumeFrame::Control(ControlMessage::Held) => drop(held_sender.try_send(())),
                    VolumeFrame::Control(_) => {}
                }
            }
        });

        Arc::new(Self {
            output: Mutex::new(output),
            data: Mutex::new(data),
            held: Mutex::new(held),
            is_broken: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            total: AtomicU64::new(0),
        })
    }

    pub fn say(&self, message: ControlMessage) -> Result<()> {
        self.write(&VolumeFrame::Control(message))
            .cannot("write to the server")
    }

    /// Returns when the files no longer change.
    pub fn hold(&self) -> Result<()> {
        self.say(ControlMessage::Hold)?;
        self.held.lock().recv().map_err(|_| WorkerError::Closed)
    }

    /// Whether the parent has stopped reading, which cancels the job.
    pub fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }

    pub fn expect_bytes(&self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn set_total(&self, bytes: u64) {
        self.total.store(bytes, Ordering::Relaxed);
    }

    pub fn advance(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn progress(&self) -> CommandProgress {
        let bytes = self.bytes.load(Ordering::Relaxed);
        let total = self.total.load(Ordering::Relaxed);

        CommandProgress {
            bytes: if total == 0 { bytes } else { bytes.min(total) },
            total,
        }
    }

    /// Sends a request, and returns the content of the reply. `None` is a missing file. `operation` describes it in an error.
    pub fn request(
        &self,
        operation: &str,
        repository: usize,
        action: StorageOperation,
        content: &[Bytes],
    ) -> Result<Option<Bytes>> {
        // The lock lets one thread at a time have a request under way.
        let data = self.data.lock();

        let request = StorageRequest {
            repository,
            action,
            bytes: content.iter().map(Bytes::len).sum(),
        };

        self.write_request(&request, content)
            .map_err(|_| WorkerError::Closed)?;

        let head = data.recv().map_err(|_| WorkerError::Closed)?;

        match serde_json::from_slice(&head).cannot("read the reply of the server")? {
            StorageReply::Missing => Ok(None),
            StorageReply::Failed(reason) => Err(WorkerError::Destination {
                operation: operation.to_owned(),
                reason,
            }),
            StorageReply::Content(bytes) => {
                let mut content = Vec::with_capacity(bytes);

                while content.len() < bytes {
                    content.extend_from_slice(&data.recv().map_err(|_| WorkerError::Closed)?);
                }

                Ok(Some(content.into()))
            }
        }
    }

    pub fn stream(&self) -> DataStream<'_> {
        DataStream {
            link: self,
            unread: Bytes::new(),
        }
    }

    fn write_request(&self, request: &StorageRequest, content: &[Bytes]) -> io::Result<()> {
        /// The blobs of small files are joined into frames of this size.
        const JOINED_BYTES: usize = 128 << 10;
        self.write(&VolumeFrame::Data(serde_json::to_vec(request)?.into()))?;
        let mut stream = io::BufWriter::with_capacity(JOINED_BYTES.min(request.bytes), self.stream());
        content.iter().try_for_each(|part| stream.write_all(part))?;
        stream.flush()
    }

    fn write(&self, frame: &VolumeFrame) -> io::Result<()> {
        let (head, content) = frame.encode()?;
        self.write_parts(head, &content)
    }

    fn write_parts(&self, head: [u8; 5], content: &[u8]) -> io::Result<()> {
        let mut output = self.output.lock();
        let written = output.write_all(&head).and_then(|()| output.write_all(content));
        written.inspect_err(|_| self.is_broken.store(true, Ordering::Relaxed))
    }
}

impl Read for DataStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            self.unread = self
                .link
                .data
                .lock()
                .recv()
                .map_err(|_| io::Error::other(WorkerError::Closed))?;
        }

        let part = self.unread.split_to(self.unread.len().min(buffer.len()));
        buffer[..part.len()].copy_from_slice(&part);
        Ok(part.len())
    }
}

impl Write for DataStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(frames::BYTES_MAX)];

        self.link
            .write_parts(VolumeFrame::data_head(part.len())?, part)
            .map(|()| part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn read_frame(input: &mut File) -> io::Result<VolumeFrame> {
    let mut head = [0; 5];
    input.read_exact(&mut head)?;
    let mut content = vec![0; VolumeFrame::length(head)?];
    input.read_exact(&mut content)?;
    VolumeFrame::decode(head, content)
}
