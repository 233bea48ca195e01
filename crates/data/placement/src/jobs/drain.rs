//! Watches the drain of a disk, and retires the disk if it is to be removed.

use status::admin::JobState;
use store::DiskId;

use super::{Jobs, JobsStep};
use crate::cleanup::SweepError;
use crate::copies::{self, fragments};
use crate::driver::Progress;
use crate::need::Parting;
use crate::plan::targets::{Purpose, Targets, group_instead_of};
use crate::records::Job;
use crate::view::{GroupView, View};

/// Fragments that are listed per call.
const LISTED: usize = 512;

impl Jobs {
    /// `trouble` is why no extents could be relocated out of groups whose slots fit on no disk.
    pub(super) async fn drain(
        &mut self,
        view: &View,
        job: &Job,
        retire: bool,
        trouble: Option<String>,
    ) -> Result<JobsStep, SweepError> {
        let at =
            job.goal.disk().and_then(|disk| view.find_disk(disk)).filter(|at| !view.disks[*at].is_retired);
        let Some(at) = at else {
            self.driver
                .end_job(job.id(), JobState::Done, Some("the disk has left the cluster".into()))
                .await?;
            return Ok(JobsStep::Idle);
        };
        let disk = &view.disks[at];
        if !disk.is_draining {
            // The leader that started the job failed before it completed this step.
            let _changing = self.driver.lock_changes().await;
            if self.driver.running_job(job.id()).is_some() {
                self.driver.set_draining(view, disk, true).await?;
            }
            return Ok(JobsStep::More);
        }
        let groups: Vec<&GroupView> =
            view.groups.iter().filter(|group| group.disks().any(|other| other == at)).collect();
        let left = |group: &&GroupView| match group
            .successor
            .filter(|successor| group.slots[successor.index].disk == at)
        {
            Some(successor) => view.disks[successor.disk].lacks(group.id, group.bytes),
            None => group.bytes,
        };
        let remaining: u64 = groups.iter().map(left).sum();
        let waits_for = match groups.is_empty() {
            false => self.blocker(&groups).await?.or_else(|| obstacle(view, at, &groups)).or(trouble),
            true => self.leftovers(view, at).await?,
        };
        let is_done = disk.slots == 0 && waits_for.is_none();
        let done = job.report.total_bytes.saturating_sub(remaining).max(job.report.done_bytes);
        self.driver.note_progress(job.id(), Progress { done, remaining, cursor: None, waits_for }).await?;
        if is_done && self.driver.running_job(job.id()).is_some() {
            if retire {
                self.driver.retire(disk.id).await?;
            }
            let result = match (retire, disk.works) {
                (true, _) => "the disk is retired and can be detached",
                (false, true) => "the disk holds no data",
                (false, false) => {
                    "the disk is unavailable and was not erased, but other disks have replaced it"
                }
            };
            self.driver.end_job(job.id(), JobState::Done, Some(result.into())).await?;
        }
        Ok(JobsStep::Idle)
    }

    /// Names a volume whose placement keeps its data in one of these groups.
    async fn blocker(&self, groups: &[&GroupView]) -> Result<Option<String>, SweepError> {
        let Some(volume) = groups.iter().find_map(|group| self.emptying.blocker(group.id)) else {
            return Ok(None);
        };
        Ok(self.driver.volume_with_data(volume).await?.map(|volume| {
            let name = String::from_utf8_lossy(&volume.name);
            match crate::demand::strict_node(&volume.options) {
                Some(node) => format!(
                    "volume {name} must stay on node {node}, where no other disk has space for it; add a disk to that node"
                ),
                None => format!(
                    "too few other disks of its device class have space for volume {name}; add a disk of that class, or \
                     change the volume's class"
                ),
            }
        }))
    }

    /// Why a disk without slots is still needed. Its old copies are deleted once the new ones are verified.
    async fn leftovers(&self, view: &View, at: usize) -> Result<Option<String>, SweepError> {
        let (disk, need) = (&view.disks[at], || self.driver.waits_for(view, at, Parting::Removal));
        let Some(store) = disk.store.as_ref().filter(|_| disk.works) else { return Ok(need()) };
        let Some(usage) = self.driver.measure_disk(disk.id).await else {
            return Ok(Some("the disk does not report its usage; its agent may need an upgrade".into()));
        };
        for group in usage.keys() {
            let mut after = None;
            loop {
                let listed = store.list(*group, after, LISTED).await?;
                let Some(last) = listed.last() else { break };
                after = Some(last.id);
                let rows = copies::live_rows(
                    self.driver.service(),
                    listed.iter().map(|fragment| fragment.id.extent),
                )
                .await?;
                if let Some(row) = rows.values().next() {
                    let is_whole = view.find_group(row.group).is_some_and(|group| view.is_whole(group));
                    let why = match is_whole {
                        true => "verifying the new copies",
                        false => "some of its data lacks a copy elsewhere; `holdfast status` says what to do",
                    };
                    return Ok(need().or_else(|| Some(why.into())));
                }
            }
        }
        Ok(need().filter(|_| store.has_unread_headers()))
    }
}

/// Why some slot of a disk cannot move.
fn obstacle(view: &View, at: usize, groups: &[&GroupView]) -> Option<String> {
    let id: DiskId = view.disks[at].id;
    if groups.iter().any(|group| view.is_stranded(group)) {
        return Some(format!(
            "all complete copies of some of its data are unavailable; bring them back, or see `holdfast disk fail {id}`"
        ));
    }
    let targets = Targets::new(view);
    let is_stuck = |group: &&&GroupView| {
        let index = group.disks().position(|disk| disk == at).unwrap_or(0);
        let is_going = group.successor.is_some() || (group.is_closed && group.bytes == 0);
        !is_going
            && targets.find(group, index, Purpose::Move).is_none()
            && group_instead_of(view, group).is_none()
    };
    groups.iter().find(is_stuck).map(|group| {
        let class = view.kept_class(group).map(|class| format!("{class} ")).unwrap_or_default();
        match (view.is_cluster, group.slots.len(), fragments(group.redundancy())) {
            _ if group.place.is_pinned => format!(
                "strict volumes stay on their node, which has no other {class}disk with space; add a disk to the node, or delete \
                 these volumes and purge them from the trash"
            ),
            (_, 1, _) => format!("no other {class}disk has space for its data; add a disk"),
            (true, width, what) => {
                format!("{what} need {width} nodes with space on other {class}disks; add a disk or a node")
            }
            (false, width, what) => format!("{what} need {width} other {class}disks with space; add a disk"),
        }
    })
}
