//! Lists in pages, so that only one page of complete objects is in memory at a time.

use std::fmt::Debug;

use kube::Api;
use kube::api::ListParams;
use serde::de::DeserializeOwned;

use super::Trim;

/// The objects in one page.
pub const PAGE: u32 = 250;

/// Passes each object to `take`. All pages show the same instant, which is not before the call.
pub async fn for_each<K>(api: &Api<K>, params: ListParams, mut take: impl FnMut(K)) -> kube::Result<()>
where
    K: Clone + DeserializeOwned + Debug,
{
    let mut params = params.limit(PAGE);
    loop {
        let page = api.list(&params).await?;
        page.items.into_iter().for_each(&mut take);
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(()),
        }
    }
}

/// The objects as a cache would store them.
pub async fn trimmed<K: Trim>(api: &Api<K>, params: ListParams) -> kube::Result<Vec<K>> {
    let mut all = Vec::new();
    let keep = |mut object: K| {
        object.trim();
        all.extend(Some(object).filter(K::is_wanted));
    };
    for_each(api, params, keep).await?;
    Ok(all)
}
