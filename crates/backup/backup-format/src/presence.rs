//! What a listing says about an object, and the recovery of one that is hidden.
//!
//! In a versioned bucket, a deletion or an overwrite leaves the true version behind as a noncurrent one. Readers still find it, but
//! a lifecycle rule deletes it after some days. So a backup that needs it is sound only once that version is current again.

use futures_util::future::try_join_all;
use object::{ObjectError, Version};

use crate::bytes::sha256;
use crate::pack_list::PACK_MAX;
use crate::repository::{Fetched, Source};
use crate::{Error, PackId, Repository};

/// The most objects that are recovered at once. Each may have to be read.
const RECOVERED_AT_ONCE: usize = 4;

/// What the listed versions of one object say about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    /// No version has the right size.
    Absent,
    /// Its current version is as good as any.
    Current,
    /// Its current version has the right size, but another tag than the first. A repeated upload may cause that too.
    Doubtful,
    /// A delete marker or a version of another size hides it.
    Hidden,
    /// It is in an archive.
    Archived,
}

impl Presence {
    /// `versions` are those of one name, oldest first. `size` is the right size, if that is known.
    pub fn of(versions: &[Version], size: Option<u64>) -> Presence {
        let uploads = || versions.iter().filter(|version| !version.is_delete_marker);
        let fits = |version: &&Version| size.is_none_or(|size| version.size == size);
        let (Some(first), Some(last)) = (uploads().find(fits), uploads().next_back()) else {
            return Presence::Absent;
        };
        // Within one second, the order of an upload and a marker is not known.
        let is_deleted = versions.iter().any(|one| one.is_delete_marker && one.uploaded >= last.uploaded);
        if uploads().filter(fits).all(|version| version.is_archived) {
            Presence::Archived
        } else if is_deleted || !fits(&last) {
            Presence::Hidden
        } else if last.etag == first.etag {
            Presence::Current
        } else {
            Presence::Doubtful
        }
    }
}

/// An object whose current version is not the one that was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HiddenObject {
    /// Its name.
    pub name: String,
    /// Its listed versions, oldest first.
    pub versions: Vec<Version>,
    /// The SHA-256 of what was written.
    pub hash: [u8; 32],
}

impl Repository {
    /// Whether the current version of an object has this hash.
    pub(crate) async fn is_current(&self, object: &str, hash: &[u8; 32]) -> Result<bool, Error> {
        let fetched = self.get(&Source::current(object), None).await?;
        Ok(matches!(fetched, Fetched::Bytes(bytes) if sha256(&bytes) == *hash))
    }

    /// Makes the true version of each object the current one again. Returns `false` for an object that has none, or where the store
    /// does not allow it.
    #[border::boxed]
    pub async fn recover(&self, hidden: &[HiddenObject]) -> Result<Vec<bool>, Error> {
        let mut results = Vec::with_capacity(hidden.len());
        for batch in hidden.chunks(RECOVERED_AT_ONCE) {
            let recoveries: Vec<_> = batch.iter().map(|object| self.recover_one(object)).collect();
            results.extend(try_join_all(recoveries).await?);
        }
        Ok(results)
    }

    async fn recover_one(&self, hidden: &HiddenObject) -> Result<bool, Error> {
        let (markers, uploads): (Vec<&Version>, Vec<&Version>) =
            hidden.versions.iter().partition(|version| version.is_delete_marker);
        let (mut overwrites, mut true_bytes) = (Vec::new(), None);
        // An only upload is not read, so undoing the deletion of terabytes downloads nothing.
        if uploads.len() > 1 {
            for version in uploads.iter().rev() {
                true_bytes = self.read_if_true(version, &hidden.hash).await?;
                if true_bytes.is_some() {
                    break;
                }
                overwrites.push(*version);
            }
        }
        if overwrites.len() == uploads.len() {
            return Ok(false);
        }
        let mut is_denied = false;
        for version in markers.into_iter().chain(overwrites) {
            match self.store().remove(version).await {
                Err(ObjectError::Denied(_)) => is_denied = true,
                removed => removed?,
            }
        }
        // A lock may protect the overwrite. A manifest is not uploaded again, which could revive one that another cluster removes.
        let Some(bytes) = true_bytes.filter(|_| is_denied && PackId::of_object(&hidden.name).is_some())
        else {
            return Ok(!is_denied);
        };
        match self.put(&hidden.name, bytes).await {
            Err(Error::Store(ObjectError::Denied(_) | ObjectError::Full(_))) => Ok(false),
            uploaded => uploaded.map(|()| true),
        }
    }

    async fn read_if_true(&self, version: &Version, hash: &[u8; 32]) -> Result<Option<Vec<u8>>, Error> {
        if version.size > PACK_MAX {
            return Ok(None);
        }
        Ok(match self.get(&Source::of(version), None).await? {
            Fetched::Bytes(bytes) if sha256(&bytes) == *hash => Some(bytes),
            _ => None,
        })
    }
}
