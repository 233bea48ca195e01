//! The sorted names of a directory, or as many of them as fit in memory.

use std::collections::BTreeSet;
use std::ops::Bound;

/// The memory for a name besides its bytes.
const NAME_OVERHEAD: usize = 32;

/// All names of a directory in some range. The name of a subdirectory ends in a slash, so it sorts like its keys.
pub(super) struct Window {
    /// The inclusive start of the range.
    start: Vec<u8>,
    /// Its exclusive end, unless it reaches the end of the directory.
    end: Option<Box<[u8]>>,
    names: BTreeSet<Box<[u8]>>,
    bytes: usize,
    bytes_max: usize,
}

impl Window {
    pub(super) fn new(bytes_max: usize) -> Window {
        Window { start: Vec::new(), end: None, names: BTreeSet::new(), bytes: 0, bytes_max }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.names.len()
    }

    fn covers(&self, name: &[u8]) -> bool {
        self.start.as_slice() <= name && self.end.as_deref().is_none_or(|end| name < end)
    }

    /// Adds a name. A full window gives up its names before `needed`, and then its last ones.
    pub(super) fn add(&mut self, name: &str, needed: &[u8]) {
        if self.covers(name.as_bytes()) && self.names.insert(name.as_bytes().into()) {
            self.bytes += name.len() + NAME_OVERHEAD;
        }
        if self.bytes > self.bytes_max && self.start.as_slice() < needed {
            (self.start, self.names) = (needed.to_vec(), self.names.split_off(needed));
            self.bytes = self.names.iter().map(|name| name.len() + NAME_OVERHEAD).sum();
        }
        while self.bytes > self.bytes_max
            && self.names.len() > 1
            && let Some(last) = self.names.pop_last()
        {
            self.bytes -= last.len() + NAME_OVERHEAD;
            self.end = Some(last);
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        if self.names.remove(name.as_bytes()) {
            self.bytes -= name.len() + NAME_OVERHEAD;
        }
    }

    /// Up to `count` names from `start`. `None` if the window cannot tell which name comes next.
    pub(super) fn names(&self, start: &[u8], count: usize) -> Option<Vec<String>> {
        let rest = self.names.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
        let names: Vec<_> = rest.take(count).map(|name| String::from_utf8_lossy(name).into_owned()).collect();
        (self.covers(start) && (!names.is_empty() || self.end.is_none())).then_some(names)
    }
}
