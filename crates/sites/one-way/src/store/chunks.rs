//! Divides a page's payload into chunks, and finds or writes the extents of each.
//!
//! A chunk is what one file has of one of the sender's extents. It thus has one policy, and a copy of the file has an equal chunk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::{StreamExt, stream};
use namespace::replication::{Gap, PAYLOAD_MAX, Record};
use namespace::{ExtentRow, Fingerprint};
use types::{ExtentId, Feature, Ino, PathPolicy};

use crate::protocol::WINDOW;
use crate::site::EXTENTS_AT_ONCE;
use crate::{Error, ErrorKind, Intake, Paths};

/// New extents enter the index in batches of at least this many, so that few pages wait for a second command.
const INDEX_BATCH: usize = 64;

const FULL: &str = "the secondary's disks are full; add disks or free space there";

#[derive(Default)]
struct Chunk {
    bytes: Vec<u8>,
    /// The indexes of its records, each with its offset in `bytes`.
    records: Vec<(usize, u32)>,
    policy: PathPolicy,
    fingerprint: Option<Fingerprint>,
    /// The extents that this page has written for it.
    sealed: Vec<ExtentRow>,
    /// An older extent with the same bytes, which takes their place.
    older: Option<ExtentRow>,
}

/// The chunks of one page.
#[derive(Default)]
pub(super) struct Chunks(Vec<Chunk>);

impl Chunks {
    /// Equal chunks become one.
    pub(super) async fn of(
        records: &[Record],
        parts: &[Vec<u8>],
        paths: &Paths,
        intake: &Intake,
    ) -> Result<Chunks, Error> {
        let (mut chunks, mut positions) = (Vec::<Chunk>::new(), BTreeMap::new());
        for ((_, ino), mut chunk) in divide(records, parts)? {
            chunk.policy = paths.policy(ino).await?;
            chunk.fingerprint = intake.fingerprint(chunk.policy, &chunk.bytes);
            let first = chunk.fingerprint.map(|key| *positions.entry(key).or_insert(chunks.len()));
            match first.and_then(|first| chunks.get_mut(first)) {
                Some(equal) => equal.records.append(&mut chunk.records),
                None => chunks.push(chunk),
            }
        }
        Ok(Chunks(chunks))
    }

    /// Uses the extents that earlier pages have written.
    pub(super) fn share_recent(&mut self, recent: &Recent) {
        self.share(|fingerprint| recent.0.iter().find_map(|batch| batch.get(fingerprint)).copied());
    }

    /// Uses the extents of the index.
    pub(super) async fn share_indexed(&mut self, intake: &Intake) -> Result<(), Error> {
        let open = self.0.iter().filter(|chunk| chunk.older.is_none());
        let wanted: Vec<_> = open.filter_map(|chunk| chunk.fingerprint).collect();
        let found = intake.find(&wanted).await?;
        self.share(|fingerprint| found.get(fingerprint).copied());
        Ok(())
    }

    fn share(&mut self, find: impl Fn(&Fingerprint) -> Option<ExtentRow>) {
        for chunk in self.0.iter_mut().filter(|chunk| chunk.older.is_none()) {
            chunk.older = chunk.fingerprint.as_ref().and_then(&find);
        }
    }

    pub(super) fn is_sharing(&self) -> bool {
        self.0.iter().any(|chunk| chunk.older.is_some())
    }

    /// Writes the chunks that have no older extent. Some may be written even if it fails.
    pub(super) async fn seal(&mut self, intake: &Intake) -> Result<(), Error> {
        let mut seals = Vec::new();
        for chunk in self.0.iter_mut().filter(|chunk| chunk.older.is_none()) {
            seals.push(async move {
                chunk.sealed = intake.seal(chunk.policy, &chunk.bytes, FULL).await?;
                Ok(())
            });
        }
        let outcomes: Vec<Result<(), Error>> = stream::iter(seals).buffered(EXTENTS_AT_ONCE).collect().await;
        outcomes.into_iter().collect()
    }

    /// Adds a last chunk for the `Unreadable` records.
    pub(super) async fn seal_placeholder(
        &mut self,
        records: &[Record],
        intake: &Intake,
    ) -> Result<(), Error> {
        if !intake.has(Feature::ReplicationGaps) {
            let why = "the primary has a damaged file; finish the secondary's upgrade to continue without it";
            return Err(Error::new(ErrorKind::Mismatch, why));
        }
        let (mut chunk, mut plain_len) = (Chunk::default(), 0u32);
        for (index, record) in records.iter().enumerate() {
            if let Record::Unreadable(gap) = record {
                chunk.records.push((index, plain_len));
                plain_len = plain_len.saturating_add(gap.len);
            }
        }
        if !(1..=PAYLOAD_MAX).contains(&(plain_len as usize)) {
            return Err(Error::malformed("a page exceeds the limits of the stream"));
        }
        chunk.sealed = intake.seal_placeholder(plain_len, FULL).await?;
        self.0.push(chunk);
        Ok(())
    }

    /// Returns the extents that contain the payload, and sets the records' positions in it.
    pub(super) fn lay_out(&self, records: &mut [Record]) -> Vec<ExtentRow> {
        let (mut extents, mut start) = (Vec::new(), 0);
        for chunk in &self.0 {
            for (index, offset) in &chunk.records {
                let at = start + offset;
                if let Record::Data { ino, offset, len, .. } | Record::Unreadable(Gap { ino, offset, len }) =
                    records[*index]
                {
                    records[*index] = Record::Data { ino, offset, len, at };
                }
            }
            extents.extend(if chunk.older.is_some() { chunk.older.as_slice() } else { &chunk.sealed });
            start += chunk.bytes.len() as u32;
        }
        extents
    }

    /// Notes the extents that the import has used, if it was applied. Returns the new extents that no row refers to.
    pub(super) fn finish(self, is_applied: bool, intake: &Intake, recent: &mut Recent) -> Vec<ExtentRow> {
        let mut unused = Vec::new();
        for Chunk { fingerprint, sealed, older, .. } in self.0 {
            if !is_applied || older.is_some() {
                unused.extend(sealed);
                continue;
            }
            sealed.iter().for_each(|row| intake.extents.committed(row.id));
            if let (Some(fingerprint), [row]) = (fingerprint, sealed.as_slice()) {
                recent.add(fingerprint, *row);
            }
        }
        unused
    }
}

/// The chunks by part and file.
fn divide(records: &[Record], parts: &[Vec<u8>]) -> Result<BTreeMap<(usize, Ino), Chunk>, Error> {
    let invalid = || Error::malformed("the records of a page do not match its data");
    let (mut starts, mut end) = (Vec::new(), 0);
    for part in parts {
        starts.push(end);
        end += part.len();
    }
    let (mut chunks, mut total) = (BTreeMap::<_, Chunk>::new(), 0);
    for (index, record) in records.iter().enumerate() {
        let &Record::Data { ino, len, at, .. } = record else { continue };
        let part =
            starts.partition_point(|start| *start <= at as usize).checked_sub(1).ok_or_else(invalid)?;
        let bytes = parts[part].get(at as usize - starts[part]..).and_then(|rest| rest.get(..len as usize));
        total += len as usize;
        let bytes = bytes.filter(|_| len > 0 && total <= PAYLOAD_MAX).ok_or_else(invalid)?;
        let chunk = chunks.entry((part, ino)).or_default();
        chunk.records.push((index, chunk.bytes.len() as u32));
        chunk.bytes.extend_from_slice(bytes);
    }
    let used: BTreeSet<usize> = chunks.keys().map(|(part, _)| *part).collect();
    if used.len() == parts.len() { Ok(chunks) } else { Err(invalid()) }
}

/// The extents of the last pages, which the pages in flight have not found in the index. The first batch is not entered yet.
#[derive(Default)]
pub(super) struct Recent(VecDeque<BTreeMap<Fingerprint, ExtentRow>>);

impl Recent {
    fn add(&mut self, fingerprint: Fingerprint, row: ExtentRow) {
        match self.0.front_mut() {
            Some(batch) => _ = batch.insert(fingerprint, row),
            None => self.0.push_front(BTreeMap::from([(fingerprint, row)])),
        }
    }

    /// The entries that are due for the index.
    pub(super) fn take_due(&mut self, is_last_page: bool) -> Vec<(Fingerprint, ExtentId)> {
        let Some(batch) = self.0.front().filter(|batch| is_last_page || batch.len() >= INDEX_BATCH) else {
            return Vec::new();
        };
        let due = batch.iter().map(|(fingerprint, row)| (*fingerprint, row.id)).collect();
        self.0.truncate(WINDOW);
        self.0.push_front(BTreeMap::new());
        due
    }
}
