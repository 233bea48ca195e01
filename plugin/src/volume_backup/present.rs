//! Tells the backups of the volume that has a name now from those of other volumes that had it.

use backup_format::order;
use status::volume_backup::{BackupEntry, BackupList, VolumeOrigin};

use super::choice::{backups_of, find};
use super::source::Source;

/// The volume that has a name now.
pub(super) struct PresentVolume<'a> {
    /// The name, or `NAMESPACE/CLAIM`.
    name: &'a str,
    origin: VolumeOrigin,
    plans: Vec<String>,
}

impl<'a> PresentVolume<'a> {
    /// `None` if there is none, or no cluster says so. Backups are needed most when their volume cannot be looked up.
    pub(super) async fn named(source: &Source, name: &'a str) -> Option<PresentVolume<'a>> {
        let Source::Cluster { server, .. } = source else { return None };
        let volume = crate::volume::find(server, &server.volume(name).await.ok()?).await.ok()??;
        let cluster = server.report().await.ok()?.cluster.to_string();
        let origin = VolumeOrigin { cluster, volume_id: volume.id };
        Some(PresentVolume { name, origin, plans: volume.backups?.plans })
    }

    /// Adds the backups that a search by its name misses: those from before a rename, and all if another volume's plan has the name.
    pub(super) async fn complete(&self, source: &Source, found: &mut BackupList) -> anyhow::Result<()> {
        if self.plans.iter().any(|plan| plan == self.name) {
            return Ok(());
        }
        for plan in &self.plans {
            self.add_own(found, backups_of(source, Some(plan)).await?);
        }
        Ok(())
    }

    fn add_own(&self, found: &mut BackupList, more: BackupList) {
        // These come first, because sorting needs each series in its order.
        let mut all = Vec::from_iter(more.backups.into_iter().filter(|backup| self.is_in(backup)));
        found
            .backups
            .retain(|backup| !all.iter().any(|own| own.id == backup.id && own.target == backup.target));
        all.append(&mut found.backups);
        found.backups = order::sorted(all);
        for problem in more.problems {
            if !found.problems.contains(&problem) {
                found.problems.push(problem);
            }
        }
    }

    /// Removes the backups that have another volume under its name, and returns how many those were.
    pub(super) fn remove_others(&self, backups: &mut Vec<BackupEntry>) -> usize {
        let before = backups.len();
        backups.retain(|backup| {
            self.is_in(backup) || find(backup, self.name).is_none_or(|saved| saved.origin.is_none())
        });
        before - backups.len()
    }

    fn is_in(&self, backup: &BackupEntry) -> bool {
        backup.volumes.iter().any(|saved| saved.origin.as_ref() == Some(&self.origin))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{BackupEntry, BackupList, PresentVolume, VolumeOrigin};

    fn backup(number: u64, name: &str, cluster: &str, volume_id: u32) -> BackupEntry {
        let backup = json!({
            "id": format!("s{number}-1"), "target": "vault", "plan": "p", "taken": number, "state": "complete", "manual": false,
            "kept": false, "volumes": [{"name": name, "origin": {"cluster": cluster, "volume_id": volume_id}}],
        });
        serde_json::from_value(backup).expect("a backup")
    }

    #[test]
    fn a_list_has_the_backups_from_before_a_rename_and_none_of_other_volumes() {
        let origin = VolumeOrigin { cluster: "east".into(), volume_id: 7 };
        let volume = PresentVolume { name: "db", origin, plans: Vec::new() };
        let list = |backups| BackupList { backups, ..BackupList::default() };
        let own = backup(4, "db", "east", 7);
        let mut found = list(vec![backup(1, "db", "east", 2), backup(3, "db", "west", 7), own.clone()]);
        volume.add_own(&mut found, list(vec![backup(2, "old", "east", 7), own, backup(5, "web", "east", 8)]));

        let times = |backups: &[BackupEntry]| Vec::from_iter(backups.iter().map(|backup| backup.taken));
        assert_eq!(times(&found.backups), [1, 2, 3, 4]);
        assert_eq!(volume.remove_others(&mut found.backups), 2);
        assert_eq!(times(&found.backups), [2, 4]);
    }
}
