//! The keys that encrypt blobs.
//!
//! New blobs get the key that is derived from the current recovery key. A replicated record keeps every key that a blob may have,
//! so a change of the recovery key uploads no file data. The roots repeat the record, for restored metadata that is older than a key.

use types::{BlobKey, Feature};

use super::{Shared, Trouble};
use crate::objects::Slot;
use crate::recovery_point::BlobKeys;

const RECORD: &str = "bucket/keys";

impl Shared {
    fn current_key(&self) -> BlobKey {
        self.parts.key.blob_key(self.parts.bucket.cluster.as_bytes())
    }

    pub(super) fn recorded_keys(&self) -> BlobKeys {
        self.parts.driver.record(RECORD).unwrap_or_default()
    }

    /// The keys that blobs may have, the current one first.
    pub(super) fn blob_keys(&self) -> Vec<BlobKey> {
        let (current, recorded) = (self.current_key(), self.recorded_keys());
        std::iter::once(current).chain(recorded.keys().filter(|key| *key != current)).collect()
    }

    /// The key for a new blob, which is durable on return; `None` until the feature level first encrypts blobs. Restored
    /// metadata may have a lower level than its bucket has seen.
    pub(super) async fn upload_key(&self) -> Result<Option<BlobKey>, Trouble> {
        let recorded = self.recorded_keys();
        let encrypts = !recorded.is_empty() || self.parts.driver.has(Feature::EncryptedBlobs);
        let key = encrypts.then(|| self.current_key());
        self.record_keys(recorded, key.as_slice()).await?;
        Ok(key)
    }

    /// Records the keys that the blobs in the prefix may have. Call it before the rows learn of any of those blobs, which would
    /// count as lost on a mover without their key.
    pub(super) async fn adopt_keys(&self, roots: &[Slot]) -> Result<(), Trouble> {
        let mut found = Vec::new();
        for slot in roots {
            if let Slot::Root(root) = slot
                && root.cluster == self.parts.bucket.cluster
            {
                found.extend(root.blob_keys.keys());
            }
        }
        if self.record_keys(self.recorded_keys(), &found).await? {
            self.ask_movers().await;
        }
        self.upload_key().await.map(drop)
    }

    /// Adds `keys` to the `recorded` ones. Returns whether any of them was new.
    async fn record_keys(&self, mut recorded: BlobKeys, keys: &[BlobKey]) -> Result<bool, Trouble> {
        if !recorded.add(keys) {
            return Ok(false);
        }
        let saved = self.parts.driver.put_record(RECORD, &recorded).await;
        saved.map(|()| true).map_err(|error| Trouble::Passing(error.to_string()))
    }
}
