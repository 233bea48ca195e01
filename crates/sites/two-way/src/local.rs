//! A volume of this cluster, for one turn or one request. Its session and its disks are opened when they are first needed.

use std::ops::Range;
use std::sync::Arc;

use extents::Extents;
use namespace::two_way::TwoWayChange;
use namespace::{
    Answer, ExtentRow, Flushed, LeaseAction, LeaseRequest, LeaseResponse, Query, Reply, SnapshotAnswer,
    SnapshotQuery, VolumeInfo,
};
use one_way::{ErrorKind, Site};
use tokio::sync::OnceCell;
use types::{Ino, PathPolicy, SessionId, VolumeId};

use crate::algorithm::{self, Error, Io, Limits, Metadata, SiteNames, Storage, values};
use crate::error::unavailable;
use crate::writer::Writer;

pub(crate) struct Local {
    pub(crate) site: Site,
    pub(crate) info: VolumeInfo,
    reader: OnceCell<Arc<Extents>>,
    writer: OnceCell<Writer>,
}

impl Local {
    pub(crate) async fn open(site: &Site, volume: VolumeId) -> Result<Local, Error> {
        let Answer::Volume(info) = site.service.read(Query::Volume { volume }).await.map_err(unavailable)?
        else {
            return Err(Error::NotReplicated);
        };
        Ok(Local { site: site.clone(), info, reader: OnceCell::new(), writer: OnceCell::new() })
    }

    pub(crate) fn for_merge<'a>(&'a self, names: &'a SiteNames) -> algorithm::Site<'a> {
        algorithm::Site { metadata: self, storage: self, names, limits: Limits::default() }
    }

    pub(crate) async fn writer(&self) -> Result<&Writer, Error> {
        self.writer.get_or_try_init(|| Writer::open(&self.site, &self.info)).await
    }

    /// It is opened only for something that was written, because an encrypted volume has no key before that.
    async fn reader(&self) -> Result<&Arc<Extents>, Error> {
        self.reader.get_or_try_init(|| self.site.storage.extents(&self.info, None)).await.map_err(unavailable)
    }

    pub(crate) async fn close(&self) {
        if let Some(writer) = self.writer.get() {
            writer.close().await;
        }
    }
}

impl Metadata for Local {
    fn volume(&self) -> VolumeId {
        self.info.id
    }

    fn read(&self, query: Query) -> Io<'_, Answer> {
        Box::pin(async move {
            let asked = match &query {
                Query::Snapshots(SnapshotQuery::TwoWay(_, asked))
                    if self.info.options.encrypts_attributes =>
                {
                    Some(asked.clone())
                }
                _ => None,
            };
            let mut answer = self.site.service.read(query).await.map_err(unavailable)?;
            if let (Some(asked), Answer::Snapshots(SnapshotAnswer::TwoWay(found))) = (&asked, &mut answer)
                && values::has_secret(|visit| values::in_answer(asked, found, visit))?
            {
                let extents = self.reader().await?;
                values::in_answer(asked, found, &mut |kind, value| {
                    extents.decrypt_value(kind, value).map_err(unavailable)
                })?;
            }
            Ok(answer)
        })
    }

    fn change(&self, mut change: TwoWayChange) -> Io<'_, Reply> {
        Box::pin(async move {
            let writer = self.writer().await?;
            if self.info.options.encrypts_attributes
                && values::has_secret(|visit| values::in_change(&mut change, visit))?
            {
                let extents = &writer.intake().await?.extents;
                values::in_change(&mut change, &mut |kind, value| {
                    extents.encrypt_value(kind, value).map_err(unavailable)
                })?;
            }
            writer.change(change).await
        })
    }
}

impl Storage for Local {
    fn load(&self, extent: ExtentRow, range: Range<u32>) -> Io<'_, Vec<u8>> {
        Box::pin(async move {
            let read = self.site.read(self.reader().await?, &extent, range).await;
            read.map_err(|error| match error.kind {
                ErrorKind::Malformed => Error::Damaged(error.message),
                _ => unavailable(error),
            })
        })
    }

    fn seal<'a>(&'a self, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>> {
        Box::pin(async { self.writer().await?.seal(PathPolicy::INHERIT, bytes).await })
    }

    fn store_arrival<'a>(&'a self, place: Ino, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>> {
        Box::pin(async move { self.writer().await?.store_arrival(place, bytes).await })
    }

    fn has_path_policies(&self) -> bool {
        self.info.options.paths.generation > 0
    }

    fn may_inline(&self) -> bool {
        !self.info.options.is_encrypted()
    }

    fn flush_mounts(&self) -> Io<'_, bool> {
        let (volume, action) = (self.info.id, LeaseAction::FlushMounts);
        let response =
            self.site.service.lease(LeaseRequest { volume, session: SessionId(0), generation: 0, action });
        Box::pin(async {
            let flushed = response.await.map_err(unavailable)?;
            // A mount may have been lost during this turn.
            self.replay_abandoned().await?;
            Ok(flushed == LeaseResponse::Flushed(Flushed::All))
        })
    }

    fn settle(&self) -> Io<'_, ()> {
        Box::pin(async { self.writer().await?.settle().await })
    }
}
