//! Checks directory quotas: each inode has the right project label, and each quota's usage is the sum of its inodes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use types::Ino;

use super::data::AnyBody;
use super::files::Seen;
use super::scan::Keys;
use super::table::Table;
use super::tree::numbers;
use super::{Check, Fault};
use crate::keys::{self, class, kind};
use crate::query::{FileKind, QuotaState};
use crate::replication::quotas::Limits;
use crate::row::inode::Inode;
use crate::row::names::Dentry;
use crate::row::project::{NONE, Project, Unvisited, Use};
use crate::row::volume::Volume;
use crate::rows::RowsError;

type Projects = BTreeMap<Ino, Project>;

/// The projects of a volume, with the usage that has been counted for them.
pub(super) struct Quotas {
    projects: Projects,
    counted: BTreeMap<Ino, Use>,
}

/// A project and all projects that enclose it, innermost first. `None` if one of them is missing or they form a cycle.
fn chain(projects: &Projects, label: Ino) -> Option<Vec<Ino>> {
    let mut chain = Vec::new();
    let mut at = label;
    while at != NONE {
        if chain.contains(&at) {
            return None;
        }
        chain.push(at);
        at = projects.get(&at)?.outer;
    }
    Some(chain)
}

/// Whether a file with the project `label` may have a link in a directory of the project `within`. For that, `label`
/// must enclose `within`, and the projects in between must have `has_strays` set. `is_noted` is `false` during a quota
/// walk, which may not have set those flags yet.
fn is_stray(projects: &Projects, label: Ino, within: Ino, is_noted: bool) -> bool {
    let Some(around) = chain(projects, within) else { return false };
    let mut passed = around.iter().take_while(|at| **at != label);
    (label == NONE || around.contains(&label)) && (!is_noted || passed.all(|at| projects[at].has_strays))
}

impl Check<'_> {
    /// Reads the project rows, and checks the queue of the quota walk and the project labels of inodes.
    pub(super) fn quotas(&mut self, volume: &Volume) -> Result<Quotas, RowsError> {
        let mut projects = Projects::new();
        self.each(kind::PROJECT, |_, key, row: Project| {
            projects.insert(Ino(keys::last_u64(key)), row);
        })?;
        self.each(kind::SUSPENDED_QUOTA, |_, _, _: Limits| {})?;
        let unvisited = self.unvisited()?;
        // The volume must be marked as counting exactly while the walk has directories left.
        if (volume.counting != NONE) == unvisited.is_empty() {
            self.problem(&keys::volume(self.id), Fault::WrongState);
        }
        if !projects.is_empty() {
            self.labels(volume, &projects, &unvisited)?;
        }
        Ok(Quotas { projects, counted: BTreeMap::new() })
    }

    /// Counts the inode with this key toward its project, and those that enclose it.
    pub(super) fn charge_projects(&mut self, quotas: &mut Quotas, key: &[u8], seen: &Seen) {
        let label = seen.inode.project;
        let Some(chain) = chain(&quotas.projects, label) else {
            return self.problem(key, Fault::NoProject(label));
        };
        for at in chain {
            let sum = quotas.counted.entry(at).or_insert(Use { bytes: 0, inodes: 0 });
            sum.bytes = sum.bytes.saturating_add(seen.allocated);
            sum.inodes += 1;
        }
    }

    /// Checks the project rows, once all inodes are counted.
    pub(super) fn project_totals(&mut self, volume: &Volume, quotas: &Quotas) -> Result<(), RowsError> {
        let Quotas { projects, counted } = quotas;
        for (at, project) in projects {
            let key = keys::of_inode(self.id, kind::PROJECT, *at);
            let sum = counted.get(at).copied().unwrap_or(Use { bytes: 0, inodes: 0 });
            self.compare(&key, "bytes", project.bytes, sum.bytes);
            self.compare(&key, "inodes", project.inodes, sum.inodes);
            let dir = self.peek::<Inode>(&keys::inode(self.id, *at))?;
            let labelled = dir.is_some_and(|dir| dir.is_dir() && dir.nlink > 0 && dir.project == *at);
            let right = match project.state {
                QuotaState::Counting => labelled && volume.counting == *at,
                QuotaState::Set => labelled && volume.counting != *at,
                QuotaState::Removing => !labelled && volume.counting == *at,
                QuotaState::Removed => !labelled && project.inodes > 0,
            };
            if !right {
                self.problem(&key, Fault::WrongState);
            }
        }
        Ok(())
    }

    /// Checks and returns the directories that the quota walk has yet to visit.
    fn unvisited(&mut self) -> Result<BTreeSet<u64>, RowsError> {
        let mut unvisited = BTreeSet::new();
        let mut lost = None;
        self.each(kind::RECLAIM, |check, key, _: AnyBody| {
            if key[keys::PREFIX] != class::UNVISITED {
                return;
            }
            let dir = keys::last_u64(key);
            match check.peek::<Inode>(&keys::inode(check.id, Ino(dir))) {
                Ok(Some(inode)) if !inode.is_dir() => check.problem(key, Fault::WrongState),
                Ok(_) => {}
                Err(error) => lost = Some(error),
            }
            unvisited.insert(dir);
            if let Err(error) = check.one::<Unvisited>(key) {
                lost = Some(error);
            }
        })?;
        lost.map_or(Ok(unvisited), Err)
    }

    /// Checks that each linked inode counts toward the same quota as its directory, with the exceptions below.
    fn labels(
        &mut self,
        volume: &Volume,
        projects: &Projects,
        unvisited: &BTreeSet<u64>,
    ) -> Result<(), RowsError> {
        let walked = projects.get(&volume.counting);
        let (old_label, new_label) = match walked {
            Some(project) if project.state == QuotaState::Counting => (Some(project.outer), volume.counting),
            Some(project) => (Some(volume.counting), project.outer),
            None => (None, NONE),
        };
        let mut labels = Table::new();
        self.reread(&Keys::under(keys::prefix(self.id, kind::INODE)), |_, key, inode: Inode| {
            labels.push(keys::last_u64(key), inode.project);
        })?;
        self.each(kind::DENTRY, |check, key, row: Dentry| {
            let (Some(&of_dir), Some(&label)) = (labels.get(numbers(key).0), labels.get(row.ino.0)) else {
                return;
            };
            let counts_for = match label == row.ino {
                true => projects.get(&label).map_or(NONE, |project| project.outer),
                false => label,
            };
            // A file that has or had a hard link outside the quota counts there instead.
            let is_file = row.kind != FileKind::Directory;
            let outside = is_file && is_stray(projects, counts_for, of_dir, unvisited.is_empty());
            // Inside a nested quota, the walk may still reach this directory later.
            let comes = is_file && of_dir != new_label && !unvisited.is_empty();
            let waits = old_label == Some(counts_for) && (comes || unvisited.contains(&numbers(key).0));
            if counts_for != of_dir && !outside && !waits {
                check.problem(key, Fault::OtherProject { counts_for, dir: of_dir });
            }
        })
    }
}
