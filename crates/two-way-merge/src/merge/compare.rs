//! Compares the peer's version of a file with the base and with this site's. Merges content and attributes, and plans the names.

use std::collections::BTreeSet;

use namespace::NewKind;
use namespace::two_way::{Attributes, Name, Node, Step};
use planted_bugs::Bug;
use types::{Ino, Nanos};

use super::keep::{Conflict, first_name};
use super::{Merge, Plan};
use crate::content::Version;
use crate::error::Result;
use crate::ledger::{ARRIVALS, Arrival, Stage, View, bind};
use crate::report::{Change, Fingerprint, Rule};

impl Merge<'_> {
    pub(super) async fn compare(&self, plan: &mut Plan, ours: &Node) -> Result<()> {
        // Only the root exists without a base, and in the first turn it takes the peer's attributes.
        let base = self.volume.node(View::Base, plan.arrival.base).await?.unwrap_or_else(|| ours.clone());
        plan.arrival.our_time = ours.ctime;
        if plan.arrival.theirs.is_none() {
            return self.deleted_there(plan, ours, &base).await;
        }
        plan.arrival.stage = Stage::Placing;
        plan.steps.push(Step::ExpectMetadata(ours.ino, ours.digest));
        self.merge_names(plan, ours, &base).await?;
        let attributes = self.merge_attributes(plan, ours, Some(&base.attributes)).await?;
        if !plan.arrival.is_directory {
            self.merge_content(plan, ours, &base).await?;
        }
        if let Some(ino) = plan.arrival.ino.filter(|ino| *ino != ours.ino || attributes != ours.attributes) {
            plan.steps.push(Step::SetAttributes(ino, attributes));
        }
        Ok(())
    }

    /// Names merge as a set, unless both sites have replaced the same name by different ones.
    async fn merge_names(&self, plan: &mut Plan, ours: &Node, base: &Node) -> Result<()> {
        if ours.names == base.names {
            return Ok(());
        }
        let (parents, theirs) = (self.volume.parents(vec![ours]).await?, plan.theirs()?);
        let (links, arrival) = (parents.entry(ours).links, &mut plan.arrival);
        arrival.add.retain(|link| links.binary_search(link).is_err());
        let both_removed = !retain_present(&mut arrival.remove, ours);
        let mut added = added_names(ours, base);
        added.retain(|name| theirs.links.binary_search(&parents.link(name)).is_err());
        let (true, Some(our_name), Some(their_name)) =
            (both_removed, added.pop(), arrival.add.last().cloned())
        else {
            return Ok(());
        };
        let conflict = Conflict::between_names(Rule::Rename, plan, ours.ctime, our_name.clone(), their_name);
        match conflict.peer_wins {
            true => plan.arrival.remove.push(our_name),
            false => _ = plan.arrival.add.pop(),
        }
        self.report(plan, conflict).await.map(drop)
    }

    /// Returns the merged attributes. They win or lose as a whole, because the mode and the access control list belong together.
    pub(super) async fn merge_attributes(
        &self,
        plan: &mut Plan,
        ours: &Node,
        base: Option<&Attributes>,
    ) -> Result<Attributes> {
        let (our_attributes, theirs) = (ours.attributes.clone(), plan.theirs()?.attributes);
        if base == Some(&theirs) {
            return Ok(our_attributes);
        }
        if base == Some(&our_attributes) || our_attributes == theirs {
            return Ok(theirs);
        }
        let conflict = Conflict::within(Rule::Attributes, plan, ours)
            .with(Change::of(&our_attributes), Change::of(&theirs))
            .with_fingerprints(
                Fingerprint::of_attributes(&our_attributes),
                Fingerprint::of_attributes(&theirs),
            );
        let (winner, loser) =
            if conflict.peer_wins { (theirs, our_attributes) } else { (our_attributes, theirs) };
        let (name, ino) = (self.report(plan, conflict).await?, self.new_inode().await?);
        let kind = if plan.arrival.is_directory { NewKind::Directory } else { NewKind::File };
        plan.steps.extend([Step::Create(ino, name, kind), Step::SetAttributes(ino, loser)]);
        Ok(winner)
    }

    async fn merge_content(&self, plan: &mut Plan, ours: &Node, base: &Node) -> Result<()> {
        let (mtime, is_written) = (plan.theirs()?.mtime, self.is_written(ours, base).await?);
        let unchanged = Step::ExpectUnchanged(ours.ino, ours.change);
        let Some(theirs) = plan.arrival.new_content().copied() else {
            let is_later = ours.mtime == base.mtime || plan.arrival.their_time > ours.ctime;
            if mtime != base.mtime && !is_written && is_later {
                plan.steps.extend([unchanged, Step::SetMtime(ours.ino, mtime)]);
            }
            return Ok(());
        };
        if !is_written {
            plan.steps.extend(Some(unchanged).filter(|_| !planted_bugs::is(Bug::MergeWithoutGuard)));
            return self.take_content(plan, ours, &theirs, mtime).await;
        }
        // Compaction at the peer looks like a write, and both sites may have written the same.
        for harmless in [Version::of(View::Base, base), Version::of(View::Present, ours)] {
            if self.content.are_equal(&harmless, &theirs).await? {
                return Ok(());
            }
        }
        let conflict = Conflict::within(Rule::Content, plan, ours)
            .with(Change::Wrote, Change::Wrote)
            .with_fingerprints(Fingerprint::of_node(ours), plan.their_fingerprint()?);
        self.keep_both(plan, ours, &theirs, conflict).await
    }

    /// Only the peer has written.
    async fn take_content(&self, plan: &mut Plan, ours: &Node, theirs: &Version, mtime: Nanos) -> Result<()> {
        let ino = ours.ino;
        let is_patch = theirs.below.is_some_and(|below| below.ino == ino);
        let Some(patch) = self.content.patch(theirs).await?.filter(|_| is_patch) else {
            // The old inode may be open, and without a name its later writes would be lost.
            let conflict = Conflict::within(Rule::Replaced, plan, ours).with(Change::Held, Change::Wrote);
            return self.keep_both(plan, ours, theirs, conflict.won_there()).await;
        };
        plan.steps.extend([
            Step::SetSize(ino, theirs.size()),
            Step::Fill(ino, patch),
            Step::SetMtime(ino, mtime),
        ]);
        plan.steps.extend(plan.arrival.staged.take().map(Step::Unstage));
        Ok(())
    }

    /// Keeps both versions. If this site loses, its inode becomes the loser, so whatever is still written to it is kept too.
    async fn keep_both(
        &self,
        plan: &mut Plan,
        ours: &Node,
        theirs: &Version,
        conflict: Conflict,
    ) -> Result<()> {
        let (peer_wins, kept) = (conflict.peer_wins, self.report(plan, conflict).await?);
        let (id, loser) = if peer_wins {
            if planted_bugs::is(Bug::MergeMixesBytes) {
                let below = Some(
                    Version::of(View::Present, &Node { size: ours.size.min(theirs.size()), ..ours.clone() })
                        .top,
                );
                plan.arrival.content = Some((plan.id, Version { below, ..*theirs }));
            }
            plan.steps.push(Step::Link(ours.ino, kept));
            let id = self.volume.own_id(self.replace(plan, ours).await?);
            plan.steps.extend(bind(id, ours.ino));
            (id, ours.ino)
        } else {
            let loser = self.create(plan, kept).await?;
            (self.volume.own_id(loser), loser)
        };
        // The peer gets the loser as a difference from its own version.
        plan.arrival.content = Some((plan.id, *theirs));
        plan.steps.push(
            ARRIVALS
                .put(id, &Arrival { ino: Some(loser), content: plan.arrival.content, ..Arrival::default() }),
        );
        Ok(())
    }

    /// Gives all names of a file, and its ID, to a new inode with the peer's version.
    async fn replace(&self, plan: &mut Plan, ours: &Node) -> Result<Ino> {
        plan.steps.extend(ours.names.iter().map(|name| Step::Remove(ours.ino, name.clone())));
        let ino = self.create(plan, ours.names[0].clone()).await?;
        plan.steps.extend(ours.names[1..].iter().map(|name| Step::Link(ino, name.clone())));
        plan.steps.extend(bind(plan.id, ino));
        plan.arrival.ino = Some(ino);
        Ok(ino)
    }

    async fn deleted_there(&self, plan: &mut Plan, ours: &Node, base: &Node) -> Result<()> {
        let is_contested = !added_names(ours, base).is_empty() || self.is_modified(ours, base).await?;
        let conflict = Conflict::deleted_there(Rule::Deletion, plan, ours.ctime, first_name(ours));
        let arrival = &mut plan.arrival;
        (arrival.is_contested, arrival.parked_from) = (is_contested, None);
        if is_contested && !conflict.peer_wins {
            (arrival.stage, arrival.remove) = (Stage::Done, Vec::new());
            return self.report(plan, conflict).await.map(drop);
        }
        (arrival.stage, arrival.remove) = (Stage::Deleting, ours.names.clone());
        Ok(())
    }

    /// Whether this site has changed a file since the base, apart from its names.
    pub(super) async fn is_modified(&self, ours: &Node, base: &Node) -> Result<bool> {
        let is_touched = ours.kind != NewKind::Directory && ours.mtime != base.mtime;
        Ok(is_touched || ours.attributes != base.attributes || self.is_written(ours, base).await?)
    }

    pub(super) async fn deleted_here(&self, plan: &mut Plan) -> Result<()> {
        let is_contested = !plan.arrival.add.is_empty() || self.is_modified_there(&plan.arrival).await?;
        let arrival = &mut plan.arrival;
        (arrival.stage, arrival.add, arrival.remove, arrival.parked_from) =
            (Stage::Done, Vec::new(), Vec::new(), None);
        if !is_contested {
            return Ok(());
        }
        let (links, time) = (plan.theirs()?.links, self.deletion_time(plan.arrival.ino).await?);
        let conflict = Conflict::deleted_here(Rule::Deletion, plan, time, links[0].clone());
        let (peer_wins, kept) = (conflict.peer_wins, self.report(plan, conflict).await?);
        if peer_wins {
            plan.arrival.revive(links);
        } else if plan.arrival.is_directory {
            // Only an empty copy, because a later entry may still bring the directory itself back.
            self.create(plan, kept).await?;
        } else {
            self.put(plan, None, kept).await?;
        }
        Ok(())
    }

    /// Whether the peer has changed more than names, and this site has not seen that.
    async fn is_modified_there(&self, arrival: &Arrival) -> Result<bool> {
        let base = self.volume.node(View::Base, arrival.base).await?;
        let (Stage::Received, Some(theirs), Some(base)) = (arrival.stage, &arrival.theirs, base) else {
            return Ok(false);
        };
        if theirs.attributes != base.attributes || (!arrival.is_directory && theirs.mtime != base.mtime) {
            return Ok(true);
        }
        match arrival.new_content() {
            Some(content) => Ok(!self.content.are_equal(&Version::of(View::Base, &base), content).await?),
            None => Ok(false),
        }
    }
}

fn added_names(ours: &Node, base: &Node) -> Vec<Name> {
    let before = BTreeSet::from_iter(&base.names);
    ours.names.iter().filter(|name| !before.contains(name)).cloned().collect()
}

/// Drops the names that a file no longer has. Returns whether it had all.
pub(super) fn retain_present(names: &mut Vec<Name>, ours: &Node) -> bool {
    let (present, count) = (BTreeSet::from_iter(&ours.names), names.len());
    names.retain(|name| present.contains(name));
    names.len() == count
}
