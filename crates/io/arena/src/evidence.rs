//! Makes FUSE writes idempotent across an engine failover.
//!
//! The kernel resends unanswered requests to the new engine. A request's last record proves that it was
//! already applied. If that record is committed before the reply is sent, it is hidden from reads but kept.
//! Otherwise the resent write would be applied again, on top of newer data.

use std::collections::HashMap;

use crate::index::Record;

/// The FUSE write requests that the kernel may still resend, by unique ID.
#[derive(Debug, Default)]
pub(crate) struct Evidence(HashMap<u64, Awaited>);

#[derive(Debug)]
struct Awaited {
    /// Whether the request was received by an earlier engine.
    is_found: bool,
    /// The request's record once it is committed. There are several if the request was repeated.
    mapped: Vec<Record>,
}

impl Evidence {
    /// Starts tracking a request whose last record has been stored.
    pub(crate) fn begin(&mut self, unique: u64, is_found: bool) {
        if unique != 0 {
            self.0.entry(unique).or_insert(Awaited { is_found, mapped: Vec::new() });
        }
    }

    /// Keeps the committed records whose requests may be resent, and returns the others, which can be freed.
    pub(crate) fn keep(&mut self, mut mapped: Vec<Record>) -> Vec<Record> {
        mapped.retain(|record| match self.0.get_mut(&record.unique) {
            Some(awaited) => {
                awaited.mapped.push(*record);
                false
            }
            None => true,
        });
        mapped
    }

    /// Returns the committed record that is kept for a request.
    pub(crate) fn find(&self, unique: u64) -> Option<Record> {
        self.0.get(&unique)?.mapped.last().copied()
    }

    /// Stops tracking a request that cannot be resent. Returns its committed records, which can now be freed.
    pub(crate) fn end(&mut self, unique: u64) -> Vec<Record> {
        self.0.remove(&unique).map(|awaited| awaited.mapped).unwrap_or_default()
    }

    /// Stops tracking all requests from earlier engines except those in `but`. Returns the records that can
    /// now be freed.
    pub(crate) fn end_found(&mut self, but: &[u64]) -> Vec<Record> {
        let ended = self.0.extract_if(|unique, awaited| awaited.is_found && !but.contains(unique));
        ended.flat_map(|(_, awaited)| awaited.mapped).collect()
    }
}
