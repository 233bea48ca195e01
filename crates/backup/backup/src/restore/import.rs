//! Stores the data of several pages at once, and applies their records in order.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use namespace::replication::{Action, Gap, Import, Record};
use namespace::{ExtentRow, Fingerprint, Reply};
use one_way::{Error, ErrorKind, Group, Intake, Paths, Site};
use parking_lot::Mutex;
use tokio::sync::watch;
use types::{Errno, ExtentId, PathPolicy, VolumeId};

use super::pages::{Batch, Page, Pages};
use super::room::RESERVE_REACHED;
use super::{Job, Progress, RestoreError, command};

/// The most pages in flight.
const PAGES_AT_ONCE: usize = 8;

/// The pause between two looks for free space.
const PAUSE: Duration = Duration::from_secs(1);

/// New extents enter the index for deduplication in batches of this many.
const INDEX_BATCH: usize = 64;

const DISKS_FULL: &str = "the disks are full; add disks or free space";
const VOLUME_FULL: &str = "the new volume is full; enlarge it with `holdfast volume resize`";

/// Reports the progress of a restore.
pub(super) struct Reporter<'a> {
    site: &'a Site,
    bytes: AtomicU64,
    total_bytes: u64,
    report: &'a (dyn Fn(Progress) + Sync),
}

impl<'a> Reporter<'a> {
    pub(super) fn new(
        site: &'a Site,
        total_bytes: u64,
        report: &'a (dyn Fn(Progress) + Sync),
    ) -> Reporter<'a> {
        Reporter { site, bytes: AtomicU64::new(0), total_bytes, report }
    }

    pub(super) fn advance(&self, bytes: u64) {
        self.bytes.store(bytes.min(self.total_bytes), Relaxed);
        self.send(None);
    }

    fn send(&self, waiting: Option<String>) {
        (self.report)(Progress { bytes: self.bytes.load(Relaxed), total_bytes: self.total_bytes, waiting });
    }

    /// Repeats an operation for as long as it lacks space. Failing instead would download the pages in flight again.
    pub(super) async fn wait_for_space<T, F>(&self, operation: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match operation().await {
                Err(Error { kind: ErrorKind::NoSpace, message }) => self.send(Some(message)),
                result => return result,
            }
            self.site.clock.sleep(PAUSE).await;
        }
    }
}

/// The extents that contain a page's payload.
#[derive(Default)]
struct Stored {
    extents: Vec<ExtentRow>,
    /// Those that this page has written.
    written: Vec<ExtentId>,
    /// The entry for the index, if later pages may share the data.
    indexed: Option<(Fingerprint, ExtentRow)>,
}

/// One attempt to import a volume. If it ends early, the sweep frees the extents that it has not committed, once the next attempt
/// or the volume's deletion has closed its session.
pub(super) struct Importer<'a> {
    site: &'a Site,
    group: &'a Group,
    job: &'a Job,
    reporter: &'a Reporter<'a>,
    intake: Intake,
    /// The number of the page that is applied next.
    turn: watch::Sender<u64>,
    /// The bytes of the pages that are being written.
    sealing: AtomicU64,
    /// The committed extents that are not in the index yet.
    unindexed: Mutex<BTreeMap<Fingerprint, ExtentRow>>,
}

impl<'a> Importer<'a> {
    /// Opens a session, which fences all earlier attempts.
    pub(super) async fn attach(
        site: &'a Site,
        group: &'a Group,
        job: &'a Job,
        reporter: &'a Reporter<'a>,
    ) -> Result<Importer<'a>, RestoreError> {
        let volume = &group.members[0].volume;
        let attach = Action::Attach { volume: volume.id, node: site.node, incarnation: site.incarnation };
        let session = match command(site, group, attach).await? {
            Reply::Session(session) => session,
            other => return Err(other.unexpected("a request to open a session").into()),
        };
        let intake = Intake::new(site, session, site.extents(volume, Some(session)).await?);
        Ok(Importer {
            site,
            group,
            job,
            reporter,
            intake,
            turn: watch::Sender::new(0),
            sealing: AtomicU64::new(0),
            unindexed: Mutex::default(),
        })
    }

    fn volume(&self) -> VolumeId {
        self.group.state.volumes[0]
    }

    pub(super) async fn import(&self, pages: Pages) -> Result<(), RestoreError> {
        stream::try_unfold((pages, 0), next_page)
            .map_ok(|(number, page)| self.import_page(number, page))
            .try_buffered(PAGES_AT_ONCE)
            .boxed()
            .try_for_each(|()| ready(Ok(())))
            .await?;
        // A new volume has no path policies, but an administrator may have set some in the meantime.
        if Paths::read(self.site, self.volume()).await?.has_labels() {
            self.intake.request_review().await;
        }
        Ok(())
    }

    /// If a page fails, the later ones wait for their turn until the stream drops them.
    async fn import_page(&self, number: u64, page: Page) -> Result<(), RestoreError> {
        let Page { cursor, next, mut batch, bytes } = page;
        let Stored { extents, written, indexed } = self.store(&mut batch).await?;
        let (records, is_last) = (batch.records, next.is_none());
        let import = Import { point: self.job.id, volume: self.volume(), cursor, next, records, extents };
        let mut turn = self.turn.subscribe();
        // The wait cannot fail, because the sender outlives it.
        _ = turn.wait_for(|next| *next == number).await.is_ok();
        self.reporter.wait_for_space(|| self.apply(&import)).await?.map_err(RestoreError::of_errno)?;
        written.into_iter().for_each(|id| self.intake.extents.committed(id));
        self.reporter.advance(bytes);
        let due = self.due_for_index(indexed, is_last);
        self.turn.send_replace(number + 1);
        self.intake.index(&due).await;
        Ok(())
    }

    async fn apply(&self, import: &Import) -> one_way::Ran {
        match self.group.run(&*self.site.service, &*self.site.clock, Action::Import(import.clone())).await? {
            Err(Errno::ENOSPC) => Err(Error::new(ErrorKind::NoSpace, VOLUME_FULL)),
            reply => Ok(reply),
        }
    }

    /// Writes a page's data, and makes its records ready for the import.
    async fn store(&self, batch: &mut Batch) -> Result<Stored, Error> {
        one_way::encrypt_intents(&self.intake.extents, &mut batch.records)?;
        one_way::encrypt_values(&self.intake.extents, &mut batch.records)?;
        let mut stored =
            if batch.payload.is_empty() { Stored::default() } else { self.store_payload(batch).await? };
        // All lost ranges map to the start of one placeholder, which follows the payload.
        let (at, mut longest) = (batch.payload.len() as u32, 0);
        for record in &mut batch.records {
            if let Record::Unreadable(Gap { ino, offset, len }) = *record {
                (*record, longest) = (Record::Data { ino, offset, len, at }, longest.max(len));
            }
        }
        if longest > 0 {
            let rows =
                self.reporter.wait_for_space(|| self.intake.seal_placeholder(longest, DISKS_FULL)).await?;
            stored.written.extend(rows.iter().map(|row| row.id));
            stored.extents.extend(rows);
        }
        Ok(stored)
    }

    /// A backup stores each copy of a file in full. Equal windows share an extent again, so that the copies fit as they did.
    async fn store_payload(&self, batch: &Batch) -> Result<Stored, Error> {
        self.intake.extents.follow(&Paths::read(self.site, self.volume()).await?.options);
        let fingerprint = self.intake.fingerprint(PathPolicy::INHERIT, &batch.payload);
        let mut older = fingerprint.and_then(|fingerprint| self.unindexed.lock().get(&fingerprint).copied());
        if older.is_none() {
            older = self.intake.find(fingerprint.as_slice()).await?.into_values().next();
        }
        if let Some(older) = older {
            return Ok(Stored { extents: vec![older], ..Stored::default() });
        }
        let seal = || async {
            let bytes = batch.payload.len() as u64;
            let in_flight = self.sealing.fetch_add(bytes, Relaxed) + bytes;
            let sealed = self.seal_beyond_reserve(&batch.payload, in_flight).await;
            self.sealing.fetch_sub(bytes, Relaxed);
            sealed
        };
        let extents = self.reporter.wait_for_space(seal).await?;
        let written = extents.iter().map(|row| row.id).collect();
        let indexed = if let [row] = extents[..] { fingerprint.zip(Some(row)) } else { None };
        Ok(Stored { extents, written, indexed })
    }

    /// The free space does not show the bytes that are `in_flight` yet.
    async fn seal_beyond_reserve(&self, payload: &[u8], in_flight: u64) -> Result<Vec<ExtentRow>, Error> {
        let shortage =
            self.job.reserve.shortage(self.site, self.volume(), &self.intake.extents, in_flight).await?;
        if shortage.is_some_and(|(_, reserve)| reserve > 0) {
            return Err(Error::new(ErrorKind::NoSpace, RESERVE_REACHED));
        }
        self.intake.seal(PathPolicy::INHERIT, payload, DISKS_FULL).await
    }

    fn due_for_index(
        &self,
        new: Option<(Fingerprint, ExtentRow)>,
        is_last: bool,
    ) -> Vec<(Fingerprint, ExtentId)> {
        let mut unindexed = self.unindexed.lock();
        unindexed.extend(new);
        if !is_last && unindexed.len() < INDEX_BATCH {
            return Vec::new();
        }
        std::mem::take(&mut *unindexed).into_iter().map(|(fingerprint, row)| (fingerprint, row.id)).collect()
    }
}

/// A page with its number, and the state for the next.
type Unfolded = ((u64, Page), (Pages, u64));

async fn next_page((mut pages, number): (Pages, u64)) -> Result<Option<Unfolded>, RestoreError> {
    Ok(pages.next().await?.map(|page| ((number, page), (pages, number + 1))))
}
