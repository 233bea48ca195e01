//! Turns the user's choices into a record: at the beginning, and when a later command changes them.

use anyhow::{Context, bail, ensure};
use kube::ResourceExt;

use super::{Run, Step, is_deleted};
use crate::admin::quantity;
use crate::migration::objects::{
    application, bytes, capacity, is_bound, is_on_holdfast, policy, requested_bytes, saved,
};
use crate::migration::record::{MIGRATED_FROM, Phase, Record};
use crate::migration::{Choices, Goal, Objects, Outcome};
use crate::static_pv::DEFAULT_CLASS;

impl Run<'_> {
    /// The step while there is no record.
    pub(super) fn begin(&self, objects: &Objects) -> anyhow::Result<Step> {
        let name = self.name;
        let claim = objects.claim.as_ref().with_context(|| format!("claim {name} does not exist"))?;
        let old = objects.old_volume.as_ref().filter(|_| is_bound(claim) && !is_deleted(claim));
        let old =
            old.with_context(|| format!("claim {name} is not bound to a volume, or is being deleted"))?;
        // A repeated command finds the claim in the class that it names.
        let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
        let changes_class = self.choices.storage_class.as_ref().is_some_and(|chosen| Some(chosen) != class);
        if is_on_holdfast(old) && !changes_class {
            ensure!(
                self.choices.goal != Goal::Abandon,
                "claim {name} is on Holdfast, and no migration is in progress"
            );
            ensure!(
                self.choices.size.is_none_or(|size| bytes(&quantity(size)) == requested_bytes(claim)),
                "claim {name} is on Holdfast, and --size alone does not move it; to expand it, raise its request; to shrink \
                 it, also name another class with --storage-class"
            );
            return Ok(Step::End(Outcome::Finished {
                old_volume: claim.annotations().get(MIGRATED_FROM).cloned(),
            }));
        }
        if self.choices.goal == Goal::Abandon {
            return Ok(Step::End(Outcome::Abandoned));
        }
        ensure!(
            claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) != Some("Block"),
            "claim {name} is a block device, and only filesystems can be migrated; copy it to a new block claim with dd"
        );
        ensure!(
            !claim.owner_references().iter().any(|owner| owner.kind == "Pod"),
            "claim {name} is deleted with its pod, so it cannot be migrated; change the class in the pod's template"
        );
        // Whether the application is in the way is checked later: stopping it may delete the claim, so the volume must be kept first.
        let start: String = name.name.replace('.', "-").chars().take(36).collect();
        let id: String = claim.uid().unwrap_or_default().chars().take(8).collect();
        let size = self.choices.size.unwrap_or_else(|| capacity(old).max(requested_bytes(claim)));
        let record = Record {
            phase: Phase::Copying,
            prefix: format!("{start}-migrate-{id}"),
            claim: saved(claim),
            claim_uid: claim.uid(),
            old_policy: policy(old).to_owned(),
            storage_class: self.choices.storage_class.as_deref().unwrap_or(DEFAULT_CLASS).to_owned(),
            size: quantity(size),
            // The step looks up the default.
            image: self.choices.image.clone().unwrap_or_default(),
            architectures: Vec::new(),
            excluded: self.choices.excluded.clone(),
            skipped_xattrs: self.choices.skipped_xattrs.clone(),
            application: application(&objects.users).unwrap_or_default(),
            compare_all: self.choices.compare_all,
            end_backups: self.choices.end_backups,
            attributes_class: (claim.spec.as_ref())
                .and_then(|spec| spec.volume_attributes_class_name.clone())
                .filter(|class| is_on_holdfast(old) && !class.is_empty()),
            // The step finds these out too.
            is_strict: false,
            has_default_resources: false,
            is_copied: false,
            new_volume: None,
        };
        Ok(Step::Begin(record.into()))
    }

    /// The record after this run's choices.
    pub(super) fn with_choices(&self, record: &Record, objects: &Objects) -> anyhow::Result<Record> {
        let (name, Choices { goal, storage_class, size, image, excluded, skipped_xattrs, .. }) =
            (self.name, self.choices);
        let mut record = record.clone();
        match (goal, record.phase) {
            (Goal::Copy, Phase::Finishing | Phase::Verified) => {
                bail!("the last step of the migration of {name} has begun; continue it with --finish")
            }
            (Goal::Copy | Goal::Finish, Phase::Abandoning) => {
                bail!("the migration of {name} is being abandoned; complete that with --abandon")
            }
            (Goal::Abandon, Phase::Verified) if objects.new_volume.is_some() => {
                bail!(
                    "the application may already use the new volume; complete the migration with --finish, and then go back"
                )
            }
            (Goal::Abandon, _) => record.phase = Phase::Abandoning,
            _ => {}
        }
        let class = &record.storage_class;
        ensure!(
            storage_class.as_ref().is_none_or(|chosen| chosen == class),
            "the migration of {name} uses StorageClass {class}; to choose another, use --abandon and begin again"
        );
        if let Some(size) = *size {
            let is_provisioned =
                objects.new_claim.as_ref().is_some_and(|claim| requested_bytes(claim) > size);
            ensure!(
                !is_provisioned,
                "the new volume has {}, and cannot shrink; use --abandon and begin again",
                record.size
            );
            record.size = quantity(size);
        }
        record.compare_all |= self.choices.compare_all;
        if let Some(image) = image.as_ref().filter(|image| **image != record.image) {
            (record.image, record.architectures) = (image.clone(), Vec::new());
        }
        for (known, more) in [(&mut record.excluded, excluded), (&mut record.skipped_xattrs, skipped_xattrs)]
        {
            known.extend_from_slice(more);
            known.sort();
            known.dedup();
        }
        Ok(record)
    }
}
