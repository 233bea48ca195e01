//! Finds the present inode whose storage policy applies to arriving data: the file itself, or the nearest directory that exists.

use std::collections::BTreeMap;

use types::Ino;

use crate::algorithm::content::Content;
use crate::algorithm::error::Result;
use crate::algorithm::ledger::{ARRIVALS, Arrival};
use crate::algorithm::protocol::Id;

/// The most new directories that are followed upward. The peer may have sent a cycle.
const DEPTH_MAX: usize = 256;

/// That inode for each staged file of a page. The root stands in for a directory that a later page brings.
pub(super) async fn places(content: Content<'_>, page: &BTreeMap<Id, Arrival>) -> Result<BTreeMap<Ino, Ino>> {
    let (mut places, mut known) = (BTreeMap::new(), BTreeMap::new());
    if !content.site.storage.has_path_policies() {
        return Ok(places);
    }
    for (id, arrival) in page {
        let Some(staged) = arrival.staged else { continue };
        let (mut chain, mut id) = (Vec::new(), *id);
        let place = loop {
            if known.contains_key(&id) || chain.len() == DEPTH_MAX {
                break known.get(&id).copied().unwrap_or(Ino::ROOT);
            }
            chain.push(id);
            let arrival = match page.get(&id) {
                Some(arrival) => Some(arrival.clone()),
                None => content.volume.get(&ARRIVALS, id).await?,
            };
            let new = arrival.filter(|arrival| arrival.ino.is_none());
            match new.and_then(|arrival| arrival.add.into_iter().next()) {
                Some(link) => id = link.parent,
                None => break content.volume.inodes(&[id]).await?.remove(&id).unwrap_or(Ino::ROOT),
            }
        };
        known.extend(chain.into_iter().map(|id| (id, place)));
        places.insert(staged, place);
    }
    Ok(places)
}
