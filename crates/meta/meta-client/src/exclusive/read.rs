//! Queries: answered from the cache, which is filled as needed, or by the service.

use namespace::{Answer, Query};

use super::about::is_of_service;
use super::call::BLOCKED_WAITS_MAX;
use super::fetch::Fetched;
use super::maps::MapRange;
use super::view::{Missing, View};
use super::{Look, State, WriteBackClient, look};
use crate::{CallError, SessionError};

/// How many times one query asks for leases, on its inode or on the inodes of directory entries, before it is
/// sent to the service instead.
const ACQUISITIONS_MAX: u32 = 3;

/// How many lookups in a directory ask only for their own lease after one was refused. Refusals are not cached, so each
/// lookup among the files of a stalled writer would otherwise ask for all of them again.
const PREFETCH_PAUSE: u8 = 64;

impl WriteBackClient {
    /// Has the service answer a query about `ino`, without taking a lease or filling the cache. For rows that are read once.
    #[border::boxed]
    pub async fn read_uncached(&self, ino: types::Ino, query: Query) -> Result<Answer, SessionError> {
        self.check()?;
        Box::pin(self.read_directly(ino, query)).await
    }

    /// Runs a query. The answer reflects every command that has returned before this call.
    pub async fn read(&self, query: Query) -> Result<Answer, SessionError> {
        if let Query::Map { ino, start, end, max, .. } = query {
            return self.read_map(MapRange { ino, range: start..end, max }).await;
        }
        let Some((_, ino)) = query.target() else {
            if !is_of_service(&query) {
                match Box::pin(self.sync()).await {
                    // A read-only service refuses the sync, but can still answer the query.
                    Ok(()) | Err(SessionError::Call(CallError::ReadOnly(_))) => {}
                    Err(error) => return Err(error),
                }
            }
            self.check()?;
            return Box::pin(self.session.read(query)).await;
        };
        if matches!(query, Query::LookupMany { .. }) {
            // One round trip, instead of a lease and rows for each name.
            return Box::pin(self.read_directly(ino, query)).await;
        }
        let (mut fetched, mut acquisitions, mut waits) = (Fetched::of(&query), 0, 0);
        loop {
            let mut state = self.lock().await;
            self.check()?;
            if let Some(barrier) = state.barrier(&self.queue) {
                drop(state);
                Box::pin(self.queue.wait(barrier)).await?;
                continue;
            }
            match self.answer(&state, &query, &fetched.absent)? {
                Look::Found(answer) => {
                    // Evict only now: the rows that were fetched for this query had to stay until it was
                    // answered.
                    state.cache.evict(self.queue.acked());
                    return Ok(answer);
                }
                Look::Missing(Missing::Unleased(of)) => {
                    acquisitions += 1;
                    let is_worth_it = acquisitions <= ACQUISITIONS_MAX;
                    let is_lookup = matches!(query, Query::Lookup { .. });
                    let siblings =
                        if is_worth_it && of != ino && !(is_lookup && self.skips_prefetch(&state, ino)) {
                            self.siblings(&state, &query, &mut fetched)?
                        } else {
                            Vec::new()
                        };
                    drop(state);
                    if !is_worth_it || !Box::pin(self.lease_for_reading(of, &siblings)).await? {
                        if is_lookup
                            && !siblings.is_empty()
                            && let Some(group) = self.lock().await.cache.group(ino, self.queue.acked())
                        {
                            group.prefetch_pause.set(PREFETCH_PAUSE);
                        }
                        return Box::pin(self.read_directly(ino, query)).await;
                    }
                }
                // Only the service can answer, and it first needs this mount's changes to the inode. Its
                // concurrent background work may or may not show in the answer; both are correct.
                Look::Missing(Missing::Foreign) => {
                    let needed = state.cache.group(ino, self.queue.acked()).map_or(0, |group| group.changed);
                    drop(state);
                    Box::pin(self.queue.wait(needed)).await?;
                    return Box::pin(self.read_inode(ino, query)).await;
                }
                Look::Missing(Missing::Blocked(..)) if waits == BLOCKED_WAITS_MAX => {
                    drop(state);
                    return Box::pin(self.read_directly(ino, query)).await;
                }
                // The missing row is the inode that a directory entry refers to.
                Look::Missing(Missing::Rows(of, key, _))
                    if of != ino && matches!(query, Query::Lookup { .. } | Query::ReadDir { .. }) =>
                {
                    Box::pin(self.fetch_named(state, (of, key), &query, &mut fetched)).await?;
                }
                Look::Missing(missing) => {
                    waits += u32::from(matches!(missing, Missing::Blocked(..)));
                    Box::pin(self.fetch(state, missing, &mut fetched)).await?;
                }
            }
        }
    }

    /// Counts one lookup against the directory's [`PREFETCH_PAUSE`].
    fn skips_prefetch(&self, state: &State, directory: types::Ino) -> bool {
        let pause = state.cache.group(directory, self.queue.acked()).map(|group| &group.prefetch_pause);
        pause.is_some_and(|pause| pause.replace(pause.get().saturating_sub(1)) > 0)
    }

    /// Runs a query over the cache.
    pub(super) fn answer(
        &self,
        state: &State,
        query: &Query,
        absent: &[Vec<u8>],
    ) -> Result<Look<Answer>, SessionError> {
        let is_leased = |ino| self.may_cache(ino);
        let view = View::new(&state.cache, self.info().volume, self.queue.acked()).with(&[], absent);
        let view = if self.shared.is_some() { view.leased(&is_leased) } else { view };
        let found = namespace::query_present(&view, query);
        look(view, found)
    }
}
