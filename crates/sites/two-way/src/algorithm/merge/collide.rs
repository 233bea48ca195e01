//! A name that the peer has given a file is taken here.

use namespace::NewKind;
use namespace::two_way::{Name, Node, Step};
use planted_bugs::Bug;
use types::{Errno, Ino, Nanos};

use super::access::{are_of_one_team, common_mode};
use super::compare::written_at;
use super::keep::Conflict;
use super::subtree::Fate;
use super::{Merge, Plan};
use crate::algorithm::conflicts::name_beside;
use crate::algorithm::content::Version;
use crate::algorithm::error::{Error, Result};
use crate::algorithm::ledger::{ARRIVALS, Arrival, INODES, Stage, View, bind};
use crate::algorithm::report::{Change, Fingerprint, Rule, conflicts_name};

/// Followed by a number, the name of a file that has made way for another and waits for its own move.
const PARKED_PREFIX: &str = ".holdfast-moving-";

/// A file that this site has written, as it was in the base and when the merge began.
pub(super) struct Written {
    pub base: Node,
    pub ours: Node,
}

impl Merge<'_> {
    pub(super) async fn collide(
        &self,
        plan: &mut Plan,
        ours: Option<&Node>,
        name: Name,
        occupant: Ino,
    ) -> Result<()> {
        if plan.arrival.ino == Some(occupant) {
            plan.arrival.add.pop();
            plan.arrival.remove.retain(|removed| *removed != name);
            return Ok(());
        }
        let (occupant, (id, arrival)) =
            (self.volume.existing(occupant).await?, self.arrival_of(occupant).await?);
        if !occupant.names.contains(&name) {
            return Err(Error::Rejected(Errno::EAGAIN));
        }
        let our_time = match arrival {
            Some(arrival) if arrival.remove.contains(&name) => {
                if ours.is_none() && self.is_recreated(plan, &arrival, &occupant).await? {
                    let forgotten = Arrival { conflicts: arrival.conflicts, ..Arrival::default() };
                    plan.steps.extend([ARRIVALS.put(id, &forgotten), INODES.delete(id)]);
                    return self.adopt(plan, &occupant, true).await;
                }
                let is_deleted = arrival.theirs.is_none() && arrival.remove.len() >= occupant.names.len();
                let written = if is_deleted { None } else { self.written_here(occupant.ino).await? };
                let Some(time) = written.as_ref().and_then(|write| unseen_write(&arrival, write)) else {
                    if let Some(written) = written {
                        self.keep_displaced_here(plan, &arrival, written, &name).await?;
                    }
                    plan.steps.extend(self.make_way(Plan::new(id, arrival), &occupant, &name).await?);
                    return self.put(plan, ours, name).await;
                };
                let mut replaced = Plan::new(id, arrival);
                replaced.arrival.remove.retain(|removed| *removed != name);
                plan.steps.extend(replaced.finish());
                time
            }
            Some(arrival) => arrival.our_time,
            None if ours.is_none() && self.is_twin(plan, &occupant, &name).await? => {
                return self.adopt(plan, &occupant, false).await;
            }
            None if self.volume.node(View::Base, Some(occupant.ino)).await?.is_some() => occupant.ctime,
            None => self.created_at(&occupant.kind, occupant.mtime, occupant.ctime, &name).await?,
        };
        let (theirs, mut their_time) = (plan.theirs()?, plan.arrival.their_time);
        if plan.arrival.base.is_none() {
            their_time = self.created_at(&theirs.kind, theirs.mtime, their_time, &name).await?;
        }
        let arriving = ours.map_or(plan.their_fingerprint()?, Fingerprint::of_node);
        let conflict = Conflict::new(Rule::Name, plan, our_time, name.clone())
            .at_times(our_time, their_time)
            .with(Change::Named, Change::Named)
            .with_fingerprints(Fingerprint::of_node(&occupant), arriving);
        if !conflict.peer_wins || name == conflicts_name() {
            return self.lose(plan, ours, conflict, Some(&name)).await;
        }
        let kept = match occupant.kind {
            NewKind::Directory => self.report_beside(plan, conflict, &name).await?,
            _ => self.report(plan, conflict).await?,
        };
        plan.steps.push(Step::Move(occupant.ino, name.clone(), kept));
        self.put(plan, ours, name).await
    }

    /// Whether this site wrote a file between the base and the beginning of the merge.
    pub(super) async fn written_here(&self, ino: Ino) -> Result<Option<Written>> {
        let (Some(base), Some(ours)) = (
            self.volume.node(View::Base, Some(ino)).await?,
            self.volume.node(View::Received, Some(ino)).await?,
        ) else {
            return Ok(None);
        };
        let is_written = ours.kind == NewKind::File
            && ours.change != base.change
            && !planted_bugs::is(Bug::MetadataUndoesContent)
            && !self
                .content
                .are_equal(&Version::of(View::Base, &base), &Version::of(View::Received, &ours))
                .await?;
        Ok(is_written.then_some(Written { base, ours }))
    }

    /// The time with which a new file competes for a name. It was written after the last change of the directory that both sites know.
    async fn created_at(&self, kind: &NewKind, mtime: Nanos, ctime: Nanos, name: &Name) -> Result<Nanos> {
        if *kind == NewKind::Directory {
            return Ok(ctime);
        }
        let parent = self.volume.node(View::Base, Some(name.parent)).await?;
        Ok(written_at(mtime, ctime, parent.map_or(Nanos::default(), |parent| parent.mtime)))
    }

    /// Reports that a directory has lost a name. Returns its new one, in the same parent: its files are not part of the conflict.
    pub(super) async fn report_beside(
        &self,
        plan: &mut Plan,
        conflict: Conflict,
        lost: &Name,
    ) -> Result<Name> {
        let kept = self.report(plan, conflict).await?;
        if planted_bugs::is(Bug::DirectoryLeavesTree) {
            return Ok(kept);
        }
        Ok(Name { parent: lost.parent, name: name_beside(&lost.name, self.volume.own_id(kept.parent)) })
    }

    /// The steps that free a name which the peer has taken from its occupant.
    async fn make_way(&self, mut plan: Plan, occupant: &Node, name: &Name) -> Result<Vec<Step>> {
        if plan.arrival.add.is_empty() && !plan.arrival.is_directory {
            self.unlink(&mut plan, occupant, name.clone()).await?;
            return Ok(plan.finish());
        }
        let parked =
            Name { parent: name.parent, name: format!("{PARKED_PREFIX}{}", self.new_inode().await?).into() };
        plan.steps.push(Step::Move(occupant.ino, name.clone(), parked.clone()));
        plan.arrival.remove.retain(|removed| removed != name);
        plan.arrival.remove.push(parked);
        plan.arrival.parked_from = Some(name.clone());
        Ok(plan.finish())
    }

    /// Whether the peer has removed a directory and made one with the same permissions. That one then has what this site has added.
    async fn is_recreated(&self, plan: &Plan, removal: &Arrival, occupant: &Node) -> Result<bool> {
        let (ours, theirs) = (&occupant.attributes, plan.theirs()?.attributes);
        Ok(plan.arrival.is_directory
            && removal.is_directory
            && removal.stage == Stage::Deleting
            && ours.mode == theirs.mode
            && (common_mode(ours, &theirs).is_some() || self.is_of_same_team(plan, occupant).await?)
            && !planted_bugs::is(Bug::RemovalTakesUnseen)
            && self.volume.node(View::Base, removal.base).await?.is_some_and(|base| base.attributes == *ours))
    }

    /// Whether this site has created the same thing under the same name, for the same users.
    async fn is_twin(&self, plan: &mut Plan, occupant: &Node, name: &Name) -> Result<bool> {
        let theirs = plan.theirs()?;
        // A directory that the peer has moved here keeps its own files, even if it is created again after a removal.
        if plan.arrival.is_directory
            && plan.arrival.base.is_some()
            && *name != conflicts_name()
            && self.fate_here(plan.id).await? == Fate::Rescued
        {
            return Ok(false);
        }
        let may_join = common_mode(&occupant.attributes, &theirs.attributes).is_some()
            || self.is_of_same_team(plan, occupant).await?
            || *name == conflicts_name()
            || planted_bugs::is(Bug::MergeWidensAccess);
        if occupant.kind != theirs.kind
            || !may_join
            || self.volume.node(View::Base, Some(occupant.ino)).await?.is_some()
        {
            return Ok(false);
        }
        let Some((_, theirs)) = plan.arrival.content else { return Ok(occupant.kind != NewKind::File) };
        let Some(ours) = self.volume.node(View::Received, Some(occupant.ino)).await? else {
            return Ok(false);
        };
        let ours = Version::of(View::Received, &ours);
        let is_equal = self.content.are_equal(&ours, &theirs).await?;
        if is_equal {
            // Otherwise the next offer would send these bytes, because they are in other extents.
            plan.arrival.content = Some((plan.id, ours));
        }
        Ok(is_equal)
    }

    /// The twin takes the peer's ID, since the peer has deleted its own or never heard of it. It grants only what both did.
    async fn adopt(&self, plan: &mut Plan, twin: &Node, is_in_base: bool) -> Result<()> {
        plan.steps.push(Step::ExpectMetadata(twin.ino, twin.digest));
        let (mut ours, mut theirs) = (twin.clone(), plan.theirs()?.attributes);
        if self.is_of_same_team(plan, twin).await? {
            // Either owner would gain the right to open the other's files to anyone.
            (ours.attributes.uid, theirs.uid) = (0, 0);
        }
        if let Some(mode) =
            common_mode(&ours.attributes, &theirs).filter(|_| !planted_bugs::is(Bug::MergeWidensAccess))
        {
            (ours.attributes.mode, theirs.mode) = (mode, mode);
        }
        let attributes =
            self.merge_attributes(plan, &ours, theirs, is_in_base.then_some(&twin.attributes)).await?;
        plan.steps
            .extend((attributes != twin.attributes).then_some(Step::SetAttributes(twin.ino, attributes)));
        plan.steps.extend(bind(plan.id, twin.ino));
        plan.steps.extend(plan.arrival.staged.take().map(Step::Unstage));
        (plan.arrival.ino, plan.arrival.our_time) = (Some(twin.ino), twin.ctime);
        plan.arrival.add.pop();
        Ok(())
    }

    /// Whether two members of a team have made the arriving directory and this one, as Git does in a shared repository.
    async fn is_of_same_team(&self, plan: &Plan, occupant: &Node) -> Result<bool> {
        let theirs = plan.theirs()?.attributes;
        if !plan.arrival.is_directory
            || occupant.kind != NewKind::Directory
            || occupant.attributes.uid == theirs.uid
        {
            return Ok(false);
        }
        let parent = self.volume.node(View::Present, occupant.names.first().map(|name| name.parent)).await?;
        Ok(parent.is_some_and(|parent| are_of_one_team(&occupant.attributes, &theirs, &parent.attributes)))
    }
}

/// When this site wrote a file of which the peer has removed only some links. If it gave one to another file, both saved that name.
fn unseen_write(unlinked: &Arrival, Written { base, ours }: &Written) -> Option<Nanos> {
    let is_moved = !unlinked.add.is_empty()
        || unlinked.theirs.as_ref().is_some_and(|theirs| theirs.links.len() >= base.names.len());
    (!is_moved).then(|| written_at(ours.mtime, ours.ctime, base.mtime))
}
