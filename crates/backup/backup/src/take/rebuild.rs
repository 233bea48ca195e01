//! The synthetic full: a new index and a new list of packs, without a full upload.
//!
//! An incremental backup only adds to its predecessor's list, so overwritten data and replaced index nodes would stay for good.
//! A synthetic full starts with an empty index and an empty list, and applies a full export of the base, which is the snapshot
//! that the previous backup contains. For each range of data, it looks up where that backup has it:
//!
//! - In an intact pack of which at least half is in use: the reference is copied, and nothing is read.
//! - In any other pack, or nowhere: the data is read from the snapshot and uploaded. Its old pack goes with the last backup that
//!   lists it.
//! - If the snapshot's data then proves unreadable, a reference to an intact pack is copied however empty that is.
//!
//! Both indexes must then describe the same files. If they do not, an earlier backup has missed a change, and its references
//! cannot be trusted either. The changes since the base follow as in any backup.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use backup_format::{Content, Entry, Index, Key, Keys, PackId, PackInfo, PackList, Reader, Scan, Slice};
use namespace::replication::{Page, Record};
use types::{Ino, Nanos};

use super::draft::Previous;
use super::pages;
use super::stock::Intact;
use super::write::unless_damaged;
use crate::Error;

/// Decides which references of the previous backup are copied.
pub(super) struct Reuse<'a> {
    packs: Option<&'a PackList>,
    intact: &'a Intact,
    /// The packs of which at least half is in use.
    well_used: BTreeSet<PackId>,
}

impl<'a> Reuse<'a> {
    /// Adds up what the previous backup uses of each pack. Logged writes do not count, because every backup replaces them.
    pub(super) async fn survey(
        reader: &Reader,
        previous: &'a Previous,
        intact: &'a Intact,
    ) -> Result<Reuse<'a>, Error> {
        let mut used = BTreeMap::<PackId, u64>::new();
        for volume in &previous.manifest.volumes {
            let mut scan = reader.index(volume.root).scan(vec![Keys::all_inodes(), Keys::all_ranges()]);
            loop {
                let Some(next) = unless_damaged(scan.next().await)? else { continue };
                let Some(entry) = next else { break };
                if let Some(slice) = entry.slice() {
                    *used.entry(slice.chunk.pack).or_default() += slice.stored_len();
                }
            }
        }
        let packs = previous.packs.as_ref();
        used.retain(|pack, used| {
            packs.and_then(|packs| packs.get(*pack)).is_some_and(|info| 2 * *used >= info.size)
        });
        Ok(Reuse { packs, intact, well_used: used.into_keys().collect() })
    }

    /// An entry with its pack, if it has data in an intact one.
    fn with_pack(&self, entry: Entry) -> Option<(Entry, PackInfo)> {
        let pack = entry.slice()?.chunk.pack;
        let info = self.packs?.get(pack).filter(|info| self.intact.has(pack, info.size))?;
        Some((entry, info))
    }

    fn if_worth_keeping(&self, entry: Entry) -> Option<(Entry, PackInfo)> {
        entry.slice().filter(|slice| self.well_used.contains(&slice.chunk.pack))?;
        self.with_pack(entry)
    }

    /// Removes the data that need not be uploaded from a page, and returns the entries for it.
    pub(super) async fn take_from(
        &self,
        page: &mut Page,
        old: &Index,
    ) -> Result<Vec<(Entry, PackInfo)>, Error> {
        let data = |record: &Record| match *record {
            Record::Data { ino, offset, len, .. } => Some((ino, offset..offset + u64::from(len))),
            _ => None,
        };
        let mut found = look_up(old, page.records.iter().filter_map(data).collect()).await?.into_iter();
        let inline = |record: &Record| match *record {
            Record::Inline { ino, .. } => Some(Key::inline(ino)),
            _ => None,
        };
        let keys: Vec<Key> = page.records.iter().filter_map(inline).collect();
        let mut found_inline = unless_damaged(old.get_all(&keys).await)?.unwrap_or_default().into_iter();
        let mut reused = Vec::new();
        for record in std::mem::take(&mut page.records) {
            match record {
                Record::Data { .. } => {
                    let (entries, mut covered) = (found.next().unwrap_or_default(), Vec::new());
                    for (entry, info) in entries.into_iter().filter_map(|entry| self.if_worth_keeping(entry))
                    {
                        if let Entry::Range { offset, len, .. } = entry {
                            covered.push(offset..offset + len);
                        }
                        push_joined(&mut reused, entry, info);
                    }
                    pages::push_without(&mut page.records, record, &covered);
                }
                Record::Inline { .. } => {
                    match found_inline.next().flatten().and_then(|entry| self.if_worth_keeping(entry)) {
                        Some(entry) => reused.push(entry),
                        None => page.records.push(record),
                    }
                }
                record => page.records.push(record),
            }
        }
        pages::shrink_payload(page);
        Ok(reused)
    }

    /// The entries for the `Unreadable` records whose data the previous backup still has.
    pub(super) async fn rescue(
        &self,
        records: &[Record],
        old: &Index,
    ) -> Result<Vec<(Entry, PackInfo)>, Error> {
        let gap = |record: &Record| match *record {
            Record::Unreadable(gap) => Some((gap.ino, gap.offset..gap.offset + u64::from(gap.len))),
            _ => None,
        };
        let found = look_up(old, records.iter().filter_map(gap).collect()).await?;
        Ok(found.into_iter().flatten().filter_map(|entry| self.with_pack(entry)).collect())
    }
}

/// The entries of each range; nothing at all if a node of the index is lost.
async fn look_up(index: &Index, ranges: Vec<(Ino, Range<u64>)>) -> Result<Vec<Vec<Entry>>, Error> {
    if ranges.is_empty() {
        return Ok(Vec::new());
    }
    Ok(unless_damaged(index.ranges(&ranges).await)?.unwrap_or_default())
}

/// Appends an entry, or extends the last one if it continues in the file and in the chunk. The export has one record for each
/// extent of a file, and would otherwise split the entries that an earlier backup has joined.
fn push_joined(entries: &mut Vec<(Entry, PackInfo)>, entry: Entry, info: PackInfo) {
    if let Some((Entry::Range { ino, offset, len, content: Content::Data(slice) }, _)) = entries.last_mut()
        && let Entry::Range { ino: next_ino, offset: next_offset, content: Content::Data(next), .. } = entry
        && (*ino, *offset + *len) == (next_ino, next_offset)
        && (slice.chunk, slice.start + slice.len) == (next.chunk, next.start)
    {
        *slice = Slice { len: slice.len + next.len, ..*slice };
        *len = slice.len.into();
    } else {
        entries.push((entry, info));
    }
}

/// Whether two indexes describe different files. The comparison ends at the first lost node.
pub(super) async fn differ(old: &Index, new: &Index) -> Result<bool, Error> {
    let [mut old, mut new] =
        [old, new].map(|index| Facts { scan: index.scan(vec![Keys::all()]), ahead: None });
    loop {
        match (unless_damaged(old.next().await)?, new.next().await?) {
            (None, _) | (Some(None), None) => return Ok(false),
            (Some(old), new) if old != new => return Ok(true),
            _ => {}
        }
    }
}

/// What an index says about files, regardless of where their data is stored and how it is split.
#[derive(PartialEq)]
enum Fact {
    Inline {
        ino: Ino,
        len: u32,
    },
    /// A longest range that is all data, readable or not, or all preallocated.
    Range {
        ino: Ino,
        start: u64,
        end: u64,
        is_data: bool,
    },
    Logged {
        ino: Ino,
        offset: u64,
        len: u32,
        time: Nanos,
        kill_priv: bool,
    },
    Other(Entry),
}

impl From<Entry> for Fact {
    fn from(entry: Entry) -> Fact {
        match entry {
            Entry::Inline { ino, data } => Fact::Inline { ino, len: data.len },
            Entry::Range { ino, offset, len, content } => Fact::Range {
                ino,
                start: offset,
                end: offset + len,
                is_data: !matches!(content, Content::Allocated),
            },
            Entry::Logged { ino, offset, time, kill_priv, data, .. } => {
                Fact::Logged { ino, offset, len: data.len, time, kill_priv }
            }
            entry => Fact::Other(entry),
        }
    }
}

struct Facts {
    scan: Scan,
    /// The fact that has ended the last range.
    ahead: Option<Fact>,
}

impl Facts {
    async fn next(&mut self) -> Result<Option<Fact>, backup_format::Error> {
        let mut fact = match self.ahead.take() {
            Some(fact) => Some(fact),
            None => self.scan.next().await?.map(Fact::from),
        };
        while let Some(Fact::Range { ino, end, is_data, .. }) = &mut fact {
            self.ahead = self.scan.next().await?.map(Fact::from);
            match self.ahead {
                Some(Fact::Range { ino: next_ino, start, end: next_end, is_data: is_next_data })
                    if (next_ino, start, is_next_data) == (*ino, *end, *is_data) =>
                {
                    *end = next_end;
                }
                _ => break,
            }
        }
        Ok(fact)
    }
}
