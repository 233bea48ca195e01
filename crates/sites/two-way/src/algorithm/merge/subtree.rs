//! Keeps the subtree of a directory that one site has removed and the other has moved.
//!
//! `rm -r` deletes each file by itself, and moving a directory changes none of its files. So whether a deletion applies can only be
//! told from the directories above the file. They are read from snapshots, so the answer does not depend on how far the merge has come.

use std::collections::BTreeSet;

use namespace::two_way::{Node, Step};
use namespace::{CycleDetector, NewKind};
use planted_bugs::Bug;
use types::Ino;

use super::Merge;
use crate::algorithm::content::Version;
use crate::algorithm::error::{Result, check_ascent};
use crate::algorithm::ledger::{ARRIVALS, Arrival, Stage, View};
use crate::algorithm::protocol::{Id, Link};

/// What one site has done to a directory that the other still has. A new directory shares the fate of its parent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Intact,
    /// It has removed it. Only the entries that it had not seen stay.
    Removed,
    /// It has removed it, but the other site has moved it, or a directory above that was removed with it. All entries stay.
    Rescued,
}

impl Fate {
    /// The fate of a removed directory.
    fn after_removal(is_moved: bool) -> Fate {
        if is_moved && !planted_bugs::is(Bug::SurvivorLosesSubtree) { Fate::Rescued } else { Fate::Removed }
    }
}

impl Merge<'_> {
    /// What the peer has done to a directory of this site.
    pub(super) async fn fate_there(&self, dir: Ino) -> Result<Fate> {
        if let Some(fate) = self.fates_there.get(&dir) {
            return Ok(fate);
        }
        let (mut fate, mut next, mut cycle) = (Fate::Intact, Some(dir), CycleDetector::default());
        while fate != Fate::Rescued
            && let Some(ours) = self.volume.node(View::Received, next).await?
        {
            check_ascent(&mut cycle, ours.ino)?;
            if let Some(base) = self.volume.node(View::Base, next).await? {
                if self.arrival_of(ours.ino).await?.1.is_none_or(|arrival| arrival.theirs.is_some()) {
                    break;
                }
                fate = Fate::after_removal(ours.names != base.names);
            }
            next = ours.names.first().map(|name| name.parent);
        }
        self.fates_there.insert(dir, fate);
        Ok(fate)
    }

    /// What this site has done to a directory of the peer.
    pub(super) async fn fate_here(&self, dir: Id) -> Result<Fate> {
        if let Some(fate) = self.fates_here.get(&dir) {
            return Ok(fate);
        }
        // In an invalid stream, directories may contain each other.
        let (mut fate, mut next, mut visited) = (Fate::Intact, Some(dir), BTreeSet::new());
        while fate != Fate::Rescued
            && let Some(id) = next.filter(|id| visited.insert(*id))
            && let Some(Arrival { theirs: Some(theirs), base, .. }) = self.peers_version(id).await?
        {
            if let Some(base) = self.volume.node(View::Base, base).await? {
                if self.volume.node(View::Received, Some(base.ino)).await?.is_some() {
                    break;
                }
                let before = self.volume.parents(vec![&base]).await?.entry(&base).links;
                fate = Fate::after_removal(theirs.links != before);
            }
            next = theirs.links.first().map(|link| link.parent);
        }
        self.fates_here.insert(dir, fate);
        Ok(fate)
    }

    /// Adds arrivals for the files that this site has deleted from rescued directories. The peer has not changed them, so it sent none.
    pub(super) async fn rescue_subtrees(&self) -> Result<()> {
        let mut cursor = self.has_rescued_directory().await?.then(Vec::new);
        while let Some(inos) = self.changed_here(&mut cursor).await? {
            let (bases, ours) = (
                self.volume.nodes(View::Base, &inos).await?,
                self.volume.nodes(View::Received, &inos).await?,
            );
            for base in bases.values() {
                let ours = ours.get(&base.ino);
                // A file that has got another name has left the directory.
                if ours.is_none_or(|ours| ours.names.len() < base.names.len())
                    && let Some(step) = self.rescue(base, ours).await?
                {
                    self.volume.commit(vec![step]).await?;
                }
            }
        }
        Ok(())
    }

    async fn has_rescued_directory(&self) -> Result<bool> {
        let (mut cursor, max) = (0, self.content.site.limits.inodes);
        while let Some(mut page) = self.volume.scan(&ARRIVALS, &mut cursor, max).await? {
            page.retain(|(_, arrival)| arrival.is_directory && arrival.theirs.is_some());
            let inos = Vec::from_iter(page.iter().filter_map(|(_, arrival)| arrival.base));
            let ours = self.volume.nodes(View::Received, &inos).await?;
            for (id, arrival) in page {
                if arrival.base.is_some_and(|ino| !ours.contains_key(&ino))
                    && self.fate_here(id).await? == Fate::Rescued
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The step that stores an arrival with the names that a file had in rescued directories.
    async fn rescue(&self, base: &Node, ours: Option<&Node>) -> Result<Option<Step>> {
        let theirs = self.volume.parents(vec![base]).await?.entry(base);
        let add = self.rescued_links(&theirs.links).await?;
        if add.is_empty() {
            return Ok(None);
        }
        let (id, None) = self.arrival_of(base.ino).await? else { return Ok(None) };
        let arrival = Arrival {
            stage: Stage::Placing,
            is_directory: base.kind == NewKind::Directory,
            theirs: Some(theirs),
            content: (base.kind == NewKind::File).then(|| (id, Version::of(View::Base, base))),
            base: Some(base.ino),
            ino: ours.map(|ours| ours.ino),
            their_time: base.ctime,
            our_time: ours.unwrap_or(base).ctime,
            add,
            is_contested: true,
            ..Arrival::default()
        };
        Ok(Some(ARRIVALS.put(id, &arrival)))
    }

    /// Those of the peer's names that are in rescued directories.
    pub(super) async fn rescued_links(&self, links: &[Link]) -> Result<Vec<Link>> {
        let mut rescued = Vec::new();
        for link in links {
            if self.fate_here(link.parent).await? == Fate::Rescued {
                rescued.push(link.clone());
            }
        }
        Ok(rescued)
    }
}
