//! A scan that also returns file data. While the caller consumes one window of entries, a task fetches the next.

use std::collections::VecDeque;

use tokio::task::JoinSet;

use super::{Index, Scan};
use crate::error::joined;
use crate::{Entry, Error, Keys};

/// The size of a window. Each takes about one round trip to the store.
const WINDOW_BYTES: usize = 32 << 20;

/// What an entry counts in a window without its data.
const ENTRY_BYTES: usize = 1 << 10;

/// An entry with the bytes of its slice, which are empty if it has none, or with the damage that prevents reading them.
pub type Loaded = (Entry, Result<Vec<u8>, Error>);

type Window = VecDeque<Result<Loaded, Error>>;

/// A scan of an index with the data of its entries.
pub struct Contents {
    ready: Window,
    /// The task that fetches the next window. There is none after the last.
    fetching: JoinSet<Result<(Window, Option<Scan>), Error>>,
    failed: Option<Error>,
}

impl Index {
    /// As [`Index::scan`], with the file data. Fetching begins at once.
    pub fn contents(&self, keys: Vec<Keys>) -> Contents {
        let mut fetching = JoinSet::new();
        fetching.spawn(fetch(self.scan(keys)));
        Contents { ready: Window::new(), fetching, failed: None }
    }
}

impl Contents {
    /// The next entry. After [`Error::DamagedIndex`] the scan continues behind the damage. Any other error is final.
    pub async fn next(&mut self) -> Result<Option<Loaded>, Error> {
        loop {
            if let Some(loaded) = self.ready.pop_front() {
                return loaded.map(Some);
            }
            let Some(done) = self.fetching.join_next().await else {
                return self.failed.clone().map_or(Ok(None), Err);
            };
            match joined(done).flatten() {
                Ok((window, rest)) => {
                    self.ready = window;
                    if let Some(scan) = rest {
                        self.fetching.spawn(fetch(scan));
                    }
                }
                Err(error) => self.failed = Some(error),
            }
        }
    }
}

/// The next window, and the scan unless it has ended.
async fn fetch(mut scan: Scan) -> Result<(Window, Option<Scan>), Error> {
    let (mut window, mut slices, mut bytes) = (Window::new(), Vec::new(), 0);
    while bytes < WINDOW_BYTES {
        match scan.next().await {
            Ok(None) => break,
            Ok(Some(entry)) => {
                slices.extend(entry.slice());
                bytes += match &entry {
                    Entry::Xattr { value, .. } => value.len(),
                    other => other.slice().map_or(0, |slice| slice.len as usize),
                };
                window.push_back(Ok((entry, Ok(Vec::new()))));
            }
            Err(error) if error.is_damage() => window.push_back(Err(error)),
            Err(error) => return Err(error),
        }
        bytes += ENTRY_BYTES;
    }
    let read = scan.index.reader.read(&slices).await?;
    let with_data = window.iter_mut().flatten().filter(|(entry, _)| entry.slice().is_some());
    with_data.zip(read).for_each(|((_, data), read)| *data = read);
    Ok((window, (bytes >= WINDOW_BYTES).then_some(scan)))
}
