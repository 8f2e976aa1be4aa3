//! Reads and writes the file format of bbolt, in which etcd keeps its data. The reader trusts no number in the file.
//!
//! A file is a sequence of pages. The first two name the root of a B+ tree, whose values are the roots of further trees, the
//! buckets. Numbers are little-endian.
//!
//! ```text
//! page     id (8), kind (2), number of elements (2), number of further pages (4), elements, their keys and values
//! branch   each element: offset (4), length of the key (4), page (8)
//! leaf     each element: is a bucket (4), offset (4), length of the key (4), length of the value (4)
//! meta     magic (4), version (4), page size (4), flags (4), root (16), free list (8), pages (8), transaction (8), FNV-1a (8)
//! ```
//!
//! Upstream: `go.etcd.io/bbolt`.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;

const MAGIC: u64 = 0xED0C_DAED;
const VERSION: u64 = 2;
const BRANCH: u64 = 0x01;
const LEAF: u64 = 0x02;
const META: u64 = 0x04;
const FREE_LIST: u64 = 0x10;
/// The length of the head of a page, of an element, and of the root of a bucket.
const HEAD: usize = 16;
/// The length of a meta page up to its checksum, and with it.
const META_SUMMED: usize = HEAD + 56;
const META_BYTES: usize = META_SUMMED + 8;
/// The page size of the files that are written.
const PAGE: usize = 4096;
/// Pages have the size of the kernel's.
const PAGE_SIZES: [u64; 5] = [4096, 8192, 16_384, 32_768, 65_536];
/// A tree with two elements in each branch would have more pages than any disk.
const DEPTH_MAX: usize = 64;

/// Receives a key, its value, and the offset of the value in the file.
pub(super) type BoltVisitor<'a> = dyn FnMut(&[u8], &[u8], u64) -> io::Result<()> + 'a;

/// A database that is only read.
pub(super) struct BoltReader {
    file: File,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

/// Whether a file with this beginning is a database.
pub(super) fn has_magic(start: &[u8]) -> bool {
    number(start, HEAD, 4).is_ok_and(|magic| magic == MAGIC)
}

impl BoltReader {
    /// Opens the newest state in the first `length` bytes of a file.
    pub(super) fn open(file: File, length: u64) -> io::Result<Self> {
        let meta = |offset: u64| {
            let mut page = [0; META_BYTES];
            file.read_exact_at(&mut page, offset).ok()?;
            let field = |at, bytes| number(&page, HEAD + at, bytes).ok();

            let is_valid = has_magic(&page)
                && field(4, 4)? == VERSION
                && field(56, 8)? == checksum(&page[HEAD..META_SUMMED])
                && PAGE_SIZES.contains(&field(8, 4)?);

            is_valid.then_some((field(48, 8)?, field(8, 4)?, field(40, 8)?, field(16, 8)?))
        };

        let first = meta(0).ok_or_else(|| damaged("its first page is incomplete or has a wrong checksum"))?;

        // The other one may be newer, so its loss would silently give an earlier state.
        let second =
            meta(first.1).ok_or_else(|| damaged("its second page is incomplete or has a wrong checksum"))?;

        let (_, page_bytes, pages, root) = first.max(second);
        let needed = pages.saturating_mul(page_bytes);

        if needed > length {
            return Err(damaged(&format!(
                "it is truncated: it has {length} of {needed} bytes"
            )));
        }

        Ok(Self {
            file,
            page_bytes,
            pages,
            root,
        })
    }

    /// Visits the elements of a bucket in the order of their keys. Returns whether the bucket exists.
    pub(super) fn visit(&self, bucket: &str, visitor: &mut BoltVisitor<'_>) -> io::Result<bool> {
        let mut found = None;
        let mut seen = HashSet::new();

        self.descend(self.root, 0, &mut seen, &mut |key, value, offset| {
            if key == bucket.as_bytes() {
                found = Some((value.to_vec(), offset));
            }

            Ok(())
        })?;

        let Some((value, offset)) = found else {
            return Ok(false);
        };

        match number(&value, 0, 8)? {
            // A small bucket is a leaf within the value.
            0 => leaf(
                part(&value, HEAD, value.len().saturating_sub(HEAD))?,
                offset + HEAD as u64,
                visitor,
            )?,
            root => self.descend(root, 0, &mut seen, visitor)?,
        }

        Ok(true)
    }

    /// Reads a value that a visitor has seen.
    pub(super) fn value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut value = vec![0; length];
        self.file.read_exact_at(&mut value, offset).map(|()| value)
    }

    fn descend(
        &self,
        id: u64,
        depth: usize,
        seen: &mut HashSet<u64>,
        visitor: &mut BoltVisitor<'_>,
    ) -> io::Result<()> {
        if id >= self.pages || depth > DEPTH_MAX || !seen.insert(id) {
            return Err(damaged(&format!("a reference to page {id} is invalid")));
        }

        let offset = id * self.page_bytes;
        let head = self.value(offset, HEAD)?;
        let pages = number(&head, 12, 4)? + 1;

        if number(&head, 0, 8)? != id || pages > self.pages - id {
            return Err(damaged(&format!("page {id} has a wrong head")));
        }

        let page = self.value(offset, index(pages * self.page_bytes)?)?;

        if number(&page, 8, 2)? != BRANCH {
            return leaf(&page, offset, visitor);
        }

        for element in 1..=index(number(&page, 10, 2)?)? {
            self.descend(number(&page, element * HEAD + 8, 8)?, depth + 1, seen, visitor)?;
        }

        Ok(())
    }
}

fn leaf(page: &[u8], offset: u64, visitor: &mut BoltVisitor<'_>) -> io::Result<()> {
    if number(page, 8, 2)? != LEAF {
        return Err(damaged("a page of a tree is neither a branch nor a leaf"));
    }

    for element in (1..=index(number(page, 10, 2)?)?).map(|element| element * HEAD) {
        let field = |at| number(page, element + at, 4).and_then(index);
        let key_at = element + field(4)?;
        let key_bytes = field(8)?;
        let value_at = key_at + key_bytes;

        visitor(
            part(page, key_at, key_bytes)?,
            part(page, value_at, field(12)?)?,
            offset + value_at as u64,
        )?;
    }

    Ok(())
}

/// A key and its value.
type BoltElement = (Vec<u8>, Vec<u8>);

/// Writes a new database, one bucket after the other.
pub(super) struct BoltWriter {
    file: File,
    /// The first free page.
    next: u64,
    /// The buckets that are complete, with their roots.
    buckets: Vec<BoltElement>,
    /// The elements of the open leaf, and their size.
    open: (Vec<BoltElement>, usize),
    /// The first key and the page of each leaf of the open bucket.
    leaves: Vec<(Vec<u8>, u64)>,
}

impl BoltWriter {
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            next: 2,
            buckets: Vec::new(),
            open: (Vec::new(), 0),
            leaves: Vec::new(),
        }
    }

    /// Adds an element to the open bucket. The keys must ascend.
    pub(super) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        let bytes = HEAD + key.len() + value.len();

        if !self.open.0.is_empty() && HEAD + self.open.1 + bytes > PAGE {
            self.close_leaf()?;
        }

        self.open.0.push((key, value));
        self.open.1 += bytes;
        Ok(())
    }

    /// Gives the elements since the last call the name of their bucket.
    pub(super) fn close_bucket(&mut self, name: &str) -> io::Result<()> {
        /// With the short keys of etcd, a branch of this many elements fits into a page.
        const BRANCH_MAX: usize = 100;
        self.close_leaf()?;
        let mut level = std::mem::take(&mut self.leaves);

        while level.len() > 1 {
            // Parts of nearly equal size, because bbolt expects at least two elements in a branch.
            let parts = level.len().div_ceil(BRANCH_MAX);
            let mut rest = &level[..];
            let mut above = Vec::new();

            for left in (1..=parts).rev() {
                let children;
                (children, rest) = rest.split_at(rest.len() / left);
                above.push((children[0].0.clone(), self.branch(children)?));
            }

            level = above;
        }

        self.buckets
            .push((name.into(), [level[0].1.to_le_bytes(), [0; 8]].concat()));

        Ok(())
    }

    /// Completes the database. Returns the file and its length.
    pub(super) fn finish(mut self) -> io::Result<(File, u64)> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort();
        let root = self.leaf(&buckets, true)?;
        let free_list = self.page(FREE_LIST, 0, &[])?;

        for id in 0..2 {
            let mut page = head(id, META, 0, 0);

            [MAGIC, VERSION, PAGE as u64, 0]
                .into_iter()
                .for_each(|field| put(&mut page, field, 4));

            [root, 0, free_list, self.next, id]
                .into_iter()
                .for_each(|field| put(&mut page, field, 8));

            let sum = checksum(&page[HEAD..]);
            put(&mut page, sum, 8);
            self.file.write_all_at(&page, id * PAGE as u64)?;
        }

        Ok((self.file, self.next * PAGE as u64))
    }

    fn close_leaf(&mut self) -> io::Result<()> {
        let (elements, _) = std::mem::take(&mut self.open);
        let id = self.leaf(&elements, false)?;

        self.leaves.push((
            elements
                .into_iter()
                .next()
                .map(|(key, _)| key)
                .unwrap_or_default(),
            id,
        ));

        Ok(())
    }

    fn leaf(&mut self, elements: &[(Vec<u8>, Vec<u8>)], are_buckets: bool) -> io::Result<u64> {
        let mut table = Vec::new();
        let mut data = Vec::new();

        for (before, (key, value)) in elements.iter().enumerate() {
            let offset = (elements.len() - before) * HEAD + data.len();

            for field in [usize::from(are_buckets), offset, key.len(), value.len()] {
                put(&mut table, field as u64, 4);
            }

            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }

        self.page(LEAF, elements.len(), &[table, data].concat())
    }

    fn branch(&mut self, children: &[(Vec<u8>, u64)]) -> io::Result<u64> {
        let mut table = Vec::new();
        let mut data = Vec::new();

        for (before, (key, page)) in children.iter().enumerate() {
            put(
                &mut table,
                ((children.len() - before) * HEAD + data.len()) as u64,
                4,
            );

            put(&mut table, key.len() as u64, 4);
            put(&mut table, *page, 8);
            data.extend_from_slice(key);
        }

        self.page(BRANCH, children.len(), &[table, data].concat())
    }

    fn page(&mut self, kind: u64, count: usize, body: &[u8]) -> io::Result<u64> {
        let id = self.next;
        let pages = (HEAD + body.len()).div_ceil(PAGE);
        let mut page = head(id, kind, count as u64, pages as u64 - 1);
        page.extend_from_slice(body);
        page.resize(pages * PAGE, 0);
        self.file.write_all_at(&page, id * PAGE as u64)?;
        self.next += pages as u64;
        Ok(id)
    }
}

fn head(id: u64, kind: u64, count: u64, further: u64) -> Vec<u8> {
    let mut page = Vec::new();

    for (field, bytes) in [(id, 8), (kind, 2), (count, 2), (further, 4)] {
        put(&mut page, field, bytes);
    }

    page
}

fn put(out: &mut Vec<u8>, field: u64, bytes: usize) {
    out.extend_from_slice(&field.to_le_bytes()[..bytes]);
}

fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn number(bytes: &[u8], at: usize, length: usize) -> io::Result<u64> {
    Ok(part(bytes, at, length)?
        .iter()
        .rev()
        .fold(0, |number, byte| (number << 8) | u64::from(*byte)))
}

fn part(bytes: &[u8], at: usize, length: usize) -> io::Result<&[u8]> {
    bytes
        .get(at..at.saturating_add(length))
        .ok_or_else(|| damaged("an element lies outside of its page"))
}

fn index(number: u64) -> io::Result<usize> {
    usize::try_from(number).map_err(|_| damaged("a page is too large"))
}

pub(super) fn damaged(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}
