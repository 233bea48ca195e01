//! Compares the peer's version of a file with the base and with this site's. Merges content and attributes, and plans the names.

use std::collections::BTreeSet;

use namespace::NewKind;
use namespace::two_way::{Attributes, Name, Node, Step};
use planted_bugs::Bug;
use types::{Ino, Nanos};

use super::access::SET_ID;
use super::keep::Conflict;
use super::subtree::Fate;
use super::{Merge, Plan};
use crate::algorithm::content::Version;
use crate::algorithm::error::Result;
use crate::algorithm::ledger::{ARRIVALS, Arrival, Stage, View, bind};
use crate::algorithm::protocol::Link;
use crate::algorithm::report::{Change, Fingerprint, LOSER, Rule};

impl Merge<'_> {
    pub(super) async fn compare(&self, plan: &mut Plan, ours: &Node) -> Result<()> {
        // Only the root exists without a base, and in the first turn it takes the peer's attributes.
        let base = self.volume.node(View::Base, plan.arrival.base).await?;
        let (is_first_turn, base) = (base.is_none(), base.unwrap_or_else(|| ours.clone()));
        plan.arrival.our_time = ours.ctime;
        if plan.arrival.theirs.is_none() {
            return self.deleted_there(plan, ours, &base).await;
        }
        plan.arrival.stage = Stage::Placing;
        plan.steps.push(Step::ExpectMetadata(ours.ino, ours.digest));
        self.merge_names(plan, ours, &base).await?;
        self.spare_rescued_names(plan).await?;
        let mut replaced = Vec::new();
        if ours.names.len() < base.names.len() {
            replaced = self.replaced_links(plan, &base, &ours.names).await?;
        } else if ours.names != base.names {
            self.keep_displaced_there(plan, ours, &base).await?;
        }
        let mut theirs = plan.theirs()?.attributes;
        if is_first_turn && self.keeps_root_closed(plan, ours, &theirs).await? {
            theirs = ours.attributes.clone();
        }
        let mut attributes = self.merge_attributes(plan, ours, theirs, Some(&base.attributes)).await?;
        if self.grants_unseen_privilege(plan, ours, &base, &attributes).await? {
            attributes.mode &= !SET_ID;
        }
        let has_peer_lost = !plan.arrival.is_directory && self.merge_content(plan, ours, &base).await?;
        // A write that has lost is kept already, and must not claim names for the content that has won.
        if !replaced.is_empty() && !has_peer_lost {
            plan.arrival.their_time = written_at(plan.theirs()?.mtime, plan.arrival.their_time, base.mtime);
            plan.arrival.add.extend(replaced);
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
        // A loser with several links may get its new names from different conflicts. Each has replaced another file, and must stay.
        if base.names.len() > 1 && base.names.iter().any(|name| name.name == LOSER.as_bytes()) {
            return Ok(());
        }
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

    /// A file keeps its links in a directory that survives with its subtree, unless the peer has moved the file.
    async fn spare_rescued_names(&self, plan: &mut Plan) -> Result<()> {
        if plan.arrival.add.is_empty() {
            for name in std::mem::take(&mut plan.arrival.remove) {
                if self.fate_there(name.parent).await? != Fate::Rescued {
                    plan.arrival.remove.push(name);
                }
            }
        }
        Ok(())
    }

    /// The names under which the peer has written a file, and which this site has given to other files. They compete for these.
    pub(super) async fn replaced_links(
        &self,
        plan: &Plan,
        base: &Node,
        remaining: &[Name],
    ) -> Result<Vec<Link>> {
        Ok(self.replaced_names(plan, base, remaining).await?.into_iter().map(|(_, link)| link).collect())
    }

    /// The same, each also as this site names it.
    pub(super) async fn replaced_names(
        &self,
        plan: &Plan,
        base: &Node,
        remaining: &[Name],
    ) -> Result<Vec<(Name, Link)>> {
        let mut replaced = Vec::new();
        if planted_bugs::is(Bug::MetadataUndoesContent) || !self.is_written_there(&plan.arrival, base).await?
        {
            return Ok(replaced);
        }
        let (parents, theirs) = (self.volume.parents(vec![base]).await?, plan.theirs()?);
        let remaining = BTreeSet::from_iter(remaining);
        for name in base.names.iter().filter(|name| !remaining.contains(name)) {
            let link = parents.link(name);
            if theirs.links.binary_search(&link).is_ok()
                && self.volume.node(View::Present, Some(name.parent)).await?.is_some()
                && self.volume.lookup(name).await?.is_some()
            {
                replaced.push((name.clone(), link));
            }
        }
        Ok(replaced)
    }

    /// Whether one site has written a program that the other has made set-ID. A local write would have cleared the bits.
    async fn grants_unseen_privilege(
        &self,
        plan: &Plan,
        ours: &Node,
        base: &Node,
        merged: &Attributes,
    ) -> Result<bool> {
        if ours.kind != NewKind::File || merged.mode & SET_ID == 0 || planted_bugs::is(Bug::MergeWidensAccess)
        {
            return Ok(false);
        }
        let privilege = |attributes: &Attributes| (attributes.mode & SET_ID, attributes.uid, attributes.gid);
        let is_new_to = |site: &Attributes| privilege(site) != privilege(merged);
        Ok((is_new_to(&ours.attributes) && self.is_written(ours, base).await?)
            || (is_new_to(&plan.theirs()?.attributes) && self.is_written_there(&plan.arrival, base).await?))
    }

    /// Returns the merged attributes. They win or lose as a whole, because the mode and the access control list belong together.
    pub(super) async fn merge_attributes(
        &self,
        plan: &mut Plan,
        ours: &Node,
        theirs: Attributes,
        base: Option<&Attributes>,
    ) -> Result<Attributes> {
        let our_attributes = ours.attributes.clone();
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
        self.keep_attributes(plan, conflict, loser).await?;
        Ok(winner)
    }

    /// Reports a conflict whose loser is an empty file or directory with the losing attributes.
    pub(super) async fn keep_attributes(
        &self,
        plan: &mut Plan,
        conflict: Conflict,
        loser: Attributes,
    ) -> Result<()> {
        let (name, ino) = (self.report(plan, conflict).await?, self.new_inode().await?);
        let kind = if plan.arrival.is_directory { NewKind::Directory } else { NewKind::File };
        plan.steps.extend([Step::Create(ino, name, kind), Step::SetAttributes(ino, loser)]);
        Ok(())
    }

    /// Returns whether the peer's content has lost a conflict.
    async fn merge_content(&self, plan: &mut Plan, ours: &Node, base: &Node) -> Result<bool> {
        let (mtime, is_written) = (plan.theirs()?.mtime, self.is_written(ours, base).await?);
        let unchanged = Step::ExpectUnchanged(ours.ino, ours.change);
        let Some(theirs) = plan.arrival.new_content().copied() else {
            let is_later = ours.mtime == base.mtime || plan.arrival.their_time > ours.ctime;
            if mtime != base.mtime && !is_written && is_later {
                plan.steps.extend([unchanged, Step::SetMtime(ours.ino, mtime)]);
            }
            return Ok(false);
        };
        if !is_written {
            plan.steps.extend(Some(unchanged).filter(|_| !planted_bugs::is(Bug::MergeWithoutGuard)));
            return self.take_content(plan, ours, &theirs, mtime).await.map(|()| false);
        }
        // Compaction at the peer looks like a write, and both sites may have written the same.
        for harmless in [Version::of(View::Base, base), Version::of(View::Present, ours)] {
            if self.content.are_equal(&harmless, &theirs).await? {
                return Ok(false);
            }
        }
        let their_time = written_at(mtime, plan.arrival.their_time, base.mtime);
        let conflict = Conflict::within(Rule::Content, plan, ours)
            .at_times(written_at(ours.mtime, ours.ctime, base.mtime), their_time)
            .with(Change::Wrote, Change::Wrote)
            .with_fingerprints(Fingerprint::of_node(ours), plan.their_fingerprint()?);
        let has_peer_lost = !conflict.peer_wins;
        self.keep_both(plan, ours, &theirs, conflict).await.map(|()| has_peer_lost)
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
}

/// When a file was written, which was after `earliest`. A later `chmod` or link moves the ctime, but programs can set the mtime to anything.
pub(super) fn written_at(mtime: Nanos, ctime: Nanos, earliest: Nanos) -> Nanos {
    let is_plausible = earliest < mtime && mtime < ctime;
    if is_plausible && !planted_bugs::is(Bug::MetadataUndoesContent) { mtime } else { ctime }
}

pub(super) fn added_names(ours: &Node, base: &Node) -> Vec<Name> {
    let before = BTreeSet::from_iter(&base.names);
    ours.names.iter().filter(|name| !before.contains(name)).cloned().collect()
}

/// Drops the names that a file no longer has. Returns whether it had all.
pub(super) fn retain_present(names: &mut Vec<Name>, ours: &Node) -> bool {
    let (present, count) = (BTreeSet::from_iter(&ours.names), names.len());
    names.retain(|name| present.contains(name));
    names.len() == count
}
