//! Adds one name that the peer has given a file: by creating the file, by moving it, or as another link.

use namespace::two_way::{Name, Node, Step};
use namespace::{CycleDetector, NewKind};
use planted_bugs::Bug;
use types::Ino;

use super::compare::retain_present;
use super::keep::{Conflict, first_name};
use super::{Merge, Plan};
use crate::algorithm::error::{Error, Result, check_ascent};
use crate::algorithm::ledger::{ARRIVALS, Arrival, Stage, View, bind};
use crate::algorithm::protocol::{Id, Link, ROOT};
use crate::algorithm::report::{CONFLICTS_DIRECTORY, Rule, conflicts_name};

/// A batch of new files that fails is split, down to this size.
const SMALLEST_BATCH: usize = 8;

impl Merge<'_> {
    /// Links new files in few transactions, without looking first. Those that fail are left to [`Merge::place`].
    pub(super) async fn link_new_files(&self, mut page: Vec<(Id, Arrival)>) -> Result<()> {
        page.retain(|(_, arrival)| {
            arrival.add.len() == 1 && arrival.content.is_none_or(|(_, version)| version.below.is_none())
        });
        let parents: Vec<Id> = page.iter().map(|(_, arrival)| arrival.add[0].parent).collect();
        let (parents, mut files) = (self.volume.inodes(&parents).await?, Vec::new());
        for (id, arrival) in page {
            if let Some(parent) = parents.get(&arrival.add[0].parent) {
                let name = Name { parent: *parent, name: arrival.add[0].name.clone() };
                let mut plan = Plan::new(id, arrival);
                self.put(&mut plan, None, name).await?;
                files.push(plan.finish());
            }
        }
        let mut batches = vec![files.as_slice()];
        while let Some(batch) = batches.pop() {
            match self.volume.commit(batch.concat()).await {
                Err(Error::Rejected(_)) if batch.len() > SMALLEST_BATCH => {
                    batches.extend(batch.chunks(batch.len() / 2))
                }
                Ok(()) | Err(Error::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Adds or removes one name of a file that exists here.
    pub(super) async fn rename(&self, plan: &mut Plan, ours: &Node, waiting: &[Id]) -> Result<()> {
        if !retain_present(&mut plan.arrival.remove, ours) {
            // An application has renamed it during the merge, and so later than the peer.
            let Some(link) = plan.arrival.add.pop() else { return Ok(()) };
            let conflict = Conflict::between_names(Rule::Rename, plan, ours.ctime, first_name(ours), link);
            return self.report(plan, conflict.won_here()).await.map(drop);
        }
        match plan.arrival.remove.last().cloned() {
            Some(name) if plan.arrival.add.is_empty() && plan.arrival.is_directory => {
                self.unlink(plan, ours, name).await
            }
            Some(_) if plan.arrival.add.is_empty() => {
                // Another file may still come for the name.
                plan.arrival.stage = Stage::Deleting;
                Ok(())
            }
            _ => self.place(plan, Some(ours), waiting).await,
        }
    }

    /// Adds the last of the arrival's names.
    pub(super) async fn place(&self, plan: &mut Plan, ours: Option<&Node>, waiting: &[Id]) -> Result<()> {
        let Some(link) = plan.arrival.add.last().cloned() else { return Ok(()) };
        let ino = self.volume.inodes(&[link.parent]).await?.remove(&link.parent);
        let Some(parent) =
            self.volume.node(View::Present, ino).await?.filter(|node| node.kind == NewKind::Directory)
        else {
            return self.without_parent(plan, ours, link, ino, waiting).await;
        };
        if let Some(ours) = ours.filter(|_| plan.arrival.is_directory)
            && let Some(between) = self.path_up_to(&parent, ours.ino).await?
        {
            return self.break_cycle(plan, ours, link, between, waiting).await;
        }
        let name = Name { parent: parent.ino, name: link.name };
        match self.volume.lookup(&name).await? {
            Some(occupant) => self.collide(plan, ours, name, occupant.ino).await,
            None => self.put(plan, ours, name).await,
        }
    }

    /// Gives the file a free name, in place of the last one that it was to get.
    pub(super) async fn put(&self, plan: &mut Plan, ours: Option<&Node>, name: Name) -> Result<()> {
        plan.arrival.add.pop();
        match (ours, plan.arrival.remove.pop()) {
            (Some(ours), Some(old)) => plan.steps.push(Step::Move(ours.ino, old, name)),
            (Some(ours), None) => plan.steps.push(Step::Link(ours.ino, name)),
            (None, _) => {
                let ino = self.create(plan, name).await?;
                plan.steps.extend(bind(plan.id, ino));
                plan.arrival.ino = Some(ino);
            }
        }
        Ok(())
    }

    /// The file cannot have its name, and is kept as the loser of a conflict. A directory stays visible, `beside` that name.
    pub(super) async fn lose(
        &self,
        plan: &mut Plan,
        ours: Option<&Node>,
        conflict: Conflict,
        beside: Option<&Name>,
    ) -> Result<()> {
        if plan.arrival.is_directory && plan.arrival.remove == [conflicts_name()] {
            return self.stay(plan, conflict).await;
        }
        let kept = match beside.filter(|_| plan.arrival.is_directory) {
            Some(name) => self.report_beside(plan, conflict.won_here(), name).await?,
            None => self.report(plan, conflict.won_here()).await?,
        };
        self.put(plan, ours, kept).await
    }

    /// A directory is not moved.
    async fn stay(&self, plan: &mut Plan, conflict: Conflict) -> Result<()> {
        (plan.arrival.add, plan.arrival.remove) = (Vec::new(), Vec::new());
        self.report(plan, conflict.won_here()).await.map(drop)
    }

    /// The directory has yet to be created, or this site has removed it and it returns. `ino` is the number that it had.
    async fn without_parent(
        &self,
        plan: &mut Plan,
        ours: Option<&Node>,
        link: Link,
        ino: Option<Ino>,
        waiting: &[Id],
    ) -> Result<()> {
        let id = link.parent;
        let conflict = Conflict::deleted_here(Rule::Directory, plan, self.deletion_time(ino).await?, link);
        let parent = self.peers_version(id).await?;
        // Only an invalid stream has a name without a directory, or directories that contain each other.
        let Some((mut parent, theirs)) = parent
            .filter(|parent| parent.is_directory && !waiting.contains(&id))
            .and_then(|parent| parent.theirs.clone().map(|theirs| (parent, theirs)))
        else {
            return self.lose(plan, ours, conflict, None).await;
        };
        if parent.is_moving() {
            plan.needs = Some(id);
            return Ok(());
        }
        let holds_conflicts = theirs.links == [Link { parent: ROOT, name: CONFLICTS_DIRECTORY.into() }];
        if planted_bugs::is(Bug::RemovalTakesUnseen) && !conflict.peer_wins && !holds_conflicts {
            return self.lose(plan, ours, conflict, None).await;
        }
        parent.revive(theirs.links);
        parent.their_time = parent.their_time.max(plan.arrival.their_time);
        plan.steps.push(ARRIVALS.put(id, &parent));
        // One report covers all the directories that return with a file.
        if !plan.arrival.is_contested && !holds_conflicts {
            self.report(plan, conflict.won_there()).await?;
        }
        Ok(())
    }

    /// If `dir` is `ancestor` or lies below it: the directories on the way up, without `ancestor`.
    async fn path_up_to(&self, dir: &Node, ancestor: Ino) -> Result<Option<Vec<Ino>>> {
        let (mut dir, mut between, mut cycle) = (dir.clone(), Vec::new(), CycleDetector::default());
        while dir.ino != ancestor {
            let Some(name) = dir.names.first() else { return Ok(None) };
            check_ascent(&mut cycle, dir.ino)?;
            between.push(dir.ino);
            dir = self.volume.existing(name.parent).await?;
        }
        Ok(Some(between))
    }

    /// The move would put a directory inside itself, unless the peer has also moved one of those in between.
    async fn break_cycle(
        &self,
        plan: &mut Plan,
        ours: &Node,
        link: Link,
        between: Vec<Ino>,
        waiting: &[Id],
    ) -> Result<()> {
        let mut our_time = plan.arrival.our_time;
        for ino in between {
            let (id, arrival) = self.arrival_of(ino).await?;
            if arrival.is_some_and(|arrival| arrival.is_moving()) && !waiting.contains(&id) {
                plan.needs = Some(id);
                return Ok(());
            }
            our_time = our_time
                .max(self.volume.node(View::Received, Some(ino)).await?.map_or(our_time, |dir| dir.ctime));
        }
        let name = plan.arrival.parked_from.clone().unwrap_or_else(|| first_name(ours));
        let conflict = Conflict::between_names(Rule::Cycle, plan, our_time, name, link);
        match plan.arrival.parked_from.clone() {
            Some(taken) => {
                let beside = Name { parent: first_name(ours).parent, ..taken };
                self.lose(plan, Some(ours), conflict, Some(&beside)).await
            }
            None => self.stay(plan, conflict).await,
        }
    }
}
