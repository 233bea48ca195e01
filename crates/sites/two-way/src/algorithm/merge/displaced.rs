//! A write to a file whose name the other site has given to another file, while the old one lives on under another name.
//!
//! That may be the rotation of a log, so the write follows the file, and the new file keeps the name. But it may as well be a save by
//! an editor that keeps a backup, where nobody would look for the write. So a copy of the written version is kept as a loser.

use namespace::NewKind;
use namespace::two_way::{Attributes, Name, Node, Step};
use types::Nanos;

use super::collide::Written;
use super::compare::written_at;
use super::keep::Conflict;
use super::{Merge, Plan};
use crate::algorithm::content::Version;
use crate::algorithm::error::Result;
use crate::algorithm::ledger::{ARRIVALS, Arrival, View};
use crate::algorithm::protocol::Id;
use crate::algorithm::report::{Change, Fingerprint, Rule};
use crate::algorithm::skipped;

/// The written version.
struct Loser {
    version: Version,
    attributes: Attributes,
    mtime: Nanos,
    /// What the peer has of the file. It gets the copy as a difference from that.
    basis: Option<(Id, Version)>,
}

impl Merge<'_> {
    /// Whether the peer has moved a file that this site has written.
    pub(super) async fn may_be_displaced(&self, arrival: &Arrival) -> Result<bool> {
        match arrival.base.filter(|_| !arrival.is_directory && !arrival.remove.is_empty()) {
            Some(ino) => Ok(self.written_here(ino).await?.is_some()),
            None => Ok(false),
        }
    }

    /// Keeps this site's write to a file that the peer has moved to make way for the arriving file.
    pub(super) async fn keep_displaced_here(
        &self,
        plan: &mut Plan,
        moved: &Arrival,
        Written { base, ours }: Written,
        name: &Name,
    ) -> Result<()> {
        let theirs = plan.theirs()?;
        if theirs.kind != NewKind::File || moved.theirs.is_none() {
            return Ok(());
        }
        // A write at both sites is a conflict already. A copy of a damaged file could be restored over the good one.
        if self.is_written_there(moved, &base).await? || skipped::is_damaged(self.volume, ours.ino).await? {
            return Ok(());
        }
        let our_time = written_at(ours.mtime, ours.ctime, base.mtime);
        let conflict = Conflict::new(Rule::Name, plan, our_time, name.clone())
            .with(Change::Wrote, Change::Named)
            .with_fingerprints(Fingerprint::of_node(&ours), plan.their_fingerprint()?);
        let copy = Loser {
            version: Version::of(View::Received, &ours),
            attributes: ours.attributes,
            mtime: ours.mtime,
            basis: moved.content,
        };
        self.keep_copy(plan, conflict.won_there(), copy).await
    }

    /// Keeps the peer's write to a file that this site has moved to make way for another.
    pub(super) async fn keep_displaced_there(&self, plan: &mut Plan, ours: &Node, base: &Node) -> Result<()> {
        let Some(version) = plan.arrival.new_content().copied() else { return Ok(()) };
        for (name, _) in self.replaced_names(plan, base, &ours.names).await? {
            let ino = self.volume.lookup(&name).await?.map(|occupant| occupant.ino);
            let Some(occupant) = self.volume.node(View::Present, ino).await? else { continue };
            if occupant.kind != NewKind::File {
                continue;
            }
            if self.is_written(ours, base).await? {
                return Ok(());
            }
            let theirs = plan.theirs()?;
            let their_time = written_at(theirs.mtime, plan.arrival.their_time, base.mtime);
            let conflict = Conflict::new(Rule::Name, plan, occupant.ctime, name)
                .at_times(occupant.ctime, their_time)
                .with(Change::Named, Change::Wrote)
                .with_fingerprints(Fingerprint::of_node(&occupant), plan.their_fingerprint()?);
            let copy = Loser {
                version,
                attributes: theirs.attributes,
                mtime: theirs.mtime,
                basis: plan.arrival.content,
            };
            // One copy is enough, however many of its names were replaced.
            return self.keep_copy(plan, conflict.won_here(), copy).await;
        }
        Ok(())
    }

    async fn keep_copy(&self, plan: &mut Plan, conflict: Conflict, copy: Loser) -> Result<()> {
        let (kept, ino) = (self.report(plan, conflict).await?, self.new_inode().await?);
        self.content.stage_copy(&copy.version, ino).await?;
        plan.steps.extend([
            Step::Link(ino, kept),
            Step::SetAttributes(ino, copy.attributes),
            Step::SetMtime(ino, copy.mtime),
            ARRIVALS.put(
                self.volume.own_id(ino),
                &Arrival { ino: Some(ino), content: copy.basis, ..Arrival::default() },
            ),
        ]);
        Ok(())
    }
}
