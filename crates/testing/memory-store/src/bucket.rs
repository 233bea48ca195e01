//! The content of a bucket, and how S3 treats its versions and locks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use object::{Cursor, DefaultRetention, Depth, ObjectError, Page, Version};
use types::Nanos;

/// What a bucket can do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// It has no versioning. Its objects are listed as the version `null`.
    Plain,
    /// It has no versioning, and its store has no version listings.
    NoVersionListing,
    /// It has versioning, but no Object Lock.
    Versioned,
    /// It has versioning and Object Lock.
    Locking,
}

/// One version.
#[derive(Clone)]
pub(crate) struct Stored {
    id: String,
    /// `None` for a delete marker.
    pub(crate) bytes: Option<Arc<Vec<u8>>>,
    etag: u32,
    uploaded: Nanos,
    locked_until: Option<Nanos>,
    pub(crate) is_archived: bool,
}

impl Stored {
    pub(crate) fn size(&self) -> u64 {
        self.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64)
    }
}

#[derive(Clone)]
pub(crate) struct Bucket {
    pub(crate) kind: Kind,
    /// The versions of each name, oldest first. No list is empty.
    pub(crate) objects: BTreeMap<String, Vec<Stored>>,
    pub(crate) quota: Option<u64>,
    pub(crate) harmful_rules: Vec<String>,
    pub(crate) default_retention: Option<DefaultRetention>,
    /// A shorter lock is denied.
    pub(crate) least_lock: Duration,
    uploads: u64,
}

fn denied<T>(why: &str) -> Result<T, ObjectError> {
    Err(ObjectError::Denied(why.into()))
}

impl Bucket {
    pub(crate) fn new(kind: Kind) -> Bucket {
        Bucket {
            kind,
            objects: BTreeMap::new(),
            quota: None,
            harmful_rules: Vec::new(),
            default_retention: None,
            least_lock: Duration::ZERO,
            uploads: 0,
        }
    }

    pub(crate) fn is_versioned(&self) -> bool {
        matches!(self.kind, Kind::Versioned | Kind::Locking)
    }

    pub(crate) fn usage(&self) -> u64 {
        self.objects.values().flatten().map(Stored::size).sum()
    }

    /// The version with this ID, or the current one.
    fn find(&mut self, name: &str, id: Option<&str>) -> Result<&mut Stored, ObjectError> {
        let versions = self.objects.get_mut(name).ok_or(ObjectError::NotFound)?;
        let found = versions.iter_mut().rfind(|stored| id.is_none_or(|id| id == stored.id));
        found.filter(|stored| stored.bytes.is_some()).ok_or(ObjectError::NotFound)
    }

    pub(crate) fn get(
        &mut self,
        name: &str,
        id: Option<&str>,
        range: Option<Range<u64>>,
    ) -> Result<Vec<u8>, ObjectError> {
        let stored = self.find(name, id)?;
        if stored.is_archived {
            return Err(ObjectError::Unreadable("the object is archived".into()));
        }
        let bytes = stored.bytes.as_ref().expect("delete markers are not found");
        assert!(range.as_ref().is_none_or(|range| !range.is_empty()), "an empty range of {name}");
        let range = range.map_or(0..bytes.len(), |range| range.start as usize..range.end as usize);
        let too_short = || ObjectError::Unreadable("the object is shorter than it was written".into());
        bytes.get(range).map(<[u8]>::to_vec).ok_or_else(too_short)
    }

    fn check_lock(&self, until: Nanos, now: Nanos) -> Result<(), ObjectError> {
        match self.kind {
            Kind::Locking if until.0 > now.0 + self.least_lock.as_nanos() as i64 => Ok(()),
            Kind::Locking => denied("the lock would end too soon"),
            _ => denied("the bucket has no Object Lock"),
        }
    }

    pub(crate) fn put(
        &mut self,
        name: &str,
        bytes: Vec<u8>,
        until: Option<Nanos>,
        now: Nanos,
    ) -> Result<(), ObjectError> {
        until.map_or(Ok(()), |until| self.check_lock(until, now))?;
        if self.quota.is_some_and(|quota| self.usage() + bytes.len() as u64 > quota) {
            return Err(ObjectError::Full("the bucket is full".into()));
        }
        self.add(name, Some(bytes), until, now);
        Ok(())
    }

    /// Adds a version. Without bytes, this is a plain DELETE.
    pub(crate) fn add(
        &mut self,
        name: &str,
        bytes: Option<Vec<u8>>,
        locked_until: Option<Nanos>,
        now: Nanos,
    ) {
        self.uploads += 1;
        // The IDs sort as the uploads do, so a listing can continue after one that was deleted.
        let mut id = format!("v{:012}", self.uploads);
        if !self.is_versioned() {
            self.objects.remove(name);
            id = "null".into();
            if bytes.is_none() {
                return;
            }
        }
        let etag = bytes.as_deref().map_or(0, checksum::crc32c);
        let stored =
            Stored { id, bytes: bytes.map(Arc::new), etag, uploaded: now, locked_until, is_archived: false };
        self.objects.entry(name.into()).or_default().push(stored);
    }

    pub(crate) fn delete_version(&mut self, name: &str, id: &str, now: Nanos) -> Result<(), ObjectError> {
        let Some(versions) = self.objects.get_mut(name) else { return Ok(()) };
        if versions.iter().any(|stored| stored.id == id && stored.locked_until > Some(now)) {
            return denied("a retention period protects the object");
        }
        versions.retain(|stored| stored.id != id);
        if versions.is_empty() {
            self.objects.remove(name);
        }
        Ok(())
    }

    /// Deletes the noncurrent versions that are not locked, and the delete markers that then hide nothing.
    pub(crate) fn expire_noncurrent(&mut self, now: Nanos) {
        self.objects.retain(|_, versions| {
            let current = versions.pop();
            versions.retain(|stored| stored.locked_until > Some(now));
            let hides = !versions.is_empty();
            versions.extend(current.filter(|current| hides || current.bytes.is_some()));
            !versions.is_empty()
        });
    }

    pub(crate) fn locked_until(&mut self, name: &str, id: &str) -> Result<Option<Nanos>, ObjectError> {
        Ok(self.find(name, Some(id))?.locked_until)
    }

    pub(crate) fn extend_lock(
        &mut self,
        name: &str,
        id: &str,
        until: Nanos,
        now: Nanos,
    ) -> Result<(), ObjectError> {
        self.check_lock(until, now)?;
        let stored = self.find(name, Some(id))?;
        if stored.locked_until > Some(until) {
            return denied("a lock cannot be shortened");
        }
        stored.locked_until = Some(until);
        Ok(())
    }

    /// At most `limit` entries, without the names that are hidden.
    pub(crate) fn list(
        &self,
        prefix: &str,
        depth: Depth,
        after: Option<Cursor>,
        limit: usize,
        is_hidden: &dyn Fn(&str) -> bool,
    ) -> Page {
        let (last, last_id) = match after {
            Some(Cursor::Versions(name, id)) => (name, id),
            Some(Cursor::Objects(_)) | None => (String::new(), None),
        };
        let names = self.objects.range(prefix.max(last.as_str()).to_owned()..);
        let names =
            names.take_while(|(name, _)| name.starts_with(prefix)).filter(|(name, _)| !is_hidden(name));
        let (mut page, mut position) = (Page::default(), None);
        for (name, stored) in names.flat_map(|(name, all)| all.iter().rev().map(move |stored| (name, stored)))
        {
            let slash = name[prefix.len()..].find('/').filter(|_| depth == Depth::Folder);
            let folder = slash.map(|slash| &name[..=prefix.len() + slash]);
            let was_listed = match folder {
                Some(folder) => {
                    folder == last || page.listing.folders.last().is_some_and(|last| last == folder)
                }
                None => *name == last && last_id.as_ref().is_none_or(|id| stored.id >= *id),
            };
            if was_listed {
                continue;
            }
            if page.listing.versions.len() + page.listing.folders.len() == limit {
                page.next = position;
                break;
            }
            position = Some(match folder {
                Some(folder) => {
                    page.listing.folders.push(folder.into());
                    Cursor::Versions(folder.into(), None)
                }
                None => {
                    page.listing.versions.push(Version {
                        name: name.clone(),
                        id: (self.kind != Kind::NoVersionListing).then(|| stored.id.clone()),
                        size: stored.size(),
                        uploaded: stored.uploaded,
                        etag: stored.etag.to_string(),
                        is_delete_marker: stored.bytes.is_none(),
                        is_archived: stored.is_archived,
                    });
                    Cursor::Versions(name.clone(), Some(stored.id.clone()))
                }
            });
        }
        page
    }
}
