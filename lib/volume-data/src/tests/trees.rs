//! Creates and changes random trees, and describes trees without any code of the crate.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hasher as _};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{CWD, FileType, Mode, RenameFlags, XattrFlags};

use crate::volume_commands::ControlMessage;

/// The first three test the order of a walk, in which `a/x` comes before `a b`.
const NAMES: [&[u8]; 9] = [
    b"a",
    b"a b",
    b"a.",
    b"b",
    b"c",
    b"\xff\xfe",
    b"q\"\\\n",
    "ü".as_bytes(),
    b"data",
];

/// An access control list that grants the user 7 to read.
const ACL: &[u8] =
    b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x04\0\x07\0\0\0\x04\0\x04\0\xff\xff\xff\xff\
    \x10\0\x04\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";

/// The capability to bind low ports.
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// One line for each path.
pub type Description = BTreeMap<PathBuf, String>;

pub struct Random(pub u64);

/// Changes a tree all the time, except between `Hold` and `Release`.
pub struct Application {
    root: PathBuf,
    is_running: Arc<Mutex<bool>>,
    thread: Option<std::thread::JoinHandle<()>>,
    /// The tree during the pause.
    pub held: Description,
}

impl Random {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);

        (mixed ^ (mixed >> 27))
            .wrapping_mul(0x94d0_49bb_1331_11eb)
            .rotate_left(31)
            % bound
    }

    /// Bytes that do not compress.
    pub fn bytes(&mut self, length: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length as usize + 8);

        while bytes.len() < length as usize {
            bytes.extend_from_slice(&self.below(u64::MAX).to_le_bytes());
        }

        bytes.truncate(length as usize);
        bytes
    }

    fn pick<'a, T>(&mut self, items: &'a [T]) -> io::Result<&'a T> {
        items
            .get(self.below(items.len().max(1) as u64) as usize)
            .ok_or(io::ErrorKind::NotFound.into())
    }

    /// Many changes are impossible in a given tree, and are skipped.
    pub fn change(&mut self, root: &Path, count: usize) {
        for _ in 0..count {
            let _ = self.change_once(root);
        }
    }

    fn change_once(&mut self, root: &Path) -> io::Result<()> {
        let all = paths(root);

        let of_type = |is: fn(&fs::Metadata) -> bool| -> Vec<&PathBuf> {
            all.iter()
                .filter(|path| path.symlink_metadata().is_ok_and(|metadata| is(&metadata)))
                .collect()
        };

        let directories = of_type(fs::Metadata::is_dir);
        let files = of_type(fs::Metadata::is_file);

        let new = self
            .pick(&directories)?
            .join(OsStr::from_bytes(self.pick(&NAMES)?));

        let plain = [&directories[..], &files[..]].concat();

        match self.below(24) {
            0..=2 => fs::create_dir(new),
            3..=6 => self.write(&File::create_new(new)?),
            7..=9 => File::options()
                .write(true)
                .open(self.pick(&files)?)
                .and_then(|file| self.write(&file)),
            10 => File::options()
                .write(true)
                .open(self.pick(&files)?)?
                .set_len(self.below(600_000)),
            11 => symlink(
                OsStr::from_bytes(self.pick(&[&b"/etc"[..], b"../../..", b"\xff", b"a"])?),
                new,
            ),
            12 | 13 => fs::hard_link(self.pick(&files)?, new),
            14 => {
                let kind = *self.pick(&[FileType::Fifo, FileType::CharacterDevice])?;

                Ok(rustix::fs::mknodat(
                    CWD,
                    new,
                    kind,
                    Mode::RUSR,
                    rustix::fs::makedev(1, 3),
                )?)
            }
            15 | 16 => fs::rename(self.pick(&all[1..])?, new),
            17 => {
                let a = self.pick(&all[1..])?;
                let b = self.pick(&all[1..])?;
                Ok(rustix::fs::renameat_with(CWD, a, CWD, b, RenameFlags::EXCHANGE)?)
            }
            18 => self.pick(&all[1..]).and_then(|path| match paths(path).len() {
                ..6 => fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)),
                _ => Ok(()),
            }),
            19 => fs::set_permissions(
                self.pick(&plain)?,
                Permissions::from_mode(0o700 | self.below(0o10000) as u32),
            ),
            20 => lchown(
                self.pick(&all)?,
                Some(self.below(70_000) as u32),
                Some(self.below(3) as u32),
            ),
            21 => File::open(self.pick(&plain)?)?
                .set_modified(UNIX_EPOCH + Duration::from_nanos(self.below(1 << 60))),
            22 => Ok(rustix::fs::lremovexattr(*self.pick(&plain)?, "user.a")?),
            _ => {
                let acl = ("system.posix_acl_access", ACL);
                let default = ("system.posix_acl_default", ACL);

                let attributes = [
                    ("user.a", &b"\0\xff"[..]),
                    ("user.b", b""),
                    acl,
                    default,
                    ("security.capability", CAPABILITY),
                ];

                let (name, value) = *self.pick(&attributes)?;

                Ok(rustix::fs::lsetxattr(
                    *self.pick(&plain)?,
                    name,
                    value,
                    XattrFlags::empty(),
                )?)
            }
        }
    }

    /// Writes data or a hole. Sometimes the file keeps its mtime.
    fn write(&mut self, file: &File) -> io::Result<()> {
        let modified = file.metadata()?.modified()?;
        let offset = *self.pick(&[0, 0, 0, 5000, 131_000, 1_048_000, 2_100_000])?;
        let length = *self.pick(&[0, 1, 100, 100, 9000, 140_000])?;

        if self.below(8) == 0 {
            let flags = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(file, flags, offset, 140_000)?;
        } else {
            file.write_all_at(&self.bytes(length), offset)?;
        }

        if self.below(2) == 0 {
            file.set_modified(modified)
        } else {
            Ok(())
        }
    }
}

impl Application {
    pub fn start(root: &Path, seed: u64) -> Self {
        let is_running = Arc::new(Mutex::new(true));
        let watched = Arc::downgrade(&is_running);
        let path = root.to_owned();
        let mut random = Random(!seed);

        let thread = std::thread::spawn(move || {
            while let Some(is_running) = watched.upgrade() {
                let is_running = is_running.lock().unwrap();
                random.change(&path, usize::from(*is_running));
                drop(is_running);
                std::thread::sleep(Duration::from_millis(3));
            }
        });

        Self {
            root: root.to_owned(),
            is_running,
            thread: Some(thread),
            held: Description::new(),
        }
    }

    pub fn on(&mut self, message: &ControlMessage) {
        match message {
            ControlMessage::Hold => {
                *self.is_running.lock().unwrap() = false;
                self.held = describe(&self.root);
            }
            ControlMessage::Release => *self.is_running.lock().unwrap() = true,
            _ => {}
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.is_running = Arc::default();
        self.thread.take().unwrap().join().unwrap();
    }
}

pub fn describe(root: &Path) -> Description {
    let mut first_names = HashMap::new();

    let line = |path: PathBuf| {
        let metadata = path.symlink_metadata().unwrap();
        let relative = path.strip_prefix(root).unwrap().to_owned();
        let first = first_names.entry(metadata.ino()).or_insert(relative.clone());
        let mut hasher = DefaultHasher::new();

        hasher.write(&if metadata.is_file() {
            fs::read(&path).unwrap()
        } else {
            Vec::new()
        });

        let content = metadata
            .is_file()
            .then(|| (metadata.len(), metadata.nlink(), hasher.finish()));

        let inode = (
            metadata.uid(),
            metadata.gid(),
            metadata.rdev(),
            metadata.mtime(),
            metadata.mtime_nsec(),
        );

        let mode = metadata.mode();
        let target = path.read_link().ok();

        (
            relative,
            format!(
                "{mode:o} {inode:?} {content:?} {target:?} {first:?} {:?}",
                attributes(&path)
            ),
        )
    };

    paths(root).into_iter().map(line).collect()
}

#[track_caller]
pub fn assert_same(actual: &Description, expected: &Description, seed: u64) {
    for path in actual.keys().chain(expected.keys()) {
        assert_eq!(
            actual.get(path),
            expected.get(path),
            "{path:?} with the seed {seed}"
        );
    }
}

fn attributes(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut names = [0; 1024];
    let mut value = [0; 1024];
    let length = rustix::fs::llistxattr(path, &mut names[..]).unwrap();
    let names = str::from_utf8(&names[..length]).unwrap().split_terminator('\0');

    let pair = |name: &str| {
        let length = rustix::fs::lgetxattr(path, name, &mut value[..]).unwrap();
        (name.to_owned(), value[..length].to_vec())
    };

    names
        .filter(|name| !name.starts_with("trusted.SGI"))
        .map(pair)
        .collect()
}

/// The root and all below it.
fn paths(root: &Path) -> Vec<PathBuf> {
    let mut all = vec![root.to_owned()];

    if root.symlink_metadata().unwrap().is_dir() {
        let mut entries: Vec<_> = fs::read_dir(root)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();

        entries.sort();
        all.extend(entries.iter().flat_map(|path| paths(path)));
    }

    all
}
