//! How a page names its listing, so that the next page can reuse the directories that a gateway has sorted for it.
//!
//! A directory that was read after a listing began has all keys that the listing must show. The gateway that served the
//! first page knows that time. Any other takes the time at which it first saw the listing, so no clocks are compared.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use parking_lot::Mutex;

use crate::bucket::listing::Listed;

/// The listings of other gateways that are remembered.
const FOREIGN_MAX: usize = 1024;

/// Separates the key from the listing's name in a marker. Nearly all characters of keys sort after it.
const MARKER_TAG: &str = "!holdfast-";

/// A directory with fewer names is cheap to read again, so its markers are plain keys.
const LARGE_DIRECTORY: usize = 1000;

/// The process that served a listing's first page, and the nanoseconds since its start.
type Name = (u64, u64);

/// A listing in progress.
#[derive(Clone, Copy)]
pub(super) struct Listing {
    name: Name,
    /// When it began, or some later time.
    pub(super) began: Instant,
}

pub(super) struct Continuations {
    boot: u64,
    started: Instant,
    /// The most recently used comes first.
    foreign: Mutex<VecDeque<Listing>>,
}

impl Continuations {
    pub(super) fn new(boot: u64) -> Continuations {
        Continuations { boot, started: Instant::now(), foreign: Mutex::default() }
    }

    pub(super) fn begin(&self) -> Listing {
        let began = Instant::now();
        Listing { name: (self.boot, began.duration_since(self.started).as_nanos() as u64), began }
    }

    fn resume(&self, boot: &str, nanos: &str) -> Option<Listing> {
        let (name, now): (Name, _) = ((boot.parse().ok()?, nanos.parse().ok()?), Instant::now());
        if name.0 == self.boot {
            let began = self.started.checked_add(Duration::from_nanos(name.1));
            return Some(Listing { name, began: began.map_or(now, |began| began.min(now)) });
        }
        let mut foreign = self.foreign.lock();
        let known = foreign.iter().position(|listing| listing.name == name).and_then(|at| foreign.remove(at));
        let listing = known.unwrap_or(Listing { name, began: now });
        foreign.truncate(FOREIGN_MAX - 1);
        foreign.push_front(listing);
        Some(listing)
    }

    /// The listing of a continuation token, and its last key.
    pub(super) fn parse_token(&self, token: &str) -> Option<(Listing, String)> {
        let text = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(token).ok()?).ok()?;
        let mut fields = text.splitn(3, ' ');
        let (boot, nanos, key) = (fields.next()?, fields.next()?, fields.next()?);
        Some((self.resume(boot, nanos)?, key.to_owned()))
    }

    /// The listing that a marker of version 1 names, or else a new one.
    pub(super) fn of_marker(&self, marker: &str) -> Listing {
        let name = marker.rsplit_once(MARKER_TAG).and_then(|(_, name)| name.split_once('-'));
        name.and_then(|(boot, nanos)| self.resume(boot, nanos)).unwrap_or_else(|| self.begin())
    }
}

impl Listing {
    /// The token for the next page.
    pub(super) fn token(&self, listed: &Listed) -> Option<String> {
        let ((boot, nanos), key) = (self.name, &listed.page.next()?.key);
        Some(BASE64_URL_SAFE_NO_PAD.encode(format!("{boot} {nanos} {key}")))
    }

    /// The marker for the next page. It sorts between this page and the next, so every gateway can take it for a key.
    pub(super) fn marker(&self, listed: &Listed) -> Option<String> {
        let ((boot, nanos), key) = (self.name, &listed.page.next()?.key);
        let marker = format!("{key}{MARKER_TAG}{boot}-{nanos}");
        let is_between = listed.following.as_ref().is_some_and(|following| marker < *following);
        Some(if is_between && listed.largest_directory >= LARGE_DIRECTORY { marker } else { key.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::{Continuations, LARGE_DIRECTORY};
    use crate::bucket::listing::{Item, Listed, Page};

    fn listed(last: &str, following: &str, largest_directory: usize) -> Listed {
        let page = Page { items: vec![Item { key: last.to_owned(), object: None }], is_truncated: true };
        Listed { page, following: Some(following.to_owned()), largest_directory }
    }

    #[test]
    fn a_listing_begins_once_for_each_gateway() {
        let (first, second, page) =
            (Continuations::new(1), Continuations::new(2), listed("a b", "c", LARGE_DIRECTORY));
        let listing = first.begin();
        let (seen, key) = second.parse_token(&listing.token(&page).unwrap()).unwrap();
        assert!(key == "a b" && seen.began >= listing.began);
        let (token, marker) = (seen.token(&page).unwrap(), seen.marker(&page).unwrap());
        for (gateway, began) in [(&first, listing.began), (&second, seen.began)] {
            assert_eq!(gateway.parse_token(&token).unwrap().0.began, began);
            assert_eq!(gateway.of_marker(&marker).began, began);
        }
    }

    #[test]
    fn a_marker_skips_no_key() {
        let listing = Continuations::new(1).begin();
        let marker = |following, size| listing.marker(&listed("a", following, size)).unwrap();
        assert!(marker("a0", LARGE_DIRECTORY).starts_with("a!"));
        assert_eq!([marker("a b", LARGE_DIRECTORY), marker("a0", LARGE_DIRECTORY - 1)], ["a", "a"]);
    }
}
