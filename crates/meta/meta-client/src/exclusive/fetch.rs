//! Cache misses: rows are fetched from the service.

use futures_util::future::{join, try_join_all};
use namespace::{Answer, DirEntry, FileKind, Query};
use tokio::sync::MutexGuard;
use types::Ino;

use super::cache::Group;
use super::view::Missing;
use super::{Look, State, WriteBackClient};
use crate::{CallError, SessionError};

/// The most rows that one fetch reads, such as the first or the next entries of a directory.
const FETCH_ROWS: u32 = 1024;

/// How many inodes are prefetched by the first lookup in a directory. A second lookup suggests that all names
/// will be looked up, so it prefetches [`FETCH_ROWS`].
const FIRST_NAMES: u32 = 32;

/// On a shared mount, a fetch also reads the first entries of this many subdirectories, because a path most
/// likely continues in one of them.
const SUBDIRECTORIES: usize = 8;

/// On a shared mount, one in this many lookups of an uncached name fetches more of the directory, until
/// `DIRECTORY_ROWS_MAX` rows are cached. Inodes can be leased and fetched in bulk only if their names are
/// cached.
const MISSES_PER_FETCH: u32 = 16;
const DIRECTORY_ROWS_MAX: usize = 16 << 10;

/// Key and value.
type Row = (Vec<u8>, Vec<u8>);

/// The state of the fetches for one command or query.
#[derive(Default)]
pub(super) struct Fetched {
    /// Keys that belong to no inode, and that the service reported as not existing.
    pub(super) absent: Vec<Vec<u8>>,
    /// A fetch was discarded because its inode changed meanwhile. Further fetches hold the cache lock;
    /// otherwise a directory that changes constantly could never be read.
    was_overtaken: bool,
    /// The query is a lookup. Neighboring names are fetched too, because they are likely to be looked up
    /// next.
    looks_up: bool,
    /// The other directory entries whose inodes are fetched together with the missing inode.
    siblings: Option<Vec<DirEntry>>,
}

impl Fetched {
    pub(super) fn of(query: &Query) -> Fetched {
        Fetched { looks_up: matches!(query, Query::Lookup { .. }), ..Fetched::default() }
    }
}

/// Counts a lookup that missed a name among the entries `first..end`. Returns where to continue reading them, if that is due.
fn continuation(group: &Group, first: &[u8], end: &[u8]) -> Option<Vec<u8>> {
    let until = group.known_until(first, end).filter(|until| *until < end)?;
    let missed = group.missed_names.replace(group.missed_names.get().wrapping_add(1));
    (missed.is_multiple_of(MISSES_PER_FETCH) && group.rows.len() < DIRECTORY_ROWS_MAX).then(|| until.to_vec())
}

impl WriteBackClient {
    /// Fetches or waits for the missing rows, so that the caller can try the cache again.
    pub(super) async fn fetch(
        &self,
        mut state: MutexGuard<'_, State>,
        missing: Missing,
        fetched: &mut Fetched,
    ) -> Result<(), SessionError> {
        match missing {
            Missing::Blocked(_, seq) => {
                drop(state);
                self.queue.wait(seq).await?;
            }
            // Fetched under the lock: these rows are few, and every command needs them.
            Missing::Shared(key) => match self.row(&key).await?.pop() {
                Some((key, value)) => state.cache.learn_shared(key, value),
                None => fetched.absent.push(key),
            },
            Missing::Rows(ino, from, to) => {
                let (first, end) = namespace::siblings(&from);
                let acked = self.queue.acked();
                let unread = state.cache.group(ino, acked).is_none_or(|group| !group.knows(&first));
                let takes_more = fetched.looks_up && unread && first.len() < from.len();
                let walks = fetched.looks_up && self.shared.is_some() && first.len() < from.len();
                let next = state
                    .cache
                    .group(ino, acked)
                    .filter(|_| walks)
                    .and_then(|group| continuation(group, &first, &end));
                let is_one =
                    to.len() == from.len() + 1 && to.starts_with(&from) && !takes_more && next.is_none();
                // Fetch a directory from its start. Most directories fit in one fetch, after which lookups of
                // absent names need no request either.
                let (from, to) = match next {
                    Some(next) => (next, end),
                    None if unread && !is_one && first.len() < from.len() => (first, end),
                    None => (from, to),
                };
                let read = async {
                    match is_one {
                        true => Ok((self.row(&from).await?, to.clone())),
                        false => self.rows(&from, &to, FETCH_ROWS).await,
                    }
                };
                let found = self.fetch_unlocked(state, vec![ino], &from, fetched, read).await?;
                if let Some((mut state, (rows, until))) = found {
                    state.cache.learn(ino, acked, &from, &until, rows);
                }
            }
            Missing::Foreign | Missing::Unleased(_) => {
                unreachable!("what only the service can run is not fetched")
            }
        }
        Ok(())
    }

    /// Runs `read`, a fetch of rows of the sorted `inodes`, with the cache unlocked unless an earlier attempt
    /// was stale. Returns `None` if the result is stale or another task fetched the same rows; the caller
    /// must then check the cache again.
    async fn fetch_unlocked<'a, T>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        inodes: Vec<Ino>,
        from: &[u8],
        fetched: &mut Fetched,
        read: impl Future<Output = Result<T, SessionError>>,
    ) -> Result<Option<(MutexGuard<'a, State>, T)>, SessionError> {
        if fetched.was_overtaken {
            let found = read.await?;
            return Ok(Some((state, found)));
        }
        let reading = match state.cache.readings.begin(inodes, from) {
            Ok(reading) => reading,
            Err(same) => {
                drop(state);
                same.wait().await;
                return Ok(None);
            }
        };
        drop(state);
        let found = read.await?;
        let state = self.lock().await;
        fetched.was_overtaken = reading.is_overtaken();
        Ok((!fetched.was_overtaken).then_some((state, found)))
    }

    /// Reads rows from the service.
    async fn stored(&self, query: Query) -> Result<Vec<Row>, SessionError> {
        Ok(self.session.read(query).await?.into_rows().map_err(CallError::of_answer)?)
    }

    /// Reads one row, if it exists. This is a point lookup, because a range scan would step over all recent
    /// versions of the row.
    async fn row(&self, key: &[u8]) -> Result<Vec<Row>, SessionError> {
        self.stored(Query::RowsAt { keys: vec![key.to_vec()] }).await
    }

    /// Reads up to `max` rows of a range. Also returns the key up to which the result is complete.
    async fn rows(&self, from: &[u8], to: &[u8], max: u32) -> Result<(Vec<Row>, Vec<u8>), SessionError> {
        let query = Query::Rows { from: from.to_vec(), to: to.to_vec(), max };
        let rows = self.stored(query).await?;
        let until = match rows.last() {
            Some((last, _)) if rows.len() >= max as usize => {
                let mut after = last.clone();
                after.push(0);
                after
            }
            _ => to.to_vec(),
        };
        Ok((rows, until))
    }

    /// Fetches the inode row that a directory entry refers to, together with the inodes of other entries of
    /// that directory: all that a listing with attributes returns, or those that are most likely to be looked
    /// up next.
    pub(super) async fn fetch_named(
        &self,
        state: MutexGuard<'_, State>,
        missing: (Ino, Vec<u8>),
        query: &Query,
        fetched: &mut Fetched,
    ) -> Result<(), SessionError> {
        let (volume, acked) = (self.info().volume, self.queue.acked());
        let mut entries = self.siblings(&state, query, fetched)?;
        fetched.siblings = None;
        entries.retain(|entry| self.may_cache(entry.ino));
        let mut wanted: Vec<(Ino, Vec<u8>)> = entries
            .iter()
            .map(|entry| (entry.ino, namespace::inode_key(volume, entry.ino)))
            .filter(|(ino, key)| {
                state.cache.group(*ino, acked).is_none_or(|group| group.blocked == 0 && !group.knows(key))
            })
            .collect();
        wanted.push(missing);
        wanted.sort_unstable();
        wanted.dedup();
        let (inodes, keys): (Vec<Ino>, Vec<Vec<u8>>) = wanted.iter().cloned().unzip();
        let directories: Vec<_> = entries
            .iter()
            .filter(|entry| {
                self.shared.is_some()
                    && entry.kind == FileKind::Directory
                    && inodes.binary_search(&entry.ino).is_ok()
            })
            .map(|entry| (entry.ino, namespace::entries_of(volume, entry.ino)))
            .take(SUBDIRECTORIES)
            .collect();

        let first = keys[0].clone();
        let read = async {
            let names =
                try_join_all(directories.iter().map(|(_, (from, to))| self.rows(from, to, FIRST_NAMES)));
            let (rows, names) = join(self.stored(Query::RowsAt { keys }), names).await;
            Ok((rows?, names?))
        };
        let Some((mut state, (rows, names))) =
            self.fetch_unlocked(state, inodes, &first, fetched, read).await?
        else {
            return Ok(());
        };
        let mut rows = rows.into_iter().peekable();
        for (ino, key) in wanted {
            let row = rows.next_if(|(found, _)| *found == key);
            let after = [key.as_slice(), &[0]].concat();
            state.cache.learn(ino, acked, &key, &after, row.into_iter().collect());
        }
        for ((ino, (from, _)), (rows, until)) in directories.iter().zip(names) {
            state.cache.learn(*ino, acked, from, &until, rows);
        }
        Ok(())
    }

    /// The cached entries of a directory whose inodes a lookup or a listing is about to need.
    pub(super) fn siblings(
        &self,
        state: &State,
        query: &Query,
        fetched: &mut Fetched,
    ) -> Result<Vec<DirEntry>, SessionError> {
        if let Some(siblings) = &fetched.siblings {
            return Ok(siblings.clone());
        }
        let (names, walked) = match *query {
            Query::ReadDir { volume, ino, after, max, .. } => {
                (Query::ReadDir { volume, ino, after, max, attrs: false }, None)
            }
            Query::Lookup { volume, parent: ino, .. } => {
                let group = state.cache.group(ino, self.queue.acked());
                let is_walked = group.is_some_and(|group| group.is_looked_up.replace(true));
                let max = if is_walked { FETCH_ROWS } else { FIRST_NAMES };
                // The kernel looks up every name of a shared mount, so each miss continues where the last one ended.
                let walked = group.filter(|_| self.shared.is_some());
                let after = walked.map_or(0, |group| group.prefetched.get());
                (Query::ReadDir { volume, ino, after, max, attrs: false }, walked)
            }
            _ => unreachable!("nothing else asks for the inodes behind names"),
        };
        let entries = match self.answer(state, &names, &[])? {
            Look::Found(Answer::Entries(entries)) => entries,
            _ => Vec::new(),
        };
        if let Some(group) = walked {
            group.prefetched.set(entries.last().map_or(0, |last| last.cookie));
        }
        Ok(fetched.siblings.insert(entries).clone())
    }
}
