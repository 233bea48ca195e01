//! What volume backups need beyond [`ObjectStore`]: listings, versions and Object Lock.
//!
//! A versioned bucket keeps every upload of a name as a version. There, a plain DELETE only adds a *delete marker*, which hides the
//! name from a plain GET and frees nothing. Object Lock protects versions, not names, so a locked object can still be hidden or
//! overwritten. Backups therefore read, lock and delete by version.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use types::Nanos;

use crate::{ObjectError, ObjectFuture, ObjectStore};

/// One upload of an object, or a delete marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// The name below the store's prefix.
    pub name: String,
    /// `None` if the store has no version listings, or the credentials may not use them. Then only current objects are listed.
    /// A bucket without versioning gives every object the ID `null`.
    pub id: Option<String>,
    /// Its length in bytes.
    pub size: u64,
    /// When the store received it, by the store's clock. Some stores round to seconds.
    pub uploaded: Nanos,
    /// The store's tag for the content. Equal content may have different tags.
    pub etag: String,
    /// Whether it is a delete marker, which has no content.
    pub is_delete_marker: bool,
    /// Whether its storage class is an archive, from which it must be restored before it can be read.
    pub is_archived: bool,
}

/// The lock that a bucket gives to each upload that has none of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DefaultRetention {
    /// How long it lasts.
    pub period: Duration,
    /// Whether it is in governance mode, which users with a special permission can override.
    pub is_governance: bool,
}

/// How far a listing descends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Depth {
    /// Names with a slash after the prefix are listed only as their folder.
    Folder,
    /// All names.
    All,
}

/// The objects whose names begin with a prefix.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    /// Versions and delete markers.
    pub versions: Vec<Version>,
    /// With [`Depth::Folder`]: the names of the folders, which begin with the prefix and end with a slash.
    pub folders: Vec<String>,
    /// Whether it has only current objects, because the credentials may not list versions.
    pub are_versions_denied: bool,
}

/// Where a listing continues. Only the store that has returned it understands it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cursor {
    /// In a listing of versions: after this key and this version.
    Versions(String, Option<String>),
    /// In a listing of current objects: at this token.
    Objects(String),
}

/// A part of a listing. It may be empty although more follows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// Its entries. The uploads of a name come newest first.
    pub listing: Listing,
    /// `None` on the last page.
    pub next: Option<Cursor>,
}

/// An object store that can hold volume backups. All locks are retention dates in compliance mode, which nobody can shorten.
pub trait BackupStore: ObjectStore {
    /// Lists one page of the versions whose names begin with `prefix`.
    fn list_page(&self, prefix: &str, depth: Depth, after: Option<Cursor>) -> ObjectFuture<Page>;

    /// As [`ObjectStore::get`], but reads this version even if it is hidden.
    fn get_version(&self, name: &str, id: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>>;

    /// As [`ObjectStore::put`], with a lock until this time, if one is given. A repeated attempt may leave several equal versions.
    /// A bucket without Object Lock answers with [`ObjectError::Denied`], but some stores ignore the lock.
    fn upload(&self, name: &str, bytes: Bytes, until: Option<Nanos>) -> ObjectFuture<()>;

    /// The same for bytes that the caller does not keep.
    fn put_locked(&self, name: &str, bytes: Vec<u8>, until: Option<Nanos>) -> ObjectFuture<()> {
        self.upload(name, bytes.into(), until)
    }

    /// Deletes a version or a delete marker for good, if it exists. A lock causes [`ObjectError::Denied`].
    fn delete_version(&self, name: &str, id: &str) -> ObjectFuture<()>;

    /// When the lock of a version ends or has ended; `None` if it has none in compliance mode.
    fn locked_until(&self, name: &str, id: &str) -> ObjectFuture<Option<Nanos>>;

    /// Locks a version until this time. If its lock ends later already, the answer is [`ObjectError::Denied`].
    ///
    /// A lock in governance mode, which only others set, is extended in that mode if the credentials may not change it.
    fn extend_lock(&self, name: &str, id: &str, until: Nanos) -> ObjectFuture<()>;

    /// Whether the bucket has Object Lock; `None` if the store does not say.
    fn has_object_lock(&self) -> ObjectFuture<Option<bool>>;

    /// The bucket's default retention; `None` if it has none, or the store does not say.
    fn default_retention(&self) -> ObjectFuture<Option<DefaultRetention>>;
}

impl dyn BackupStore {
    /// Lists all pages. The result is sorted by name, and the versions of a name come oldest first.
    pub async fn list(&self, prefix: &str, depth: Depth) -> Result<Listing, ObjectError> {
        let (mut all, mut after) = (Listing::default(), None);
        loop {
            let page = self.list_page(prefix, depth, after.clone()).await?;
            all.versions.extend(page.listing.versions);
            all.folders.extend(page.listing.folders);
            all.are_versions_denied |= page.listing.are_versions_denied;
            match page.next {
                None => break,
                next if next == after => {
                    return Err(ObjectError::Unavailable("the store repeats a page of a listing".into()));
                }
                next => after = next,
            }
        }
        // The sort is stable, so uploads within one second keep the order that the store gave them.
        all.versions.reverse();
        all.versions.sort_by(|a, b| (&a.name, a.uploaded).cmp(&(&b.name, b.uploaded)));
        all.folders.sort_unstable();
        all.folders.dedup();
        Ok(all)
    }

    /// Reads a listed version.
    pub async fn read(&self, version: &Version, range: Option<Range<u64>>) -> Result<Vec<u8>, ObjectError> {
        match &version.id {
            Some(id) => self.get_version(&version.name, id, range).await,
            None => self.get(&version.name, range).await,
        }
    }

    /// Deletes a listed version.
    pub async fn remove(&self, version: &Version) -> Result<(), ObjectError> {
        match &version.id {
            Some(id) => self.delete_version(&version.name, id).await,
            None => self.delete(&version.name).await,
        }
    }

    /// Deletes all versions of one name. If some are denied, it deletes the others and then fails.
    pub async fn purge(&self, name: &str) -> Result<(), ObjectError> {
        let mut outcome = Ok(());
        for version in self.list(name, Depth::All).await?.versions {
            if version.name == name {
                match self.remove(&version).await {
                    Err(denied @ ObjectError::Denied(_)) => outcome = Err(denied),
                    removed => removed?,
                }
            }
        }
        outcome
    }
}
