//! Removes what the peer has removed. Whatever this site has changed is kept.

use namespace::two_way::{Name, Node, Step};
use namespace::{FileKind, NewKind};
use planted_bugs::Bug;
use types::Nanos;

use super::compare::retain_present;
use super::keep::Conflict;
use super::{Merge, Plan};
use crate::algorithm::error::Result;
use crate::algorithm::ledger::{ARRIVALS, Arrival, Stage, View};
use crate::algorithm::protocol::Id;
use crate::algorithm::report::{Change, Rule, conflicts_name};
use crate::algorithm::volume::PAGE;

/// How many entries of a directory are searched at once. The search usually ends at the first.
const ENTRIES: u16 = 16;

/// What this site has in a directory that the peer has removed.
#[derive(Default)]
struct Remains {
    /// The last change of an entry.
    newest: Option<Nanos>,
    /// An entry has won against its own deletion, and has its own report.
    has_survivor: bool,
}

impl Merge<'_> {
    pub(super) async fn delete(&self, plan: &mut Plan, ours: &Node, waiting: &[Id]) -> Result<()> {
        let mut is_changed = !retain_present(&mut plan.arrival.remove, ours);
        if plan.arrival.theirs.is_some() {
            // The peer has only removed links.
            let Some(name) = plan.arrival.remove.last().cloned() else { return Ok(()) };
            return self.unlink(plan, ours, name).await;
        }
        if !plan.arrival.is_contested
            && let Some(base) = self.volume.node(View::Base, plan.arrival.base).await?
        {
            is_changed |= self.is_written(ours, &base).await?;
        }
        match plan.arrival.remove.last().cloned() {
            Some(_) if !is_changed && plan.arrival.is_directory => {
                self.delete_directory(plan, ours, waiting).await
            }
            Some(name) if !is_changed => self.unlink(plan, ours, name).await,
            _ => {
                // An application has renamed or written it during the merge.
                plan.arrival.stage = Stage::Received;
                Ok(())
            }
        }
    }

    /// Removes a name. If it is the last one, only a file that is still as in the base is deleted.
    pub(super) async fn unlink(&self, plan: &mut Plan, ours: &Node, name: Name) -> Result<()> {
        plan.arrival.remove.retain(|removed| *removed != name);
        if ours.names.len() > 1 {
            plan.steps.extend([Step::ExpectMetadata(ours.ino, ours.digest), Step::Remove(ours.ino, name)]);
            return Ok(());
        }
        if self.is_worth_keeping(plan, ours).await? && !planted_bugs::is(Bug::MergeDropsLoser) {
            return self.keep_deleted(plan, ours, Rule::Deletion, ours.ctime).await;
        }
        plan.steps.extend([Step::ExpectUnchanged(ours.ino, ours.change), Step::Remove(ours.ino, name)]);
        Ok(())
    }

    async fn is_worth_keeping(&self, plan: &Plan, ours: &Node) -> Result<bool> {
        match self.volume.node(View::Base, plan.arrival.base).await? {
            Some(base) if !plan.arrival.is_contested => {
                let is_touched = ours.kind != NewKind::Directory && ours.mtime != base.mtime;
                Ok(ours.attributes != base.attributes
                    || (is_touched && planted_bugs::is(Bug::TouchConflicts))
                    || self.is_written(ours, &base).await?)
            }
            _ => Ok(true),
        }
    }

    /// The peer's deletion wins against a change at `time`.
    async fn keep_deleted(&self, plan: &mut Plan, ours: &Node, rule: Rule, time: Nanos) -> Result<()> {
        let name = plan.arrival.parked_from.as_ref().unwrap_or(&ours.names[0]).clone();
        let conflict = Conflict::deleted_there(rule, plan, time, name).won_there();
        let kept = self.report(plan, conflict).await?;
        plan.steps.push(Step::Move(ours.ino, ours.names[0].clone(), kept));
        Ok(())
    }

    /// Removes a directory, unless it has entries that the peer had not seen.
    async fn delete_directory(&self, plan: &mut Plan, ours: &Node, waiting: &[Id]) -> Result<()> {
        plan.needs = self.next_deleted_child(ours, &mut plan.searched, waiting).await?;
        if plan.needs.is_some() {
            return Ok(());
        }
        let (name, Remains { newest, has_survivor }) = (ours.names[0].clone(), self.remains(ours).await?);
        plan.arrival.remove.clear();
        if name == conflicts_name() {
            // It cannot be kept inside itself, so it stays if there is anything to keep.
            if newest.is_none() && !self.is_worth_keeping(plan, ours).await? {
                plan.steps
                    .extend([Step::ExpectUnchanged(ours.ino, ours.change), Step::Remove(ours.ino, name)]);
            }
            return Ok(());
        }
        let Some(time) = newest else { return self.unlink(plan, ours, name).await };
        let conflict = Conflict::deleted_there(Rule::Directory, plan, time, name.clone());
        let is_parked = plan.arrival.parked_from.is_some();
        if planted_bugs::is(Bug::RemovalTakesUnseen) && (is_parked || (conflict.peer_wins && !has_survivor)) {
            return self.keep_deleted(plan, ours, Rule::Directory, time).await;
        }
        if let Some(taken) = plan.arrival.parked_from.clone() {
            let conflict =
                Conflict::new(Rule::Name, plan, time, taken.clone()).with(Change::Changed, Change::Named);
            let lost = Name { parent: name.parent, ..taken };
            let beside = self.report_beside(plan, conflict.won_there(), &lost).await?;
            plan.steps.push(Step::Move(ours.ino, name, beside));
            return Ok(());
        }
        if has_survivor { Ok(()) } else { self.report(plan, conflict.won_here()).await.map(drop) }
    }

    /// The next subdirectory after a cookie that has yet to be deleted.
    async fn next_deleted_child(&self, dir: &Node, after: &mut u64, waiting: &[Id]) -> Result<Option<Id>> {
        loop {
            let entries = self.volume.list(dir.ino, *after, ENTRIES).await?;
            for entry in &entries {
                *after = entry.cookie;
                if entry.kind == FileKind::Directory
                    && let (id, Some(Arrival { stage: Stage::Deleting, .. })) =
                        self.arrival_of(entry.ino).await?
                    && !waiting.contains(&id)
                {
                    return Ok(Some(id));
                }
            }
            if entries.len() < ENTRIES.into() {
                return Ok(None);
            }
        }
    }

    async fn remains(&self, dir: &Node) -> Result<Remains> {
        let (mut remains, mut after) = (Remains::default(), 0);
        loop {
            let entries = self.volume.list(dir.ino, after, PAGE).await?;
            let ids = self.volume.ids(&Vec::from_iter(entries.iter().map(|entry| entry.ino))).await?;
            let arrivals = self.volume.get_all(&ARRIVALS, &Vec::from_iter(ids.into_values())).await?;
            remains.has_survivor |= arrivals.values().any(|arrival| arrival.theirs.is_none());
            remains.newest =
                entries.iter().filter_map(|entry| Some(entry.attr?.ctime)).max().max(remains.newest);
            let Some(last) = entries.get(usize::from(PAGE) - 1) else { return Ok(remains) };
            after = last.cookie;
        }
    }
}
