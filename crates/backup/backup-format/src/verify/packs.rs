//! Compares the packs that backups need with the listing, and reads those that the depth selects.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use object::Version;
use tokio::task::JoinSet;

use super::{Check, Depth, Verification};
use crate::error::joined;
use crate::repository::{Fetched, Source, WRONG_HASH};
use crate::{Error, HiddenObject, PackId, PackInfo, Presence, Progress, Repository, SeriesId};

/// The most packs that are read at once.
const PARALLEL: usize = 4;

impl Repository {
    /// The versions and delete markers of each listed pack of a series, oldest first.
    #[border::boxed]
    pub async fn packs(&self, series: SeriesId) -> Result<BTreeMap<PackId, Vec<Version>>, Error> {
        let mut packs: BTreeMap<PackId, Vec<Version>> = BTreeMap::new();
        for version in self.store().list(&series.packs_prefix(), object::Depth::All).await?.versions {
            if let Some((_, pack)) = PackId::of_object(&version.name) {
                packs.entry(pack).or_default().push(version);
            }
        }
        Ok(packs)
    }
}

impl Check<'_> {
    pub(super) fn is_presumed_corrupt(&self, pack: PackId) -> bool {
        matches!(self.depth, Depth::Packs { read, corrupt } if corrupt.contains(&pack) && !read.contains(&pack))
    }

    pub(super) async fn check_packs(
        &mut self,
        result: &mut Verification,
        progress: &Progress,
    ) -> Result<(), Error> {
        let series = self.reader.series();
        let (mut listed, mut selected) = (self.repository.packs(series).await?, Vec::new());
        for (pack, info) in std::mem::take(&mut self.packs) {
            let (object, versions) = (pack.object(series), listed.remove(&pack).unwrap_or_default());
            let presence = Presence::of(&versions, Some(info.size));
            if presence == Presence::Archived && !self.is_readable(&versions).await? {
                let why = "it is in an archive storage class; copy it back, and remove the lifecycle rule";
                self.damaged.insert(pack, Error::damaged(&object, why));
                self.archived.insert(pack);
            } else if presence != Presence::Absent && self.is_presumed_corrupt(pack) {
                self.damaged.insert(pack, Error::damaged(&object, WRONG_HASH));
            }
            // A listing may be incomplete, and an overwrite may have replaced the only intact version.
            let is_suspect =
                presence == Presence::Absent || presence != Presence::Current && has_overwrite(&versions);
            result.packs += 1;
            if !self.damaged.contains_key(&pack) && (is_suspect || self.depth.reads(pack)) {
                progress.total_bytes.fetch_add(info.size, Ordering::Relaxed);
                selected.push((pack, info));
            } else {
                result.bytes_not_read += info.size;
            }
            self.note_if_hidden(HiddenObject { name: object, versions, hash: info.hash }, Some(info.size))
                .await?;
        }
        self.read_packs(selected, result, progress).await?;
        let damaged = &self.damaged;
        self.hidden
            .retain(|one| PackId::of_object(&one.name).is_none_or(|(_, pack)| !damaged.contains_key(&pack)));
        Ok(())
    }

    /// Some stores name a storage class like an archive, and serve its objects all the same.
    async fn is_readable(&self, versions: &[Version]) -> Result<bool, Error> {
        let Some(version) = versions.iter().find(|version| version.is_archived) else { return Ok(true) };
        Ok(matches!(self.repository.get(&Source::of(version), Some(0..1)).await?, Fetched::Bytes(_)))
    }

    async fn read_packs(
        &mut self,
        selected: Vec<(PackId, PackInfo)>,
        result: &mut Verification,
        progress: &Progress,
    ) -> Result<(), Error> {
        let (series, mut waiting, mut tasks) = (self.reader.series(), selected.into_iter(), JoinSet::new());
        loop {
            while tasks.len() < PARALLEL
                && let Some((pack, info)) = waiting.next()
            {
                let (reader, key) = (self.reader.clone(), self.repository.key().clone());
                let chunks = self.chunks.remove(&pack).unwrap_or_default();
                tasks.spawn(async move {
                    let checked = reader.check_pack(pack, info).await.and_then(|bytes| {
                        if chunks.iter().all(|chunk| chunk.open(&key, 0, &bytes).is_some()) {
                            Ok(())
                        } else {
                            Err(Error::damaged(pack.object(series), "it lacks a chunk that the index names"))
                        }
                    });
                    (pack, info.size, checked)
                });
            }
            let Some(done) = tasks.join_next().await else { return Ok(()) };
            let (pack, size, checked) = joined(done)?;
            progress.bytes.fetch_add(size, Ordering::Relaxed);
            if !matches!(checked, Err(Error::Missing { .. })) {
                (result.packs_read, result.bytes_read) = (result.packs_read + 1, result.bytes_read + size);
            }
            match checked {
                Ok(()) => {}
                Err(error) if error.is_damage() => drop(self.damaged.insert(pack, error)),
                Err(error) => return Err(error),
            }
        }
    }
}

fn has_overwrite(versions: &[Version]) -> bool {
    versions.iter().filter(|version| !version.is_delete_marker).count() > 1
}
