//! Turns a backup's index into the pages of a full stream.
//!
//! The index has its entries in the order of the stream, so this is one scan. Its file ranges are as scattered as the writes of
//! all earlier backups, but the new volume's are not. The ranges in one *window*, an aligned 1 MiB of a file, always go into the
//! same page, where adjacent ones become one record. A page takes as many whole windows as fit, and its data becomes one extent.

extern crate alloc;

use std::collections::BTreeSet;

use backup_format::{Content, Contents, Entry, Index, Key, Keys};
use namespace::LoggedWrite;
use namespace::replication::{CURSOR_MAX, Gap, PAYLOAD_MAX, RECORDS_MAX, Record};
use namespace::wire::{Reader, Wire, wire_struct};
use types::{Dseq, Ino};

use super::RestoreError;

const WINDOW: u64 = PAYLOAD_MAX as u64;

/// A page takes no further records once its records have this many bytes.
const RECORD_BYTES: usize = 256 << 10;

/// The most bytes of a key in a cursor, which leaves room for the other fields.
const PREFIX_MAX: usize = CURSOR_MAX - 64;

/// A position in the index. A key with a long name does not fit a cursor, so it is given by its first bytes and a count.
#[derive(Clone, Default)]
struct Position {
    /// The start of the last complete entry's key.
    prefix: Vec<u8>,
    /// How many entries with this prefix are complete.
    count: u64,
    /// How many bytes of the next entry's range are complete.
    within: u64,
    /// The file whose remaining logged writes are left out, because an earlier one is lost.
    broken_log: Option<Ino>,
    /// The bytes of files before the position.
    bytes: u64,
}
wire_struct!(Position { prefix, count, within, broken_log, bytes });

impl Position {
    fn pass(&mut self, Key(mut key): Key) {
        key.truncate(PREFIX_MAX);
        self.count = if key == self.prefix { self.count + 1 } else { 1 };
        (self.prefix, self.within) = (key, 0);
    }
}

/// Records with their data.
#[derive(Default)]
pub(super) struct Batch {
    /// Those of lost data are `Unreadable`, and those of an encrypted volume's intents are `DecryptedIntent`.
    pub(super) records: Vec<Record>,
    pub(super) payload: Vec<u8>,
    record_bytes: usize,
    end: Position,
}

impl Batch {
    fn push(&mut self, record: Record) {
        let mut bytes = Vec::new();
        record.write(&mut bytes);
        self.record_bytes += bytes.len();
        self.records.push(record);
    }

    fn push_data(&mut self, ino: Ino, offset: u64, bytes: &[u8]) {
        let (len, at) = (bytes.len() as u32, self.payload.len() as u32);
        self.payload.extend_from_slice(bytes);
        match self.records.last_mut() {
            Some(Record::Data { ino: last, offset: start, len: last_len, .. })
                if *last == ino && start.checked_add(u64::from(*last_len)) == Some(offset) =>
            {
                *last_len += len;
            }
            _ => self.push(Record::Data { ino, offset, len, at }),
        }
    }

    fn has_room_for(&self, other: &Batch) -> bool {
        self.records.len() + other.records.len() <= RECORDS_MAX
            && self.payload.len() + other.payload.len() <= PAYLOAD_MAX
            && self.record_bytes < RECORD_BYTES
    }

    fn append(&mut self, mut other: Batch) {
        for record in &mut other.records {
            if let Record::Data { at, .. } = record {
                *at += self.payload.len() as u32;
            }
        }
        self.records.append(&mut other.records);
        self.payload.append(&mut other.payload);
        (self.record_bytes, self.end) = (self.record_bytes + other.record_bytes, other.end);
    }
}

/// A page of the stream.
pub(super) struct Page {
    pub(super) cursor: Vec<u8>,
    /// The cursor of the next page, if there is one.
    pub(super) next: Option<Vec<u8>>,
    pub(super) batch: Batch,
    /// The bytes of files up to its end.
    pub(super) bytes: u64,
}

/// An entry with its data, which is `None` if the backup has lost it.
type Loaded = (Entry, Option<Vec<u8>>);

/// The pages from a cursor on.
pub(super) struct Pages {
    index: Index,
    contents: Contents,
    is_encrypted: bool,
    is_partial: bool,
    /// The cursor of the next page; `None` after the last.
    cursor: Option<Vec<u8>>,
    /// How many of the scan's first entries lie before the cursor.
    skip: u64,
    /// The position after all that has become records.
    position: Position,
    /// The entry at that position, if it is read already.
    entry: Option<Loaded>,
    /// The records that did not fit the previous page.
    left_over: Batch,
}

impl Pages {
    pub(super) fn new(
        index: &Index,
        cursor: &[u8],
        is_encrypted: bool,
        is_partial: bool,
    ) -> Result<Pages, RestoreError> {
        let invalid =
            |_| RestoreError::Invalid("another release has started this restore; start it again".into());
        let position: Position = if cursor.is_empty() {
            Position::default()
        } else {
            Reader::new(cursor).whole().map_err(invalid)?
        };
        Ok(Pages {
            index: index.clone(),
            contents: index.contents(vec![Keys { start: Key(position.prefix.clone()), ..Keys::all() }]),
            is_encrypted,
            is_partial,
            cursor: Some(cursor.to_vec()),
            skip: position.count,
            position,
            entry: None,
            left_over: Batch::default(),
        })
    }

    /// The bytes of files that have become records, including those before the first cursor.
    pub(super) fn bytes(&self) -> u64 {
        self.position.bytes
    }

    pub(super) async fn next(&mut self) -> Result<Option<Page>, RestoreError> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let mut batch = std::mem::take(&mut self.left_over);
        while let Some(step) = self.step().await? {
            if !batch.has_room_for(&step) {
                let mut next = Vec::new();
                batch.end.write(&mut next);
                (self.cursor, self.left_over) = (Some(next), step);
                break;
            }
            batch.append(step);
        }
        Ok(Some(Page { cursor, next: self.cursor.clone(), bytes: batch.end.bytes, batch }))
    }

    /// The records of the next window, or of the next entry that is in none. They always fit an empty page.
    async fn step(&mut self) -> Result<Option<Batch>, RestoreError> {
        let Some(first) = self.load().await? else { return Ok(None) };
        let (window, mut batch) = (self.window_of(&first), Batch::default());
        self.convert(first, &mut batch)?;
        while window.is_some()
            && batch.records.len() < RECORDS_MAX
            && let Some(loaded) = self.load().await?
        {
            if self.window_of(&loaded) != window {
                self.entry = Some(loaded);
                break;
            }
            self.convert(loaded, &mut batch)?;
        }
        batch.end = self.position.clone();
        Ok(Some(batch))
    }

    /// Takes the entry at the position.
    async fn load(&mut self) -> Result<Option<Loaded>, RestoreError> {
        if self.entry.is_some() {
            return Ok(self.entry.take());
        }
        while let Some((entry, data)) = self.contents.next().await.map_err(of_index)? {
            if self.skip > 0 {
                self.skip -= 1;
                continue;
            }
            let data =
                data.ok().filter(|_| !matches!(entry, Entry::Range { content: Content::Unreadable, .. }));
            if let Entry::Inline { ino, .. } | Entry::Range { ino, .. } | Entry::Logged { ino, .. } = entry
                && data.is_none()
                && !self.is_partial
            {
                let path = self.index.paths(&BTreeSet::from([ino])).await.map_err(of_index)?.remove(&ino);
                return Err(RestoreError::Incomplete(path.unwrap_or_else(|| format!("inode {ino}"))));
            }
            return Ok(Some((entry, data)));
        }
        Ok(None)
    }

    /// The file, the offset and the length of an entry that is restored as a range of an extent.
    fn range_of(&self, (entry, data): &Loaded) -> Option<(Ino, u64, u64)> {
        match *entry {
            Entry::Range { ino, offset, len, content: Content::Data(_) | Content::Unreadable } => {
                Some((ino, offset, len))
            }
            // Rows are not encrypted, and cannot mark bytes as lost.
            Entry::Inline { ino, data: slice } if self.is_encrypted || data.is_none() => {
                Some((ino, 0, slice.len.into()))
            }
            _ => None,
        }
    }

    /// The file and the number of the window in which the entry at the position continues.
    fn window_of(&self, loaded: &Loaded) -> Option<(Ino, u64)> {
        self.range_of(loaded)
            .map(|(ino, offset, _)| (ino, offset.saturating_add(self.position.within) / WINDOW))
    }

    /// Adds at most one record for the entry at the position, and advances the position, at most to the end of a window.
    fn convert(&mut self, loaded: Loaded, batch: &mut Batch) -> Result<(), RestoreError> {
        let Some((ino, start, total)) = self.range_of(&loaded) else {
            self.position.pass(loaded.0.key());
            self.record_of(loaded).into_iter().for_each(|record| batch.push(record));
            return Ok(());
        };
        let (within, offset) = (self.position.within, start.saturating_add(self.position.within));
        let len = total.saturating_sub(within).min(WINDOW - offset % WINDOW);
        match &loaded.1 {
            Some(data) => {
                let fits = |bytes: &&[u8]| batch.payload.len() + bytes.len() <= PAYLOAD_MAX;
                let bytes = data.get(within as usize..(within + len) as usize).filter(fits);
                let why = || {
                    RestoreError::Invalid(format!("the backup's index has an invalid range of inode {ino}"))
                };
                batch.push_data(ino, offset, bytes.ok_or_else(why)?);
            }
            None => batch.push(Record::Unreadable(Gap { ino, offset, len: len as u32 })),
        }
        self.position.bytes += len;
        if within + len < total {
            (self.position.within, self.entry) = (within + len, Some(loaded));
        } else {
            self.position.pass(loaded.0.key());
        }
        Ok(())
    }

    /// The record of an entry that needs no extent.
    fn record_of(&mut self, (entry, data): Loaded) -> Option<Record> {
        Some(match entry {
            Entry::Inode { ino, attributes } => Record::Inode { ino, attributes },
            Entry::Inline { ino, data: slice } => {
                self.position.bytes += u64::from(slice.len);
                Record::Inline { ino, bytes: data? }
            }
            Entry::Xattr { ino, name, value } => Record::Xattr { ino, name, value: Some(value) },
            Entry::Name { dir, name, ino } => Record::Link { dir, name, ino },
            Entry::Range { ino, offset, len, .. } => Record::Zero { ino, offset, len, is_allocated: true },
            Entry::Logged { ino, offset, time, kill_priv, .. } => {
                // Later writes without a lost one could leave zeros in its place. So the file stays as it was before that write.
                let Some(data) = data.filter(|_| self.position.broken_log != Some(ino)) else {
                    self.position.broken_log = Some(ino);
                    return None;
                };
                let writes = vec![LoggedWrite { dseq: Dseq(0), offset, time, kill_priv, data }];
                if self.is_encrypted {
                    Record::DecryptedIntent { ino, writes }
                } else {
                    Record::Intent { ino, writes }
                }
            }
            Entry::Quota { dir, bytes, inodes } => Record::Quota { dir, limits: Some((bytes, inodes)) },
            Entry::OwnerQuota { owner, limits } => Record::OwnerQuota { owner, limits: Some(limits) },
        })
    }
}

/// Explains an error of reading the index itself.
pub(super) fn of_index(error: backup_format::Error) -> RestoreError {
    if error.is_damage() { RestoreError::DamagedIndex(error.to_string()) } else { error.into() }
}
