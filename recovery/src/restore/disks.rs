//! The disks of one machine, as a restore sees them: the IDs that they have used, and the data that they lack.

use anyhow::{Context, ensure};
use daemon::data_dir::DataDir;
use daemon::tuning::Tuning;
use doctor::damage::{self, Damage};
use extents::Group;
use metadata::{Offline, Restored};
use namespace::{ExtentRow, Query, Rows, SlotState, query};
use node_agent::{NodeAgent, OpenError, offline};
use placement::check::offline::Faults;
use status::admin::FileFault;
use status::text::count;
use store::DiskId;

use crate::Terminal;
use crate::advance::Seen;
use crate::search::search_disks;

/// The disks of a stopped data directory, opened without changing them.
pub(super) struct Disks {
    agent: NodeAgent,
    unavailable: Vec<DiskId>,
}

/// What the disks lack of the data that restored metadata names.
#[derive(Default)]
struct Comparison {
    damage: Damage,
    /// The extents that are on the disks, but not where the metadata expects them.
    moved: usize,
    /// The extents that only the bucket can have. Nobody has looked for them there.
    in_bucket: u64,
    /// Whether some extents stand for data which this cluster never had.
    has_placeholders: bool,
}

impl Disks {
    pub(super) async fn open(dir: &DataDir, tuning: &Tuning) -> anyhow::Result<Disks> {
        let mut unavailable = Vec::new();
        let agent = offline::open_disks(
            dir,
            tuning,
            |_| true,
            OpenError::is_broken,
            |record, error| {
                tracing::warn!(error, disk = %record.uuid, "a disk is unavailable; data stored only on that disk is not checked");
                unavailable.push(DiskId(record.uuid.into_bytes()));
            },
        )
        .await?;
        ensure!(!agent.disks().is_empty(), "none of the disks of {} can be opened", dir.path().display());
        Ok(Disks { agent, unavailable })
    }

    pub(super) fn survey(&self) -> Seen {
        Seen::on(&self.agent)
    }

    /// Returns the lines that say what the restored metadata lacks.
    pub(super) async fn compare_and_close(
        self,
        restored: &Restored,
        terminal: &dyn Terminal,
    ) -> anyhow::Result<String> {
        let rows = Offline::open(restored.path()).context("cannot read the restored metadata")?;
        let comparison = self.compare(&rows, terminal)?;
        drop(rows);
        self.agent.close().await.context("cannot close the disks")?;
        Ok(comparison.text())
    }

    fn compare(&self, rows: &dyn Rows, terminal: &dyn Terminal) -> anyhow::Result<Comparison> {
        let groups =
            query(rows, &Query::Groups).context("cannot read the placement groups")?.into_groups()?;
        let groups = self.agent.groups(groups);
        let volumes = query(rows, &Query::Volumes).context("cannot read the volumes")?.into_volumes()?;
        let open: Vec<DiskId> = self.agent.disks().iter().map(|disk| disk.store().disk()).collect();
        let mut faults =
            Faults::of_machine(rows, &open, &self.unavailable).context("cannot read the disk list")?;
        let (mut progress, mut done) = (terminal.progress("extents checked"), 0);
        let mut comparison = Comparison::default();
        for volume in &volumes {
            namespace::extents(rows, volume.id, &mut |row, is_alive| {
                if is_alive {
                    comparison.note(&mut faults, &row, self.fragments(&row, &groups));
                }
                done += 1;
                progress(done, done);
                true
            })
            .context("cannot read the extents")?;
        }
        search_disks(&mut faults, &self.agent, |_| false);
        let (moved, has_placeholders) = (faults.take_moved(), faults.has_placeholders());
        let damage = faults.list(rows).context("cannot list the damaged files")?.into();
        Ok(Comparison { damage, moved, has_placeholders, ..comparison })
    }

    /// How many fragments an extent needs, how many are in the indexes of its disks, and how many of those disks are not open.
    fn fragments(&self, row: &ExtentRow, groups: &[Group]) -> (usize, usize, usize) {
        let Some(group) = extents::find_group(groups, row.group) else { return (1, 0, 0) };
        let (mut found, mut silent) = (0, 0);
        for (index, slot) in group.slots.iter().enumerate().filter(|(_, slot)| slot.state == SlotState::In) {
            let fragment = group.fragment(row.id, row.layout, index);
            match self.agent.disks().iter().find(|disk| disk.store().disk() == slot.disk) {
                Some(disk) => found += usize::from(disk.store().entry(&fragment).is_some()),
                None => silent += 1,
            }
        }
        (group.needed.into(), found, silent)
    }
}

impl Comparison {
    /// Notes a live extent, with the counts of its fragments.
    fn note(&mut self, faults: &mut Faults, row: &ExtentRow, (needed, found, silent): (usize, usize, usize)) {
        if faults.note_if_placeholder(row) {
            return;
        }
        if row.blob.is_some() {
            self.in_bucket += u64::from(found < needed);
        } else {
            faults.note(row.id, needed, found, silent);
        }
    }

    fn text(&self) -> String {
        let Comparison { damage, moved, in_bucket, has_placeholders } = self;
        let mut lines = damage.lines(damage::by_path);
        lines.push("not checked: checksums, which `holdfast fsck` verifies, and any bucket".to_owned());
        if *moved > 0 {
            lines.push(format!(
                "data in {} has moved since the backup, and can be read once the job `restore` has ended after the next start",
                count(*moved as u64, "extent")
            ));
        }
        if *in_bucket > 0 {
            lines.push(format!(
                "not checked: {} that only the bucket can have; after the next start, `holdfast fsck` lists the files whose data \
                 has left the bucket",
                count(*in_bucket, "extent")
            ));
        }
        if !damage.files.is_empty() {
            lines.push(
            "the next start searches all disks and any bucket; delete nothing until `holdfast fsck` after it lists the file as damaged"
                .to_owned(),
        );
        }
        let faults = [FileFault::Lost, FileFault::Missing, FileFault::Unavailable].into_iter();
        lines.extend(faults.filter_map(|fault| {
            let state = match fault {
                FileFault::Lost if !has_placeholders => "missing; it was freed since the backup",
                FileFault::Lost => {
                    "missing; a replication or a partial restore had left it out, or it was freed since the backup"
                }
                _ => fault.phrase(),
            };
            Some(format!("data of {} is {state}", damage.affected(fault)?))
        }));
        if damage.files.is_empty() && damage.skipped.is_empty() && *in_bucket == 0 {
            lines.push("no file is missing data, in any volume or snapshot".to_owned());
        }
        lines.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use types::Codec;

    use super::{Comparison, ExtentRow, Faults};
    use crate::search::tests::uploaded_extent;

    #[test]
    fn a_placeholder_is_a_fault_although_its_fragments_are_there() {
        for (codec, is_intact) in [(Codec::PLAIN, true), (Codec::PLAIN.to_placeholder(), false)] {
            let uploaded = uploaded_extent(codec);
            for row in [uploaded, ExtentRow { blob: None, ..uploaded }] {
                let (mut comparison, mut faults) = (Comparison::default(), Faults::default());
                comparison.note(&mut faults, &row, (1, 1, 0));
                assert_eq!((faults.is_empty(), !faults.has_placeholders()), (is_intact, is_intact));
            }
        }
    }

    #[test]
    fn no_file_is_called_complete_while_its_data_is_only_in_the_bucket() {
        assert!(Comparison::default().text().contains("no file is missing data"));
        let text = Comparison { in_bucket: 2, ..Comparison::default() }.text();
        assert!(!text.contains("no file is missing") && text.contains("not checked: 2 extents"), "{text}");
    }
}
