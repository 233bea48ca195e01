//! Queries: answered from the cache, which is filled as needed, or by the service.

use namespace::{Answer, Attr, Query};

use types::Ino;

use super::about::is_of_service;
use super::fetch::Fetched;
use super::view::{Missing, View};
use super::{Look, State, WriteBackClient, look};
use crate::{CallError, SessionError};

/// How often one query asks for leases before it goes to the service: for its inode, and for those behind names.
const ACQUISITIONS_MAX: u32 = 3;

impl WriteBackClient {
    /// Runs a query, with the effect of every command that was answered before.
    pub async fn read(&self, query: Query) -> Result<Answer, SessionError> {
        let Some((_, ino)) = query.target() else {
            if !is_of_service(&query) {
                match Box::pin(self.sync()).await {
                    // What is there can be read all the same.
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
        let (mut fetched, mut acquisitions) = (Fetched::of(&query), 0);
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
                    // Only now: what was fetched for one question has to stay until it is answered.
                    state.cache.evict(self.queue.acked());
                    return Ok(answer);
                }
                Look::Missing(Missing::Unleased(of)) => {
                    acquisitions += 1;
                    // A map is read at the service in any case.
                    let is_worth_it = acquisitions <= ACQUISITIONS_MAX && !matches!(query, Query::Map { .. });
                    let siblings = if is_worth_it && of != ino {
                        self.siblings(&state, &query, &mut fetched)?
                    } else {
                        Vec::new()
                    };
                    drop(state);
                    if !is_worth_it || !Box::pin(self.lease_for_reading(of, &siblings)).await? {
                        return Box::pin(self.read_directly(ino, query)).await;
                    }
                }
                // Maps are read at the service, which has to know what was done to the file here. What it does itself
                // at this moment may be in the answer or not: both are correct. Inline bytes that are not here come
                // from there too.
                Look::Missing(missing)
                    if missing == Missing::Foreign || matches!(query, Query::Map { .. }) =>
                {
                    let group = state.cache.group(ino, self.queue.acked());
                    let needed = group.map_or(0, |group| match query {
                        // Only the map is missing, so the file is there.
                        Query::Map { .. } if missing == Missing::Foreign => group.content,
                        _ => group.changed,
                    });
                    drop(state);
                    Box::pin(self.queue.wait(needed)).await?;
                    let answer = Box::pin(self.read_inode(ino, query)).await?;
                    return Ok(self.with_newer_attr(ino, answer).await);
                }
                // What a name stands for.
                Look::Missing(Missing::Rows(of, key, _))
                    if of != ino && matches!(query, Query::Lookup { .. } | Query::ReadDir { .. }) =>
                {
                    Box::pin(self.fetch_named(state, (of, key), &query, &mut fetched)).await?;
                }
                Look::Missing(missing) => Box::pin(self.fetch(state, missing, &mut fetched)).await?,
            }
        }
    }

    /// A map with the attributes that the file has here, where only they are newer.
    async fn with_newer_attr(&self, ino: Ino, mut answer: Answer) -> Answer {
        if let Answer::Map { attr, .. } | Answer::Inline { attr, .. } = &mut answer {
            let volume = self.info().volume;
            let mut state = self.lock().await;
            if state.barrier(&self.queue).is_none()
                && let Ok(Look::Found(Answer::Attr(here))) =
                    self.answer(&state, &Query::GetAttr { volume, ino }, &[])
                && here.change >= attr.change
                && here.size == attr.size
            {
                // What reclaim gave back shows only there.
                *attr = Attr { allocated: attr.allocated, ..here };
            }
        }
        answer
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
