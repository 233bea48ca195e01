//! A journal of the keys that recent log entries have changed, with which a new leader continues the recovery points in the
//! bucket. Each replica writes its own, from the first cut on, so a cluster without a bucket has none.
//!
//! The journal is only a hint: it records the index of every entry, so a reader notices whatever is missing, and the leader then
//! uploads all metadata. docs/FORMATS/bucket.md has the format.

mod read;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use namespace::{Answer, Batch, Rows};
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::read::ChangedRows;

/// The journal's directory in `meta/`.
const FOLDER: &str = "changed-keys";

/// The bytes of a record before its keys: checksum, length of the keys, index of the entry.
const HEAD: usize = 16;

const BUFFER: usize = 64 << 10;

/// A replica does not know which cuts have got a root. It keeps `FILES_MIN` files, and older ones while the journal is small.
const FILES_MIN: usize = 6;
const FILES_MAX: usize = 64;
const SMALL: u64 = 16 << 20;
const BYTES_MAX: u64 = 512 << 20;

/// A file of the journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    number: u64,
    /// The cut with whose entry it begins; 0 if it continues the previous file after a restart.
    cut: u64,
    bytes: u64,
}

pub(crate) struct ChangedKeys(Mutex<Journal>);

struct Journal {
    path: PathBuf,
    segments: VecDeque<Segment>,
    /// The bytes of all segments.
    bytes: u64,
    /// The last segment, once this process has written to it.
    file: Option<BufWriter<File>>,
    is_synced: bool,
    /// The index of the next entry.
    next: u64,
    /// The latest cut in the rows, if it is known.
    cut: Option<u64>,
}

impl ChangedKeys {
    /// Opens the journal in a metadata folder. `rows` have all entries before the index `next`.
    pub(crate) fn open(folder: &Path, rows: &dyn Rows, next: u64) -> ChangedKeys {
        let path = folder.join(FOLDER);
        let segment = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let (number, cut) = name.split_once('-')?;
            Some(Segment {
                number: number.parse().ok()?,
                cut: cut.parse().ok()?,
                bytes: entry.metadata().ok()?.len(),
            })
        };
        let mut segments: Vec<_> =
            fs::read_dir(&path).into_iter().flatten().flatten().filter_map(segment).collect();
        segments.sort();
        let (query, parse) = namespace::bucket_counters();
        let cut = match namespace::query(rows, &query) {
            Ok(Answer::Rows(found)) => parse(&found).ok().map(|counters| counters.cut()),
            _ => None,
        };
        let bytes = segments.iter().map(|segment| segment.bytes).sum();
        ChangedKeys(Mutex::new(Journal {
            path,
            segments: segments.into(),
            bytes,
            file: None,
            is_synced: true,
            next,
            cut,
        }))
    }

    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.0.lock()
    }

    /// Records the batch of a log entry.
    pub(crate) fn record(&self, index: u64, batch: &Batch) {
        let mut journal = self.journal();
        if let Err(error) = journal.append(index, batch) {
            journal.fail(&error);
        }
    }

    /// Makes the journal durable. Called before the rows are, because the log replays only the entries after those.
    pub(crate) fn sync(&self) {
        let file = {
            let mut journal = self.journal();
            if std::mem::replace(&mut journal.is_synced, true) {
                return;
            }
            journal.flush();
            journal.file.as_ref().and_then(|file| file.get_ref().try_clone().ok())
        };
        // A reader notices what a failure has lost.
        let _ = file.map(|file| file.sync_data());
    }

    /// The keys that were changed from the entry of `cut` on; `None` if the journal does not reach back to it.
    fn since(&self, cut: u64) -> Option<read::Keys> {
        let mut journal = self.journal();
        journal.flush();
        let first = journal.segments.iter().rposition(|segment| segment.cut == cut && cut != 0)?;
        let files = journal.segments.range(first..).map(|segment| File::open(journal.path_of(segment)).ok());
        Some(read::Keys { files: files.collect::<Option<_>>()?, end: journal.next })
    }
}

impl Journal {
    fn path_of(&self, segment: &Segment) -> PathBuf {
        self.path.join(format!("{}-{}", segment.number, segment.cut))
    }

    fn append(&mut self, index: u64, batch: &Batch) -> io::Result<()> {
        if std::mem::replace(&mut self.next, index + 1) != index {
            // A snapshot has replaced the rows.
            self.clear();
            self.cut = None;
        }
        let (before, written) = (self.cut, namespace::cut_of(batch));
        self.cut = written.or(before);
        match written.filter(|cut| before.is_some_and(|before| before + 1 == *cut)) {
            Some(cut) => self.begin(cut)?,
            None if self.segments.is_empty() => return Ok(()),
            None if self.file.is_none() => self.begin(0)?,
            None => {}
        }
        let record = encode(index, batch)?;
        if let Some((file, segment)) = self.file.as_mut().zip(self.segments.back_mut()) {
            file.write_all(&record)?;
            segment.bytes += record.len() as u64;
            (self.bytes, self.is_synced) = (self.bytes + record.len() as u64, false);
        }
        while self.bytes > BYTES_MAX
            || self.segments.len() > if self.bytes > SMALL { FILES_MIN } else { FILES_MAX }
        {
            self.drop_oldest();
        }
        Ok(())
    }

    fn begin(&mut self, cut: u64) -> io::Result<()> {
        self.file.take().map(|mut file| file.flush()).transpose()?;
        let segment =
            Segment { number: self.segments.back().map_or(0, |last| last.number + 1), cut, bytes: 0 };
        fs::create_dir_all(&self.path)?;
        self.file = Some(BufWriter::with_capacity(BUFFER, File::create(self.path_of(&segment))?));
        self.segments.push_back(segment);
        Ok(())
    }

    fn flush(&mut self) {
        if let Some(Err(error)) = self.file.as_mut().map(Write::flush) {
            self.fail(&error);
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(oldest) = self.segments.pop_front() {
            self.bytes -= oldest.bytes;
            // The next start finds a file that stays.
            let _ = fs::remove_file(self.path_of(&oldest));
        }
        self.file.take_if(|_| self.segments.is_empty());
    }

    /// Deletes all files. The journal begins again with the next cut.
    fn clear(&mut self) {
        while !self.segments.is_empty() {
            self.drop_oldest();
        }
    }

    fn fail(&mut self, error: &io::Error) {
        let path = self.path.display();
        tracing::warn!(%path, %error, "cannot record changed keys; a new leader may have to upload all metadata");
        self.clear();
    }
}

fn encode(index: u64, batch: &Batch) -> io::Result<Vec<u8>> {
    let mut record = Vec::with_capacity(HEAD + batch.iter().map(|(key, _)| 2 + key.len()).sum::<usize>());
    record.resize(HEAD, 0);
    for (key, _) in batch {
        record.extend(u16::try_from(key.len()).map_err(io::Error::other)?.to_le_bytes());
        record.extend_from_slice(key);
    }
    let length = u32::try_from(record.len() - HEAD).map_err(io::Error::other)?;
    record[4..8].copy_from_slice(&length.to_le_bytes());
    record[8..HEAD].copy_from_slice(&index.to_le_bytes());
    let checksum = checksum::crc32c(&record[4..]);
    record[..4].copy_from_slice(&checksum.to_le_bytes());
    Ok(record)
}
