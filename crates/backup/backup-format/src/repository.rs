//! The prefix of a bucket with its key, and the versions of its objects.
//!
//! Every object is written once. Whoever steals the credentials can still add newer versions and delete markers, even under Object
//! Lock. So readers ignore delete markers, and take the version whose hash fits. `presence` says why that is not enough.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use codec::RecoveryKey;
use object::{BackupStore, Depth, ObjectError, Version};
use parking_lot::Mutex;
use types::Nanos;

use crate::patience::PatientStore;
use crate::{Error, ManifestName, PackId, Patience, Reader, SeriesId};

/// The volume backups under one prefix of a bucket.
#[derive(Clone)]
pub struct Repository {
    store: Arc<dyn BackupStore>,
    key: RecoveryKey,
    lock: Option<(Duration, Arc<dyn Clock>)>,
    /// The series in which its readers have met damage, each with the packs of which a chunk has wrong bytes in every version.
    pub(crate) corrupt: Arc<Mutex<BTreeMap<SeriesId, BTreeSet<PackId>>>>,
    /// The manifests that its listings have shown behind a delete marker.
    pub(crate) hidden: Arc<Mutex<BTreeSet<ManifestName>>>,
}

/// One place that may have the bytes of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Source {
    pub(crate) object: String,
    /// `None` is the current version.
    pub(crate) version: Option<String>,
}

impl Source {
    pub(crate) fn current(object: &str) -> Source {
        Source { object: object.to_owned(), version: None }
    }

    pub(crate) fn of(version: &Version) -> Source {
        Source { object: version.name.clone(), version: version.id.clone() }
    }
}

/// What a source has returned.
pub(crate) enum Fetched {
    Bytes(Vec<u8>),
    Absent,
    /// It exists, but is too short, too long or archived. The text says which.
    Unreadable(String),
}

impl Repository {
    /// A repository whose marker nobody has checked.
    pub(crate) fn unchecked(store: Arc<dyn BackupStore>, key: RecoveryKey) -> Repository {
        Repository { store, key, lock: None, corrupt: Arc::default(), hidden: Arc::default() }
    }

    /// Makes each pack and manifest that is uploaded from now on immutable for `span`.
    #[must_use]
    pub fn with_lock(self, span: Duration, clock: Arc<dyn Clock>) -> Repository {
        Repository { lock: Some((span, clock)), ..self }
    }

    /// Makes its requests wait through outages of the store.
    #[must_use]
    pub fn with_patience(self, patience: Arc<Patience>) -> Repository {
        Repository { store: Arc::new(PatientStore { store: self.store, patience }), ..self }
    }

    /// Its store.
    pub fn store(&self) -> &Arc<dyn BackupStore> {
        &self.store
    }

    /// Its key.
    pub fn key(&self) -> &RecoveryKey {
        &self.key
    }

    /// A reader of the chunks of one series, with empty caches.
    pub fn reader(&self, series: SeriesId) -> Reader {
        Reader::new(self.clone(), series)
    }

    pub(crate) async fn put(&self, object: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let until = self.lock.as_ref().map(|(span, clock)| {
            Nanos(clock.now().0.saturating_add(i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)))
        });
        Ok(self.store.put_locked(object, bytes, until).await?)
    }

    /// Fails only if the store is unavailable.
    pub(crate) async fn get(&self, source: &Source, range: Option<Range<u64>>) -> Result<Fetched, Error> {
        let request = match &source.version {
            Some(version) => self.store.get_version(&source.object, version, range),
            None => self.store.get(&source.object, range),
        };
        match request.await {
            Ok(bytes) => Ok(Fetched::Bytes(bytes)),
            Err(ObjectError::NotFound) => Ok(Fetched::Absent),
            Err(ObjectError::Unreadable(why)) => Ok(Fetched::Unreadable(why)),
            Err(error) => Err(error.into()),
        }
    }

    /// The versions under a prefix, without delete markers. Those of one name come oldest first, so ours precedes any forged one.
    pub(crate) async fn versions(&self, prefix: &str) -> Result<Vec<Version>, Error> {
        let mut versions = self.store.list(prefix, Depth::All).await?.versions;
        versions.retain(|version| !version.is_delete_marker);
        Ok(versions)
    }

    /// Reads a small object of unknown size: the first of its listed `versions` that `is_right` accepts. A version of more than
    /// `size_max` bytes is not fetched. If the listing lacks the object, it is fetched by name, because a listing may be incomplete.
    pub(crate) async fn get_small(
        &self,
        object: &str,
        versions: &[Version],
        size_max: usize,
        is_right: &mut (dyn FnMut(&[u8]) -> bool + Send),
    ) -> Result<Vec<u8>, Error> {
        let listed: Vec<&Version> = versions.iter().filter(|version| version.name == object).collect();
        let mut sources: Vec<Source> =
            listed.iter().filter(|version| version.size <= size_max as u64).map(|v| Source::of(v)).collect();
        let mut why = (sources.len() < listed.len()).then(|| "it is too large".to_owned());
        if listed.is_empty() {
            sources.push(Source::current(object));
        }
        for source in &sources {
            match self.get(source, None).await? {
                Fetched::Bytes(bytes) if is_right(&bytes) => return Ok(bytes),
                Fetched::Bytes(_) => why = Some(WRONG_HASH.to_owned()),
                Fetched::Unreadable(text) => why = Some(text),
                Fetched::Absent => {}
            }
        }
        Err(lost(object, why))
    }
}

/// Why bytes are refused that differ from those that were written.
pub(crate) const WRONG_HASH: &str = "its checksum is wrong";

/// The error for an object that no source could provide. `why` is `None` if none of them exists.
pub(crate) fn lost(object: &str, why: Option<String>) -> Error {
    match why {
        Some(why) => Error::damaged(object, why),
        None => Error::Missing { object: object.to_owned() },
    }
}
