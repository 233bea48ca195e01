//! The walk that lists keys in byte order.
//!
//! A cursor is the lower bound of the next key. The walk descends to the cursor without visiting what lies before it,
//! and jumps over common prefixes, so the cost of a page does not depend on the size of the bucket.

mod ahead;

use std::collections::VecDeque;
use std::time::Instant;

use gateway::{Access, Attr, Errno, FileKind, Ino};
use s3s::{S3Result, s3_error};

use self::ahead::Ahead;
use super::Bucket;
use super::directories::Contents;
use crate::errors::{found, of_errno};
use crate::key::{KEY_MAX, Key};
use crate::record::{Object, Record};

/// Appended to a key, this gives the next possible key.
const AFTER_KEY: u8 = 0;

/// Appended to a prefix, this gives a bound above all its keys: UTF-8 has no such byte.
const AFTER_PREFIX: u8 = 0xff;

/// Subdirectories that are looked up and read in advance. The first one may already fill the page.
const DESCENTS_AHEAD: usize = 32;

/// The parameters of one page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Query<'a> {
    pub(crate) prefix: &'a str,
    /// Empty for none.
    pub(crate) delimiter: &'a str,
    /// Only keys and common prefixes after this one are listed.
    pub(crate) after: &'a str,
    pub(crate) max: usize,
}

impl Query<'_> {
    /// The common prefix that stands for a key, if any.
    pub(crate) fn common_prefix<'k>(&self, key: &'k str) -> Option<&'k str> {
        let at =
            key.strip_prefix(self.prefix).filter(|_| !self.delimiter.is_empty())?.find(self.delimiter)?;
        Some(&key[..self.prefix.len() + at + self.delimiter.len()])
    }

    /// The cursor after the item that stands for a key.
    fn cursor_after(&self, key: &str) -> Vec<u8> {
        self.common_prefix(key).map_or_else(|| bound(key, AFTER_KEY), |prefix| bound(prefix, AFTER_PREFIX))
    }
}

fn bound(text: &str, last: u8) -> Vec<u8> {
    [text.as_bytes(), &[last]].concat()
}

/// An object or a common prefix.
pub(crate) struct Item {
    pub(crate) key: String,
    /// The attributes and the ETag; `None` for a common prefix.
    pub(crate) object: Option<(Attr, String)>,
}

/// The first items of a listing, in order.
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    pub(crate) is_truncated: bool,
}

impl<T> Page<T> {
    pub(crate) fn first(mut items: Vec<T>, max: usize) -> Page<T> {
        let is_truncated = max > 0 && items.len() > max;
        items.truncate(max);
        Page { items, is_truncated }
    }

    /// The item that the next page begins after.
    pub(crate) fn next(&self) -> Option<&T> {
        self.items.last().filter(|_| self.is_truncated)
    }
}

/// A page of keys, and what is needed to continue after it.
pub(crate) struct Listed {
    pub(crate) page: Page<Item>,
    /// The first item of the next page.
    pub(crate) following: Option<String>,
    /// The most names that were sorted for one of its directories.
    pub(crate) largest_directory: usize,
}

/// A file or a directory that the walk has looked up.
struct Entry {
    key: String,
    attr: Attr,
    etag: String,
    is_marked: bool,
    is_kept: bool,
    ahead: Ahead,
}

impl Entry {
    fn new(key: String, attr: Attr, record: Option<Record>) -> Entry {
        let (is_marked, is_kept) =
            (matches!(record, Some(Record::Marker { .. })), record == Some(Record::Kept));
        let object = Object::new(attr, record);
        Entry { key, attr: object.attr, etag: object.etag(), is_marked, is_kept, ahead: Ahead::NotTried }
    }
}

/// A directory that the walk is in.
struct Level {
    dir: Entry,
    batch: VecDeque<Step>,
    /// Whether the directory has no names after those of `batch`.
    is_complete: bool,
}

/// What the walk does about a name.
enum Step {
    Visit(Box<Entry>),
    /// The name is gone, or its key is too long.
    Skip(String),
}

struct Walk<'a> {
    bucket: &'a Bucket,
    query: Query<'a>,
    began: Instant,
    cursor: Vec<u8>,
    items: Vec<Item>,
    largest_directory: usize,
}

impl Bucket {
    /// Lists one page of a listing that `began` at that time. Keys that were created since may be missing.
    pub(crate) async fn list(&self, query: Query<'_>, began: Instant) -> S3Result<Listed> {
        let cursor = query.cursor_after(query.after).max(query.prefix.into());
        let mut walk = Walk { bucket: self, query, began, cursor, items: Vec::new(), largest_directory: 0 };
        if let Some(top) = self.directory_of(query.prefix).await? {
            walk.run(top).await?;
        }
        let following = walk.items.get(query.max).map(|item| item.key.clone());
        Ok(Listed {
            page: Page::first(walk.items, query.max),
            following,
            largest_directory: walk.largest_directory,
        })
    }

    /// The deepest directory that contains all keys with a prefix.
    async fn directory_of(&self, prefix: &str) -> S3Result<Option<Entry>> {
        let Some(slash) = prefix.rfind('/') else {
            let root = self.volume.getattr(Ino::ROOT).await.map_err(of_errno)?;
            return Ok(Some(Entry::new(String::new(), root, None)));
        };
        let Ok(key) = Key::parse(&prefix[..=slash]) else { return Ok(None) };
        let Some(attr) = self.resolve(key).await? else { return Ok(None) };
        Ok(Some(Entry::new(key.as_str().to_owned(), attr, self.record(attr.ino).await?)))
    }
}

impl Walk<'_> {
    /// Collects one item more than the page takes, which shows whether there is another page.
    async fn run(&mut self, top: Entry) -> S3Result {
        let mut path = vec![self.enter(top).await?];
        while self.items.len() <= self.query.max
            && let Some(level) = path.last_mut()
        {
            if level.batch.is_empty() && !level.is_complete {
                level.batch = self.next_batch(&level.dir).await?;
            }
            self.read_ahead(&mut level.batch).await;
            match level.batch.pop_front() {
                Some(Step::Visit(dir)) if self.descends_into(&dir.key) => path.push(self.enter(*dir).await?),
                Some(Step::Visit(entry)) => self.visit(&entry).await?,
                Some(Step::Skip(key)) => self.skip(&key),
                None => {
                    self.skip(&level.dir.key);
                    path.pop();
                }
            }
        }
        Ok(())
    }

    fn descends_into(&self, key: &str) -> bool {
        key.ends_with('/') && self.query.common_prefix(key).is_none()
    }

    /// The items that the walk has yet to collect.
    fn wanted(&self) -> usize {
        (self.query.max + 1).saturating_sub(self.items.len())
    }

    /// Begins a directory, and lists its marker.
    async fn enter(&mut self, mut dir: Entry) -> S3Result<Level> {
        let may_be_marker = !dir.is_marked && !dir.is_kept;
        let (batch, is_empty, is_complete) = match std::mem::replace(&mut dir.ahead, Ahead::Failed) {
            Ahead::Read { steps, is_empty } => (steps, is_empty, true),
            Ahead::NotTried | Ahead::Failed => {
                self.check_access(&dir).await?;
                let batch = self.next_batch(&dir).await?;
                let has_names = batch.iter().any(|step| matches!(step, Step::Visit(_)));
                (batch, may_be_marker && !has_names && self.bucket.is_empty(&dir.attr).await?, false)
            }
        };
        if dir.is_marked || (may_be_marker && is_empty) {
            self.emit(&dir);
        }
        Ok(Level { dir, batch, is_complete })
    }

    async fn check_access(&self, dir: &Entry) -> S3Result {
        match self.bucket.check_access(dir.attr.ino, Access::READ | Access::EXECUTE).await {
            // Leaving its keys out would make a client that mirrors the bucket delete its copies of them.
            Err(Errno::EACCES) => {
                let path = format!("/{}", dir.key);
                Err(s3_error!(AccessDenied, "the access key's user may not list the directory {path:?}"))
            }
            other => found(other).map(drop),
        }
    }

    /// Lists a file, or the common prefix of a directory.
    async fn visit(&mut self, entry: &Entry) -> S3Result {
        let is_due = entry.key.as_bytes() >= self.cursor.as_slice();
        if is_due && entry.is_kept && self.bucket.contents(&entry.attr).await? != Contents::Keys {
            self.skip(&entry.key);
        } else {
            self.emit(entry);
        }
        Ok(())
    }

    fn emit(&mut self, entry: &Entry) {
        if entry.key.as_bytes() < self.cursor.as_slice() {
            return;
        }
        self.cursor = self.query.cursor_after(&entry.key);
        self.items.push(match self.query.common_prefix(&entry.key) {
            Some(prefix) => Item { key: prefix.to_owned(), object: None },
            None => Item { key: entry.key.clone(), object: Some((entry.attr, entry.etag.clone())) },
        });
    }

    /// Moves the cursor past a file or a whole directory.
    fn skip(&mut self, key: &str) {
        let past = bound(key, if key.ends_with('/') { AFTER_PREFIX } else { AFTER_KEY });
        self.cursor = past.max(std::mem::take(&mut self.cursor));
    }

    /// The lower bound of the names in a directory that the cursor has not passed. `None` if it has passed them all.
    fn start_in(&self, dir: &str) -> Option<&[u8]> {
        let Some(rest) = self.cursor.strip_prefix(dir.as_bytes()) else {
            return (self.cursor.as_slice() < dir.as_bytes()).then_some(&[]);
        };
        match rest.iter().position(|&byte| byte == b'/') {
            Some(slash) if rest[slash + 1..] != [AFTER_PREFIX] => Some(&rest[..=slash]),
            _ => Some(rest),
        }
    }

    /// Looks up the next names of a directory. Only names are cached, so sizes and ETags are always current.
    async fn next_batch(&mut self, dir: &Entry) -> S3Result<VecDeque<Step>> {
        let keys = self.next_keys(dir).await?;
        self.look_up(dir, keys).await
    }

    async fn look_up(&self, dir: &Entry, keys: Vec<String>) -> S3Result<VecDeque<Step>> {
        let names = keys.iter().map(|key| key[dir.key.len()..].trim_end_matches('/').into()).collect();
        let inodes = self.bucket.describe(&dir.attr, names).await?;
        let steps = keys.into_iter().zip(inodes).map(|(key, inode)| {
            let kind = if key.ends_with('/') { FileKind::Directory } else { FileKind::File };
            match inode.filter(|(attr, _)| attr.kind == kind && key.len() <= KEY_MAX) {
                Some((attr, record)) => Step::Visit(Box::new(Entry::new(key, attr, record))),
                None => Step::Skip(key),
            }
        });
        Ok(steps.collect())
    }

    async fn next_keys(&mut self, dir: &Entry) -> S3Result<Vec<String>> {
        let Some(start) = self.start_in(&dir.key) else { return Ok(Vec::new()) };
        let Bucket { volume, sorted, .. } = self.bucket;
        let names = sorted.names(volume, &dir.attr, self.began, start, self.wanted()).await?;
        self.largest_directory = self.largest_directory.max(names.cached);
        let (mut keys, mut descents) = (Vec::<String>::new(), 0);
        for name in names.names {
            let key = [dir.key.as_str(), &name].concat();
            let previous_prefix = keys.last().and_then(|previous| self.query.common_prefix(previous));
            let is_jumped_over = previous_prefix.is_some_and(|prefix| key.starts_with(prefix));
            if !key.starts_with(self.query.prefix) || is_jumped_over || descents == DESCENTS_AHEAD {
                break;
            }
            descents += usize::from(self.descends_into(&key));
            keys.push(key);
        }
        Ok(keys)
    }
}
