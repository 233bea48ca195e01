//! Lists and reads the pages of one pass.

use std::ops::Range;
use std::sync::Arc;

use backup_format::{CHUNK_MAX, Entry, Index, PackInfo};
use extents::Extents;
use futures_util::future::join;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use namespace::backup_plans::PlanQuery;
use namespace::replication::{Gap, Page, Record};
use tokio::sync::oneshot;
use types::{BLOCK, VolumeId};

use super::builder::Builder;
use super::draft::Pass;
use super::gaps::{self, Suspects};
use super::rebuild::Reuse;
use super::{Worker, pages, row};
use crate::{Error, ErrorKind};

/// The most pages in memory. Each has up to 1 MiB of data.
const WINDOW: usize = 8;

pub(super) type Pages<'a> = BoxStream<'a, Result<Page, Error>>;

/// A page that is ready for the index.
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    /// The bytes of each `Data` record, each `Inline` record that is not empty, and each logged write, in order.
    pub(super) pieces: Vec<Vec<u8>>,
    /// Entries that refer to the previous backup's packs. They override the records.
    pub(super) reused: Vec<(Entry, PackInfo)>,
    /// The cursor after this page.
    pub(super) next: Option<Vec<u8>>,
}

pub(super) struct Source<'a> {
    pub(super) worker: Worker<'a>,
    pub(super) volume: VolumeId,
    pub(super) extents: Arc<Extents>,
    pub(super) pass: Pass,
    /// The IDs of the points.
    pub(super) base: Option<u64>,
    pub(super) pending: u64,
    /// The volume's index in the previous backup.
    pub(super) old: Index,
    pub(super) reuse: Option<&'a Reuse<'a>>,
}

impl Source<'_> {
    fn base(&self) -> Result<u64, Error> {
        self.base.ok_or_else(row::fenced)
    }

    /// The pages of an export, from a cursor on.
    pub(super) fn pages(&self, cursor: Option<Vec<u8>>) -> Pages<'_> {
        stream::try_unfold(cursor, move |cursor| async move {
            let Some(cursor) = cursor else { return Ok(None) };
            let (from, to) = match self.pass {
                Pass::Full => (None, self.pending),
                Pass::Rebuild => (None, self.base()?),
                Pass::Retry | Pass::Changes => (Some(self.base()?), self.pending),
            };
            let Worker { site, job, tuning, .. } = self.worker;
            let (plan, volume, max) = (job.plan.clone(), self.volume, tuning.page_records);
            let page = row::export(&*site.service, PlanQuery::Export { plan, volume, from, to, cursor, max })
                .await?;
            let next = page.next.clone();
            Ok(Some((page, next)))
        })
        .boxed()
    }

    /// A page of the base for each unreadable range of an index. These pages leave the cursor empty.
    pub(super) fn gaps(&self, index: &Index, suspects: &Suspects) -> Pages<'_> {
        stream::try_unfold(suspects.scan(index), move |mut scan| async move {
            let Some(gap) = gaps::next(&mut scan).await? else { return Ok(None) };
            Ok(Some((Page { next: Some(Vec::new()), ..self.page_of_base(gap).await? }, scan)))
        })
        .boxed()
    }

    async fn page_of_base(&self, gap: Gap) -> Result<Page, Error> {
        let (plan, volume, point) = (self.worker.job.plan.clone(), self.volume, self.base()?);
        row::export(&*self.worker.site.service, PlanQuery::ExportGap { plan, volume, point, gap }).await
    }

    /// Reads several pages at once, and stores them in order.
    ///
    /// Each page hands the builder to the next. So reads go on while a page is stored, and the error of a read or a listing
    /// appears only after all earlier pages are stored, when the builder can still save a checkpoint.
    pub(super) async fn copy(&self, pages: Pages<'_>, builder: &mut Builder<'_, '_>) -> Result<(), Error> {
        let (first, mut turn) = oneshot::channel();
        _ = first.send(builder);
        let copy_page = move |page: Result<Page, Error>| {
            let (done, next_turn) = oneshot::channel();
            let turn = std::mem::replace(&mut turn, next_turn);
            async move {
                let (batch, builder) =
                    join(async { self.worker.unless_stopped(self.read(page?)).await }, turn).await;
                // If an earlier page has failed, the stream ends with that page's error.
                let Ok(builder) = builder else { return Ok(()) };
                builder.store(batch).await?;
                _ = done.send(builder);
                Ok(())
            }
        };
        pages.map(copy_page).buffered(WINDOW).boxed().try_collect().await
    }

    async fn read(&self, mut page: Page) -> Result<Batch, Error> {
        let mut reused = Vec::new();
        if let Some(reuse) = self.reuse {
            reused = reuse.take_from(&mut page, &self.old).await?;
        }
        let Page { mut records, sources, next } = page;
        let payload = self.worker.site.read_payload(&self.extents, sources, &mut records).await?.concat();
        one_way::decrypt_intents(&self.extents, &mut records).map_err(|error| {
            let why = format!(
                "cannot decrypt the intent log of volume {}: {error}; run `holdfast fsck`",
                self.volume
            );
            Error::new(ErrorKind::Refused, why)
        })?;
        one_way::decrypt_values(&self.extents, &mut records).map_err(|error| {
            Error::new(ErrorKind::Refused, format!("cannot back up volume {}: {error}", self.volume))
        })?;
        match (self.pass, self.reuse) {
            (Pass::Changes, _) => records = self.without_unchanged(records, &payload).await?,
            (Pass::Retry, _) => records.retain(|record| matches!(record, Record::Data { .. })),
            (_, Some(reuse)) => reused.extend(reuse.rescue(&records, &self.old).await?),
            (_, None) => {}
        }
        let (records, pieces) = cut(records, &payload);
        Ok(Batch { records, pieces, reused, next })
    }

    /// Removes the blocks that have the same bytes in the base from long `Data` records.
    ///
    /// The export lists all data that has moved to another extent, and compaction moves a whole MiB because of a few overwritten
    /// blocks. Reading the base from the cluster's disks is cheaper than uploading and storing that data again.
    async fn without_unchanged(&self, records: Vec<Record>, payload: &[u8]) -> Result<Vec<Record>, Error> {
        let mut rest = Vec::new();
        for record in records {
            match record {
                Record::Data { ino, offset, len, at } if len >= self.worker.tuning.compared_min_bytes => {
                    let equal = self.equal_blocks(Gap { ino, offset, len }, &payload[at as usize..]).await?;
                    pages::push_without(&mut rest, record, &equal);
                }
                record => rest.push(record),
            }
        }
        Ok(rest)
    }

    /// The parts of a range in which the base has the bytes `new`, in ascending order.
    async fn equal_blocks(&self, range: Gap, new: &[u8]) -> Result<Vec<Range<u64>>, Error> {
        let Page { mut records, sources, .. } = self.page_of_base(range).await?;
        let old = self.worker.site.read_payload(&self.extents, sources, &mut records).await?.concat();
        let mut equal = Vec::new();
        for record in records {
            let Record::Data { offset, len, at, .. } = record else { continue };
            let blocks = old[at as usize..][..len as usize].chunks(BLOCK as usize);
            for (block, start) in blocks.zip((offset..).step_by(BLOCK as usize)) {
                if new[(start - range.offset) as usize..].starts_with(block) {
                    equal.push(start..start + block.len() as u64);
                }
            }
        }
        Ok(equal)
    }
}

/// Joins adjacent `Data` records, which keeps the index of a fragmented file small, and collects [`Batch::pieces`].
fn cut(records: Vec<Record>, payload: &[u8]) -> (Vec<Record>, Vec<Vec<u8>>) {
    let (mut joined, mut pieces) = (Vec::new(), Vec::<Vec<u8>>::new());
    for record in records {
        match &record {
            &Record::Data { ino, offset, len, at } => {
                let bytes = &payload[at as usize..][..len as usize];
                if let (Some(Record::Data { ino: last, offset: start, len: last_len, .. }), Some(piece)) =
                    (joined.last_mut(), pieces.last_mut())
                    && (*last, *start + u64::from(*last_len)) == (ino, offset)
                {
                    *last_len += len;
                    piece.extend(bytes);
                    continue;
                }
                pieces.push(bytes.to_vec());
            }
            Record::Inline { bytes, .. } if !bytes.is_empty() => pieces.push(bytes.clone()),
            Record::Intent { writes, .. } | Record::DecryptedIntent { writes, .. } => {
                pieces.extend(writes.iter().map(|write| write.data.clone()));
            }
            _ => {}
        }
        joined.push(record);
    }
    debug_assert!(pieces.iter().all(|piece| piece.len() <= CHUNK_MAX), "a page's payload fits one chunk");
    (joined, pieces)
}
