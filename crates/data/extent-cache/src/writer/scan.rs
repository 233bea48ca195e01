//! Brings the index up to date with the directory: at the start, and later for what other processes have added or deleted.

use std::cmp::Reverse;
use std::io;
use std::time::Instant;

use super::Writer;
use crate::format::{DATA, INDEX, RECORD, Record, SegmentName};
use crate::policy::Millis;
use crate::relay::Reply;

/// A segment without records is deleted once it has not been written for this long. Until then, its process may be alive.
const ABANDONED: Millis = 60_000;

/// What this process knows about a segment.
#[derive(Clone, Copy)]
pub(super) enum Known {
    /// This process has created it.
    Own,
    /// Another process has. Its index is loaded up to this byte.
    Loaded(u64),
}

impl Writer {
    /// Whether somebody has deleted the directory or its files. One segment tells.
    pub(super) fn seems_emptied(&self) -> bool {
        let is_gone =
            |name| [DATA, INDEX].iter().all(|extension| self.directory.stat(name, extension).is_none());
        self.known.keys().next().copied().is_some_and(is_gone)
    }

    /// Replies [`Reply::Done`] if the index can be trusted.
    pub(super) fn verify(&mut self) -> Reply {
        let began = Instant::now();
        if self.seems_emptied()
            && let Err(error) = self.scan()
        {
            return Reply::Warmed(self.failed(&error));
        }
        self.shared.state.lock().verified = Some(began);
        Reply::Done
    }

    pub(super) fn scan(&mut self) -> io::Result<()> {
        let names = self.directory.list()?;
        let gone: Vec<_> = self.known.keys().filter(|name| !names.contains(name)).copied().collect();
        for name in gone {
            self.forget(name);
        }
        let mut others = Vec::new();
        for name in names {
            let loaded = match self.known.get(&name) {
                Some(Known::Own) => continue,
                Some(Known::Loaded(bytes)) => *bytes,
                None => 0,
            };
            let (len, used) = self.directory.stat(name, INDEX).unwrap_or_default();
            others.push((Reverse(used), name, loaded, len));
            self.note_progress();
        }
        // The most recently used first: they are needed soonest, and they stay if the cache has become smaller.
        others.sort_unstable();
        for (Reverse(used), name, loaded, len) in others {
            // A segment that cannot be deleted must not keep the others from being loaded.
            let result = self.load(name, loaded, len, used).and_then(|()| self.shrink(u64::MAX));
            if let Err(error) = result {
                self.failed(&error);
            }
            self.note_progress();
        }
        Ok(())
    }

    /// Loads the records of an index of `len` bytes that follow the byte `loaded`.
    fn load(&mut self, name: SegmentName, loaded: u64, len: u64, used: Millis) -> io::Result<()> {
        let has_more = len >= loaded + RECORD as u64;
        let index =
            if has_more { self.directory.read_index(name, loaded).unwrap_or_default() } else { Vec::new() };
        let records = Record::decode_all(&index, &self.shared.config.cluster, name);
        let (data, now) = (self.directory.stat(name, DATA), self.shared.now());
        let (bytes, written) = data.unwrap_or_default();
        let is_useless = match has_more {
            // The segment is corrupt, or of another cluster or version.
            true => data.is_none() || (loaded == 0 && records.is_empty()),
            false => (loaded == 0 || data.is_none()) && written.max(used).abs_diff(now) > ABANDONED,
        };
        if is_useless
            || !self.shared.state.lock().policy.extend(name, bytes, &records, used.max(written).min(now))
        {
            return self.delete(name).map(drop);
        }
        self.known.insert(name, Known::Loaded(loaded + (index.len() - index.len() % RECORD) as u64));
        Ok(())
    }
}
