//! The interfaces of an object store.
//!
//! [`ObjectStore`] is all that the tier may use. It has no listing and no conditional PUT. Common stores lack the second or ignore
//! it, and a failed listing must never look like an empty one.
//!
//! | module | has |
//! |---|---|
//! | `backup` | [`BackupStore`]: the listings, versions and locks that volume backups need |
//! | `spec` | the settings of a store, as they are recorded |

mod backup;
mod spec;

use std::ops::Range;
use std::pin::Pin;

pub use backup::{BackupStore, Cursor, DefaultRetention, Depth, Listing, Page, Version};
pub use spec::StoreSpec;

/// What a store answers later. Dropping it does not undo the request.
pub type ObjectFuture<T> = Pin<Box<dyn Future<Output = Result<T, ObjectError>> + Send>>;

/// Why a request failed. A request that only reads fails only with one of the first three kinds.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectError {
    /// The store has answered that there is no such object.
    #[error("the object does not exist")]
    NotFound,
    /// The object exists, but the bytes cannot be had: it is too short, or archived.
    #[error("{0}")]
    Unreadable(String),
    /// The store is away, busy or misconfigured. The text says what to do. A PUT or DELETE may still take effect.
    #[error("{0}")]
    Unavailable(String),
    /// The store accepts the credentials, but denies this change, as under a hold or a policy. Other objects may be allowed.
    #[error("{0}")]
    Denied(String),
    /// The store has refused a PUT because the bucket has reached its quota, or the store has no space.
    #[error("{0}")]
    Full(String),
}

/// What a store does beyond GET, PUT and DELETE. `None` means that the store did not say.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Behavior {
    /// Whether it refuses an upload whose checksum is wrong.
    pub checks_uploads: Option<bool>,
    /// Whether it keeps deleted and replaced objects as noncurrent versions.
    pub is_versioned: Option<bool>,
    /// The lifecycle rules that apply to the prefix.
    pub lifecycle: Option<Lifecycle>,
}

/// What the lifecycle rules of a bucket do to the objects under a prefix.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Lifecycle {
    /// Whether all noncurrent versions are deleted in the end.
    pub expires_noncurrent: bool,
    /// The names of the rules that delete or archive current objects.
    pub harmful_rules: Vec<String>,
    /// The storage classes to which rules move current objects, and which are not known to keep them readable.
    pub unknown_classes: Vec<String>,
}

impl Lifecycle {
    /// What the user must find out about the unknown classes. Only the store's administrator can tell what they do.
    pub fn doubt(&self) -> Option<String> {
        (!self.unknown_classes.is_empty()).then(|| {
            format!(
                "lifecycle rules move objects to a storage class that may make them unreadable, as a cloud tier of \
                 Ceph does; remove the rules unless objects can be read at once from: {}",
                self.unknown_classes.join(", ")
            )
        })
    }
}

/// The objects under one prefix of a bucket.
///
/// A request is repeated for a few seconds after a transient failure, and fails when it makes no progress. So an error means an
/// outage or a lasting fault, and the caller decides whether to wait.
pub trait ObjectStore: Send + Sync + 'static {
    /// Where the objects are, such as `s3://bucket/prefix`.
    fn location(&self) -> String;

    /// Reads an object, or exactly the bytes of a range that is not empty.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>>;

    /// Writes an object as a whole. On success, the store has exactly these bytes.
    ///
    /// An earlier attempt may still arrive after that, so the name must never be used for other bytes.
    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()>;

    /// The same for a name whose content changes. An attempt that may have reached the store is not repeated, so none is left
    /// on its way after a success. After a failure, check again that the object may be replaced.
    fn replace(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.put(name, bytes)
    }

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> ObjectFuture<()>;

    /// Finds out how the store behaves. It may write the object `scratch`, which the caller deletes.
    fn behavior(&self, _scratch: &str) -> ObjectFuture<Behavior> {
        Box::pin(std::future::ready(Ok(Behavior::default())))
    }

    /// Reads only [`Behavior::lifecycle`], and writes nothing.
    fn lifecycle(&self) -> ObjectFuture<Option<Lifecycle>> {
        Box::pin(std::future::ready(Ok(None)))
    }
}
