//! Empties the cache of this process on request.

use extent_cache::ExtentCache;
use status::cache::{Dropped, Relayed};
use types::VolumeId;

/// Deletes the cached data of one volume or of all. `None` if there is no cache.
pub async fn empty(cache: Option<ExtentCache>, node: &str, volume: Option<VolumeId>) -> Option<Dropped> {
    let cache = cache?;
    tracing::info!(?volume, "emptying the cache on request");
    Some(Dropped::of(node, cache.drop_volume(volume).await))
}

/// Handles a request of the leader, and returns the reply. `None` if the request is not about the cache.
pub async fn relayed(cache: Option<ExtentCache>, request: &[u8]) -> Option<Vec<u8>> {
    let Relayed::DropCache { volume } = serde_json::from_slice(request).ok()?;
    // The leader knows whom it has asked.
    let dropped = empty(cache, "", volume.map(VolumeId)).await;
    Some(serde_json::to_vec(&dropped).expect("a reply serializes to JSON"))
}
