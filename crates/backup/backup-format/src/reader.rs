//! Fetches and verifies chunks.
//!
//! The caller asks for many slices at once. Their chunks are sorted by place and grouped into *runs* of neighbors, each of which is
//! one GET, and the runs are fetched in parallel. A backup writes its data in the order of the index. So even if a file's blocks
//! come from forty backups, a window of that file is one run in each of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::cache::Cache;
use crate::error::joined;
use crate::repository::{Fetched, Source, WRONG_HASH, lost};
use crate::{ChunkRef, Error, Index, PackId, PackInfo, PackKind, Repository, SeriesId, Slice};

/// The most unwanted bytes between two chunks of a run. Reading them is cheaper than another request.
const GAP_MAX: u64 = 256 << 10;

/// A run ends once it has this many bytes, stored or as plaintext.
const RUN_BYTES: u64 = 4 << 20;

/// The limits on the runs in flight.
const PARALLEL_MAX: usize = 48;
const IN_FLIGHT_BYTES: u64 = 64 << 20;

/// The size of each of the two caches.
const CACHE_BYTES: usize = 32 << 20;

/// The most packs whose versions are remembered.
const REMEMBERED_MAX: usize = 4096;

/// The plaintext of a chunk, or the damage that prevents reading it.
pub(crate) type Plain = Result<Arc<Vec<u8>>, Error>;

/// Reads the chunks of one series. Clones share their caches.
#[derive(Clone)]
pub struct Reader(Arc<Shared>);

struct Shared {
    repository: Repository,
    series: SeriesId,
    nodes: Arc<Mutex<Cache>>,
    data: Arc<Mutex<Cache>>,
    /// The listed versions of the packs whose current version has failed.
    versions: Mutex<BTreeMap<PackId, Vec<Source>>>,
}

/// Neighboring chunks of one pack, in order.
struct Run {
    chunks: Vec<ChunkRef>,
    range: Range<u64>,
    plain_bytes: u64,
}

impl Run {
    fn of(chunk: ChunkRef) -> Run {
        Run { chunks: vec![chunk], range: chunk.range(), plain_bytes: chunk.plain_len.into() }
    }

    fn bytes(&self) -> u64 {
        self.plain_bytes.max(self.range.end - self.range.start)
    }
}

/// Groups sorted chunks into runs.
fn runs(chunks: &[ChunkRef]) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for &chunk in chunks {
        match runs.last_mut() {
            Some(run)
                if run.chunks[0].pack == chunk.pack
                    && chunk.range().start <= run.range.end + GAP_MAX
                    && run.bytes() < RUN_BYTES =>
            {
                run.chunks.push(chunk);
                run.range.end = run.range.end.max(chunk.range().end);
                run.plain_bytes += u64::from(chunk.plain_len);
            }
            _ => runs.push(Run::of(chunk)),
        }
    }
    runs
}

impl Reader {
    pub(crate) fn new(repository: Repository, series: SeriesId) -> Reader {
        let cache = || Arc::new(Mutex::new(Cache::new(CACHE_BYTES)));
        Reader(Arc::new(Shared {
            repository,
            series,
            nodes: cache(),
            data: cache(),
            versions: Mutex::default(),
        }))
    }

    /// A reader of another series that shares the caches of this one, so that any number of them takes the same memory.
    #[must_use]
    pub fn for_series(&self, series: SeriesId) -> Reader {
        let (repository, nodes, data) =
            (self.0.repository.clone(), self.0.nodes.clone(), self.0.data.clone());
        Reader(Arc::new(Shared { repository, series, nodes, data, versions: Mutex::default() }))
    }

    /// Its series.
    pub fn series(&self) -> SeriesId {
        self.0.series
    }

    /// The index with this root, or an empty one.
    pub fn index(&self, root: Option<ChunkRef>) -> Index {
        Index { reader: self.clone(), root }
    }

    /// The bytes of each slice. The outer error means that the store is unavailable, and an inner one that the slice is damaged.
    #[border::boxed]
    pub async fn read(&self, slices: &[Slice]) -> Result<Vec<Result<Vec<u8>, Error>>, Error> {
        let chunks: Vec<ChunkRef> = slices.iter().map(|slice| slice.chunk).collect();
        let mut read = vec![Ok(Vec::new()); slices.len()];
        let mut cut = |at: usize, plain: Plain| {
            let Slice { start, len, .. } = slices[at];
            read[at] = plain.and_then(|plain| {
                let bytes = plain.get(start as usize..start as usize + len as usize).map(<[u8]>::to_vec);
                bytes.ok_or_else(|| Error::Invalid("a slice reaches beyond its chunk".to_owned()))
            });
        };
        self.fetch(&chunks, &mut cut).await?;
        Ok(read)
    }

    /// Reads a whole pack from any version whose hash fits. The copy of an index pack is a pack of its own here.
    #[border::boxed]
    pub async fn check_pack(&self, pack: PackId, info: PackInfo) -> Result<Vec<u8>, Error> {
        let (mut found, mut why) = (None, None);
        let mut accept = |bytes: Vec<u8>| {
            found = info.matches(&bytes).then_some(bytes);
            found.is_some()
        };
        self.try_versions(pack, 0..info.size, &mut why, &mut accept).await?;
        found.ok_or_else(|| lost(&pack.object(self.series()), why))
    }

    /// The plaintext of each chunk.
    pub(crate) async fn read_chunks(&self, chunks: &[ChunkRef]) -> Result<Vec<Plain>, Error> {
        let mut read = vec![Ok(Arc::default()); chunks.len()];
        self.fetch(chunks, &mut |at: usize, plain: Plain| read[at] = plain).await?;
        Ok(read)
    }

    /// Keeps a chunk for later reads.
    pub(crate) fn remember(&self, chunk: ChunkRef, plain: Arc<Vec<u8>>) {
        self.cache(chunk.pack).lock().insert(chunk, plain);
    }

    fn cache(&self, pack: PackId) -> &Mutex<Cache> {
        if pack.kind == PackKind::Data { &self.0.data } else { &self.0.nodes }
    }

    /// Passes each chunk to `receive` with its position in `chunks`, as it arrives.
    async fn fetch(
        &self,
        chunks: &[ChunkRef],
        receive: &mut (dyn FnMut(usize, Plain) + Send),
    ) -> Result<(), Error> {
        let mut wanted: BTreeMap<ChunkRef, Vec<usize>> = BTreeMap::new();
        for (at, chunk) in chunks.iter().enumerate() {
            let cached = self.cache(chunk.pack).lock().get(chunk);
            match cached {
                Some(plain) => receive(at, Ok(plain)),
                None => wanted.entry(*chunk).or_default().push(at),
            }
        }
        let sorted: Vec<ChunkRef> = wanted.keys().copied().collect();
        let (mut waiting, mut tasks, mut in_flight) = (runs(&sorted).into_iter(), JoinSet::new(), 0);
        loop {
            while tasks.len() < PARALLEL_MAX
                && in_flight < IN_FLIGHT_BYTES
                && let Some(run) = waiting.next()
            {
                let (reader, bytes) = (self.clone(), run.bytes());
                in_flight += bytes;
                tasks.spawn(async move { (bytes, reader.fetch_run(run).await) });
            }
            let Some(done) = tasks.join_next().await else { return Ok(()) };
            let (bytes, fetched) = joined(done)?;
            in_flight -= bytes;
            let fetched = fetched?;
            // The next window of a scan continues where this run ends, so of file data it can need only the last chunk.
            let last = fetched.last().map(|(chunk, _)| *chunk);
            for (chunk, plain) in fetched {
                if let Ok(plain) = &plain
                    && (chunk.pack.kind != PackKind::Data || Some(chunk) == last)
                {
                    self.remember(chunk, plain.clone());
                }
                for at in wanted.remove(&chunk).unwrap_or_default() {
                    receive(at, plain.clone());
                }
            }
        }
    }

    async fn fetch_run(&self, run: Run) -> Result<Vec<(ChunkRef, Plain)>, Error> {
        let mut fetched = self.fetch_at_once(&run).await?;
        // One GET fails as a whole if the pack is truncated, although its first chunks may be intact.
        let is_unreadable = fetched.iter().all(|(_, plain)| matches!(plain, Err(Error::Damaged { .. })));
        if is_unreadable && run.chunks.len() > 1 {
            for slot in &mut fetched {
                match self.fetch_at_once(&Run::of(slot.0)).await?.pop() {
                    Some((_, Ok(plain))) => slot.1 = Ok(plain),
                    _ => break,
                }
            }
        }
        Ok(fetched)
    }

    /// Takes each chunk of a run from the first copy and version in which it is intact.
    async fn fetch_at_once(&self, run: &Run) -> Result<Vec<(ChunkRef, Plain)>, Error> {
        let (pack, key) = (run.chunks[0].pack, self.0.repository.key());
        let (mut opened, mut why) = (vec![None; run.chunks.len()], None);
        let mut accept = |bytes: Vec<u8>| {
            for (chunk, plain) in run.chunks.iter().zip(&mut opened).filter(|(_, plain)| plain.is_none()) {
                *plain = chunk.open(key, run.range.start, &bytes).map(Arc::new);
            }
            opened.iter().all(Option::is_some)
        };
        for copy in pack.copies() {
            let mut has_bytes = false;
            let mut offer = |bytes| {
                has_bytes = true;
                accept(bytes)
            };
            if self.try_versions(copy, run.range.clone(), &mut why, &mut offer).await? {
                break;
            }
            if has_bytes {
                self.0.repository.corrupt.lock().entry(self.series()).or_default().insert(copy);
            }
        }
        if opened.iter().any(Option::is_none) {
            self.0.repository.corrupt.lock().entry(self.series()).or_default();
        }
        let error = || lost(&pack.object(self.series()), why.clone());
        Ok(run.chunks.iter().zip(opened).map(|(chunk, plain)| (*chunk, plain.ok_or_else(error))).collect())
    }

    /// Offers a range of each version of a pack to `accept`, until that returns true. The versions are listed only after the current
    /// one has failed. `why` receives the fault of the last version that exists.
    async fn try_versions(
        &self,
        pack: PackId,
        range: Range<u64>,
        why: &mut Option<String>,
        accept: &mut (dyn FnMut(Vec<u8>) -> bool + Send),
    ) -> Result<bool, Error> {
        let (repository, object) = (&self.0.repository, pack.object(self.series()));
        let remembered = self.0.versions.lock().get(&pack).cloned();
        let mut is_listed = remembered.is_some();
        let mut sources = remembered.unwrap_or_default();
        sources.push(Source::current(&object));
        loop {
            for source in &sources {
                match repository.get(source, Some(range.clone())).await? {
                    Fetched::Bytes(bytes) => {
                        if accept(bytes) {
                            return Ok(true);
                        }
                        *why = Some(WRONG_HASH.to_owned());
                    }
                    Fetched::Unreadable(text) => *why = Some(text),
                    Fetched::Absent => {}
                }
            }
            if std::mem::replace(&mut is_listed, true) {
                return Ok(false);
            }
            let versions = repository.versions(&object).await?;
            sources =
                versions.iter().filter(|v| v.name == object && v.id.is_some()).map(Source::of).collect();
            let mut all = self.0.versions.lock();
            if all.len() >= REMEMBERED_MAX {
                all.pop_first();
            }
            all.insert(pack, sources.clone());
        }
    }
}
