//! Queries for file maps. They are answered from the map cache, which is filled by misses and prefetches.

use std::sync::atomic::Ordering;

use namespace::{Answer, Attr, Batch, ExtentRow, Query, RowOwner};
use types::Ino;

use super::maps::{MapRange, Prefetch};
use super::view::Missing;
use super::{Look, State, WriteBackClient};
use crate::SessionError;

/// Why a map is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A read is waiting for the map.
    Miss,
    Prefetch,
    /// The answer is not to be cached.
    Uncached,
}

impl WriteBackClient {
    /// Answers a [`Query::Map`].
    pub(super) async fn read_map(&self, wanted: MapRange) -> Result<Answer, SessionError> {
        self.check()?;
        // Check the lease first: anything found in the cache afterwards was current at some moment since the
        // check.
        if self.may_cache(wanted.ino)
            && let Some(answer) = self.maps.lookup(&wanted)
        {
            // Another node may have taken the volume, and changed the file.
            self.session.check_open()?;
            return Ok(answer);
        }
        Box::pin(self.fetch_map(&wanted, Purpose::Miss)).await
    }

    /// A file's attributes and inline bytes, as the answer to a [`Query::Map`] for its first byte, without the cache of maps.
    /// A cached [`Attr::allocated`] may include space that reclaim has freed since; this one does not.
    ///
    /// # Errors
    /// If the session is over.
    #[border::boxed]
    pub async fn read_file_head(&self, ino: Ino) -> Result<Answer, SessionError> {
        Box::pin(self.fetch_map(&MapRange { ino, range: 0..1, max: 1 }, Purpose::Uncached)).await
    }

    /// The argument for [`WriteBackClient::prefetch_map`] for a sequential reader at `offset`. `None` if
    /// enough of the map is cached, or the map cannot be cached.
    pub fn begin_map_prefetch(&self, ino: Ino, offset: u64) -> Option<Prefetch> {
        self.may_cache(ino).then(|| self.maps.begin_prefetch(ino, offset))?
    }

    /// Caches a part of a map. A failure is left to the read that needs the part.
    pub async fn prefetch_map(&self, prefetch: Prefetch) {
        let _ = self.fetch_map(&prefetch.range, Purpose::Prefetch).await;
    }

    /// Notes that an extent was freed, or no longer has this row, so that cached maps stop returning the row.
    pub fn note_outdated_extent(&self, row: &ExtentRow) {
        self.maps.note_outdated(row);
    }

    /// How many lookups of a map have waited for the service.
    pub fn map_misses(&self) -> u64 {
        self.map_misses.load(Ordering::Relaxed)
    }

    /// Answers from the cached rows if the file has no map, and otherwise from the service.
    async fn fetch_map(&self, wanted: &MapRange, purpose: Purpose) -> Result<Answer, SessionError> {
        let (ino, query) = (wanted.ino, self.query_for(wanted));
        let count_miss = || self.map_misses.fetch_add((purpose == Purpose::Miss).into(), Ordering::Relaxed);
        let mut may_acquire = purpose == Purpose::Miss;
        let (needed, attr, fill) = loop {
            let mut state = self.lock().await;
            self.check()?;
            if let Some(barrier) = state.barrier(&self.queue) {
                drop(state);
                self.queue.wait(barrier).await?;
                continue;
            }
            let missing = match self.answer(&state, &query, &[])? {
                Look::Found(answer) => return Ok(answer),
                Look::Missing(missing) => missing,
            };
            if let Missing::Unleased(_) = missing {
                drop(state);
                if std::mem::take(&mut may_acquire) && self.lease_for_reading(ino, &[]).await? {
                    continue;
                }
                count_miss();
                return self.read_directly(ino, query).await;
            }
            // The service must first have every command that has returned to its caller. Unpredicted commands
            // in flight have not returned yet, so the answer is correct with or without them.
            let (acked, attr) = (self.queue.acked(), self.cached_attr(&state, ino));
            let (needed, unmapped) = state.cache.group(ino, acked).map_or((0, 0), |group| {
                let lacks_only_map = missing == Missing::Foreign && attr.is_some();
                (if lacks_only_map { group.content } else { group.changed }, group.unmapped)
            });
            let is_cached = purpose != Purpose::Uncached && unmapped <= acked;
            break (needed, attr, is_cached.then(|| self.maps.begin_fill(ino, attr)));
        };
        count_miss();
        self.queue.wait(needed).await?;
        if let Some(fill) = fill {
            let fetched = if purpose == Purpose::Miss { fill.widen(wanted) } else { wanted.clone() };
            let mut answer = self.read_inode(ino, self.query_for(&fetched)).await?;
            fill.finish(&fetched, &answer);
            let is_complete = match &mut answer {
                Answer::Map { segments, .. } => {
                    wanted.select(&fetched, segments).map(|selected| *segments = selected).is_some()
                }
                _ => true,
            };
            if is_complete {
                return Ok(with_newer_attr(answer, attr));
            }
        }
        Ok(with_newer_attr(self.read_inode(ino, query).await?, attr))
    }

    /// The files with cached maps whose rows a predicted command changes.
    pub(super) fn mapped_files_in(&self, batch: &Batch) -> Vec<Ino> {
        let mapped = |key: &[u8]| match namespace::home(key) {
            RowOwner::Inode(ino) if self.maps.contains(ino) => Some(ino),
            _ => None,
        };
        batch.iter().filter_map(|(key, _)| mapped(key)).collect()
    }

    /// Copies the attributes of files from the cached rows to their cached maps.
    pub(super) fn update_mapped_files(&self, state: &State, inos: Vec<Ino>) {
        for ino in inos {
            match self.cached_attr(state, ino) {
                Some(attr) => self.maps.set_attr(ino, attr),
                None => self.maps.forget(ino),
            }
        }
    }

    fn cached_attr(&self, state: &State, ino: Ino) -> Option<Attr> {
        match self.answer(state, &Query::GetAttr { volume: self.info().volume, ino }, &[]) {
            Ok(Look::Found(Answer::Attr(attr))) => Some(attr),
            _ => None,
        }
    }

    fn query_for(&self, MapRange { ino, range, max }: &MapRange) -> Query {
        Query::Map { volume: self.info().volume, ino: *ino, start: range.start, end: range.end, max: *max }
    }
}

/// Replaces the attributes in the service's answer with the mount's cached attributes, if those are at least
/// as new and have the same size.
fn with_newer_attr(mut answer: Answer, own: Option<Attr>) -> Answer {
    if let Answer::Map { attr, .. } | Answer::Inline { attr, .. } = &mut answer
        && let Some(own) = own.filter(|own| own.change >= attr.change && own.size == attr.size)
    {
        // Only the service knows what reclaim has freed.
        *attr = Attr { allocated: attr.allocated, ..own };
    }
    answer
}
