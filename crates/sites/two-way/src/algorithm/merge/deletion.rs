//! Decides what happens to a file that one site has deleted and the other still has.
//!
//! | the other site has | result |
//! |---|---|
//! | moved the directory, or one above it | it stays; see `subtree` |
//! | written or renamed the file | it stays if that was later, or if its directory was removed too; else it is kept as a loser |
//! | added links | only these stay |
//! | changed attributes | it is kept as a loser |
//! | at most set the mtime | it is deleted |

use std::collections::BTreeSet;

use namespace::NewKind;
use namespace::two_way::Node;
use planted_bugs::Bug;

use super::compare::{added_names, written_at};
use super::keep::{Conflict, first_name};
use super::subtree::Fate;
use super::{Merge, Plan};
use crate::algorithm::content::Version;
use crate::algorithm::error::Result;
use crate::algorithm::ledger::{Arrival, Stage, View};
use crate::algorithm::report::Rule;

/// What the site that still has a file has done to it since the base.
#[derive(Default)]
struct Changes {
    is_directory: bool,
    is_written: bool,
    is_touched: bool,
    has_new_attributes: bool,
    names: usize,
    new_names: usize,
    /// The deleting site has also removed a directory in which the file has a name.
    is_in_removed_directory: bool,
}

impl Changes {
    fn is_renamed(&self) -> bool {
        self.new_names > 0 && self.new_names == self.names
    }

    /// Whether they can win against the deletion.
    fn contest(&self) -> bool {
        self.is_written
            || self.is_renamed()
            || (planted_bugs::is(Bug::MetadataUndoesContent)
                && (self.has_new_attributes || self.new_names > 0))
            || (planted_bugs::is(Bug::TouchConflicts) && self.is_touched && !self.is_directory)
    }

    /// Whether they win even if the deletion was later, because removing a directory takes only what its remover has seen.
    fn win_at_any_time(&self) -> bool {
        (self.is_directory || self.is_in_removed_directory) && !planted_bugs::is(Bug::RemovalTakesUnseen)
    }
}

impl Merge<'_> {
    pub(super) async fn deleted_there(&self, plan: &mut Plan, ours: &Node, base: &Node) -> Result<()> {
        let added = added_names(ours, base);
        let mut changes = Changes {
            is_directory: ours.kind == NewKind::Directory,
            is_written: self.is_written(ours, base).await?,
            is_touched: ours.mtime != base.mtime,
            has_new_attributes: ours.attributes != base.attributes,
            names: ours.names.len(),
            new_names: added.len(),
            is_in_removed_directory: false,
        };
        let mut remove = Vec::new();
        for name in &ours.names {
            let fate = self.fate_there(name.parent).await?;
            changes.is_in_removed_directory |= fate == Fate::Removed;
            remove.extend((fate != Fate::Rescued).then(|| name.clone()));
        }
        let time =
            if changes.is_renamed() { ours.ctime } else { written_at(ours.mtime, ours.ctime, base.mtime) };
        let conflict = Conflict::deleted_there(Rule::Deletion, plan, time, first_name(ours));
        let (arrival, is_rescued) = (&mut plan.arrival, remove.len() < ours.names.len());
        (arrival.is_contested, arrival.parked_from, arrival.our_time) = (changes.contest(), None, time);
        if changes.contest() && (is_rescued || changes.win_at_any_time() || !conflict.peer_wins) {
            (arrival.stage, arrival.remove) = (Stage::Done, Vec::new());
            // The report of a rescued directory covers its files.
            return if is_rescued { Ok(()) } else { self.report(plan, conflict.won_here()).await.map(drop) };
        }
        if !changes.is_renamed() {
            let added = BTreeSet::from_iter(added);
            remove.retain(|name| !added.contains(name));
        }
        (arrival.stage, arrival.remove) = (Stage::Deleting, remove);
        Ok(())
    }

    pub(super) async fn deleted_here(&self, plan: &mut Plan) -> Result<()> {
        let before = plan.arrival.clone();
        let arrival = &mut plan.arrival;
        (arrival.stage, arrival.add, arrival.remove, arrival.parked_from) =
            (Stage::Done, Vec::new(), Vec::new(), None);
        let Some(theirs) = &before.theirs else { return Ok(()) };
        let mut changes = Changes {
            is_directory: before.is_directory,
            names: theirs.links.len(),
            new_names: before.add.len(),
            ..Changes::default()
        };
        let (mut lasting, mut replaced) = (Vec::new(), Vec::new());
        // At a later stage, the application that deleted the file had seen the peer's content and attributes.
        if before.stage == Stage::Received
            && let Some(base) = self.volume.node(View::Base, before.base).await?
        {
            changes.is_written = self.is_written_there(&before, &base).await?;
            changes.is_touched = theirs.mtime != base.mtime;
            changes.has_new_attributes = theirs.attributes != base.attributes;
            lasting = self.rescued_links(&theirs.links).await?;
            if !changes.is_renamed() {
                if changes.new_names > 0 {
                    replaced = self.replaced_links(plan, &base, &[]).await?;
                }
                plan.arrival.their_time = written_at(theirs.mtime, before.their_time, base.mtime);
            }
        }
        for link in &theirs.links {
            changes.is_in_removed_directory |= self.fate_here(link.parent).await? == Fate::Removed;
        }
        let (time, is_rescued) = (self.deletion_time(before.ino).await?, !lasting.is_empty());
        let conflict = Conflict::deleted_here(Rule::Deletion, plan, time, theirs.links[0].clone());
        if changes.contest() && (is_rescued || changes.win_at_any_time() || conflict.peer_wins) {
            if !is_rescued {
                self.report(plan, conflict.won_there()).await?;
            }
            plan.arrival.revive(theirs.links.clone());
            return Ok(());
        }
        if !changes.is_renamed() {
            lasting.extend(before.add.into_iter().chain(replaced));
            lasting.sort();
            lasting.dedup();
        }
        if !lasting.is_empty() {
            plan.arrival.revive(lasting);
        } else if changes.contest() || changes.has_new_attributes {
            let kept = self.report(plan, conflict.won_here()).await?;
            match changes.is_directory {
                // Only an empty copy, because a later entry may still bring the directory itself back.
                true => _ = self.create(plan, kept).await?,
                false => self.put(plan, None, kept).await?,
            }
        }
        Ok(())
    }

    /// Whether the peer has changed a file's bytes since the base.
    pub(super) async fn is_written_there(&self, arrival: &Arrival, base: &Node) -> Result<bool> {
        match arrival.new_content() {
            Some(content) => Ok(!self.content.are_equal(&Version::of(View::Base, base), content).await?),
            None => Ok(false),
        }
    }
}
