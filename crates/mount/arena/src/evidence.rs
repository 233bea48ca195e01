//! What shows that a write was run, for as long as its request may come again.
//!
//! It is the request's last record. Mapped while its reply is not out, the record shows no more and stays all the same:
//! run again, the write would lie above what was written since.

use std::collections::HashMap;

use crate::index::Record;

/// The requests that may come again.
#[derive(Debug, Default)]
pub(crate) struct Evidence(HashMap<u64, Awaited>);

#[derive(Debug)]
struct Awaited {
    /// It was brought by an engine before this one.
    is_found: bool,
    /// Its record, once that is mapped; several if it was repeated.
    mapped: Vec<Record>,
}

impl Evidence {
    /// A request's last record is there.
    pub(crate) fn begin(&mut self, unique: u64, is_found: bool) {
        if unique != 0 {
            self.0.entry(unique).or_insert(Awaited { is_found, mapped: Vec::new() });
        }
    }

    /// Of records that are mapped, keeps those that are evidence, and answers the others.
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

    /// The record of a request that is mapped already.
    pub(crate) fn find(&self, unique: u64) -> Option<Record> {
        self.0.get(&unique)?.mapped.last().copied()
    }

    /// A request does not come again. Answers what of it is mapped: that can go.
    pub(crate) fn end(&mut self, unique: u64) -> Vec<Record> {
        self.0.remove(&unique).map(|awaited| awaited.mapped).unwrap_or_default()
    }

    /// No request of an earlier engine comes again but these. Answers the records that can go.
    pub(crate) fn end_found(&mut self, but: &[u64]) -> Vec<Record> {
        let ended = self.0.extract_if(|unique, awaited| awaited.is_found && !but.contains(unique));
        ended.flat_map(|(_, awaited)| awaited.mapped).collect()
    }
}
