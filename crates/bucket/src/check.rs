//! Tries every request that Holdfast sends to a bucket.

use object::{ObjectError, ObjectStore};
use uuid::Uuid;

use crate::objects;

/// A bucket that works.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Checked {
    /// The cluster that owns the prefix.
    pub owner: Option<Uuid>,
}

/// Writes, reads and deletes an object of its own. The error names the request that has failed, and says what to do.
pub async fn check(store: &dyn ObjectStore) -> Result<Checked, String> {
    let failed = |request: &'static str| move |error: ObjectError| format!("cannot {request}: {error}");
    let owner = objects::owner(store).await.map_err(failed("read an object"))?.map(|owner| owner.cluster);
    let (name, content) = (format!("check/{}", Uuid::new_v4()), b"written by holdfast bucket check");
    store.put(&name, content.to_vec()).await.map_err(failed("write an object"))?;
    let read = store.get(&name, Some(8..10)).await;
    let deleted = store.delete(&name).await;
    if read.map_err(failed("read a part of an object"))? != content[8..10] {
        return Err("the store does not return an object as it was written".into());
    }
    deleted.map_err(failed("delete an object"))?;
    match store.get(&name, None).await {
        Err(ObjectError::NotFound) => Ok(Checked { owner }),
        Err(error) => Err(failed("look for a missing object")(error)),
        Ok(_) => Err("the store still returns an object that was deleted".into()),
    }
}
