//! Derives the next step of a migration from its objects. It makes no request.

mod choices;
mod pass;

use anyhow::{Context, bail, ensure};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::{Resource, ResourceExt};
use status::text::listed;

use super::objects::{application, has_mode, holder, is_bound, phase, policy, saved, volume_of};
use super::record::{MIGRATION, NewVolume, Phase, RETAIN, Record, WAITING, label};
use super::{Choices, Goal, Objects, Outcome};
use crate::static_pv::ClaimName;

/// The finalizer that keeps a claim while a pod names it.
const PROTECTION: &str = "kubernetes.io/pvc-protection";

/// At most one change of one object.
#[derive(Clone, Debug)]
pub enum Step {
    /// Checks that the new claim and the pod can be created, and then does the same as `Save`.
    Begin(Box<Record>),
    /// Checks that the quotas allow this claim and one for the old volume, and then does the same as `Save`.
    BeginFinishing(Box<Record>, Box<PersistentVolumeClaim>),
    /// Writes the record, and sets the old volume's reclaim policy to `Retain`.
    Save(Box<Record>),
    /// Removes the record and gives the old volume this reclaim policy. The migration has ended.
    Close(String, Outcome),
    CreateClaim(Box<PersistentVolumeClaim>),
    DeleteClaim(Box<PersistentVolumeClaim>),
    /// Raises the request of the claim with this name to this quantity.
    Expand(String, String),
    /// Reserves a volume for a claim.
    Reserve(Box<PersistentVolume>, Box<PersistentVolumeClaim>),
    /// Removes [`WAITING`] from the claim with this name. Kubernetes then binds it at once, and not at its next periodic sync.
    /// The application's claim also returns to its field managers.
    Wake(String),
    /// Sets the reclaim policy of the new volume.
    SetPolicy(String),
    CreatePod(Box<Pod>),
    DeletePod,
    /// Waits for the pod, and shows its progress.
    Watch,
    /// Waits for Kubernetes.
    Wait(String),
    End(Outcome),
}

/// One run of the command.
pub struct Run<'a> {
    name: &'a ClaimName,
    choices: &'a Choices,
    /// Whether this run has seen a pod at work. A failure before that belongs to an earlier run, and is retried.
    has_watched: bool,
    /// Whether this run has seen the end of a pass.
    has_copied: bool,
    /// Whether this run has created a claim with the application's name.
    has_named: bool,
}

fn is_deleted(object: &impl Resource) -> bool {
    object.meta().deletion_timestamp.is_some()
}

/// Deletes a claim, or waits until it is gone.
fn delete(claim: &PersistentVolumeClaim) -> Step {
    match is_deleted(claim) {
        true => Step::Wait(format!(
            "claim {} is being deleted; finalizers: {}",
            claim.name_any(),
            claim.finalizers().join(", ")
        )),
        false => Step::DeleteClaim(claim.clone().into()),
    }
}

fn delete_pod(pod: &Pod) -> Step {
    if is_deleted(pod) {
        Step::Wait(format!("pod {} is being deleted", pod.name_any()))
    } else {
        Step::DeletePod
    }
}

impl<'a> Run<'a> {
    pub fn new(name: &'a ClaimName, choices: &'a Choices) -> Run<'a> {
        Run { name, choices, has_watched: false, has_copied: false, has_named: false }
    }

    /// Learns that a step has succeeded.
    pub fn note_taken(&mut self, step: &Step) {
        self.has_named |= matches!(step, Step::CreateClaim(claim) if claim.name_any() == self.name.name);
    }

    pub fn next(&mut self, objects: &Objects) -> anyhow::Result<Step> {
        let recorded = objects.old_volume.as_ref().map(Record::of).transpose()?.flatten();
        let Some((old, record)) = objects.old_volume.as_ref().zip(recorded) else {
            return self.begin(objects);
        };
        let temporary = [&objects.old_claim, &objects.new_claim].into_iter().flatten().map(Resource::meta);
        for meta in temporary.chain(objects.pod.iter().map(Resource::meta)) {
            let is_ours =
                meta.labels.as_ref().and_then(|labels| labels.get(MIGRATION)) == Some(&label(self.name));
            let name = meta.name.as_deref().unwrap_or_default();
            ensure!(
                is_ours,
                "{name} has a name that the migration needs, but not its label; delete that object"
            );
        }
        let mut chosen = self.with_choices(&record, objects)?;
        // If somebody else deletes the claim, its owner is probably gone. Kubernetes would delete each successor too.
        if objects.claim.as_ref().is_none_or(is_deleted) && (record.new_volume.is_none() || self.has_named) {
            chosen.claim.metadata.owner_references = None;
        }
        if chosen != record || policy(old) != RETAIN {
            return Ok(Step::Save(chosen.into()));
        }
        match record.phase {
            Phase::Copying => self.copy(objects, old, record),
            Phase::Finishing => self.finish(objects, old, record),
            Phase::Verified => self.hand_over(objects, old, &record),
            Phase::Abandoning => self.abandon(objects, old, &record),
        }
    }

    /// Fails if the application keeps the goal from being reached.
    fn check_access(&self, objects: &Objects, claim: &PersistentVolumeClaim) -> anyhow::Result<()> {
        if self.choices.goal == Goal::Finish {
            return self.check_unused(objects);
        }
        ensure!(
            !has_mode(claim, "ReadWriteOncePod") || application(&objects.users).is_none(),
            "claim {} is ReadWriteOncePod, so it cannot be copied while its pod runs; stop the application, and use --finish",
            self.name
        );
        Ok(())
    }

    /// Pods that have ended count too: Kubernetes does not delete their claims.
    fn check_unused(&self, objects: &Objects) -> anyhow::Result<()> {
        let pods = listed(objects.users.iter().map(|pod| format!("{} ({})", pod.name_any(), phase(pod))));
        ensure!(
            objects.users.is_empty(),
            "claim {} is in use by these pods: {pods}; stop the application, delete pods that have ended, and repeat the command",
            self.name
        );
        Ok(())
    }

    fn copy(&mut self, objects: &Objects, old: &PersistentVolume, record: Record) -> anyhow::Result<Step> {
        let (name, is_finishing) = (self.name, self.choices.goal == Goal::Finish);
        // A StatefulSet may delete its claims when it is scaled down. The record has all that the last step needs.
        let claim = objects.claim.as_ref().filter(|claim| !is_deleted(*claim));
        let mut current = record.clone();
        if let Some(claim) = claim {
            ensure!(
                volume_of(claim) == Some(old.name_any().as_str()),
                "claim {name} was replaced after its migration began; use --abandon and begin again"
            );
            current.claim = saved(claim);
        }
        current.application = application(&objects.users).unwrap_or(current.application);
        current.is_copied &= objects.new_claim.is_some();
        if current != record {
            return Ok(Step::Save(current.into()));
        }
        claim.map_or(Ok(()), |claim| self.check_access(objects, claim))?;
        let Some(new_claim) = &objects.new_claim else {
            return Ok(objects
                .pod
                .as_ref()
                .map_or_else(|| Step::CreateClaim(record.new_claim(name).into()), delete_pod));
        };
        if is_deleted(new_claim) {
            return Ok(objects.pod.as_ref().map_or_else(|| delete(new_claim), delete_pod));
        }
        if objects.pod.is_none() && self.has_copied && !is_finishing {
            return Ok(Step::End(Outcome::Copied));
        }
        if objects.pod.is_none()
            && is_finishing
            && (record.is_copied || claim.is_none() && objects.new_volume.is_some())
        {
            let finalizers =
                claim.iter().flat_map(|claim| claim.finalizers()).filter(|one| *one != PROTECTION);
            let finalizers = listed(finalizers);
            ensure!(
                finalizers.is_empty(),
                "claim {name} cannot be replaced while it has these finalizers: {finalizers}"
            );
            let new =
                objects.new_volume.as_ref().context("the new claim has lost its volume; use --abandon")?;
            let waiting = record.final_claim(&old.name_any(), &new.name_any());
            let new_volume = Some(NewVolume { name: new.name_any(), policy: policy(new).to_owned() });
            return Ok(Step::BeginFinishing(
                Record { phase: Phase::Finishing, new_volume, ..record }.into(),
                waiting.into(),
            ));
        }
        ensure!(
            claim.is_some() || objects.pod.is_some(),
            "claim {name} was deleted; its data is kept in PersistentVolume {}; use --finish or --abandon",
            old.name_any()
        );
        let is_pinned = !has_mode(&record.claim, "ReadWriteMany") && application(&objects.users).is_some();
        Ok(match self.pass(objects, &record, is_pinned)? {
            Some(step) => step,
            None if record.is_copied => {
                // A pass that ended before this run may be days old.
                self.has_copied = self.has_watched;
                Step::DeletePod
            }
            None => Step::Save(Record { is_copied: true, ..record }.into()),
        })
    }

    fn finish(&mut self, objects: &Objects, old: &PersistentVolume, record: Record) -> anyhow::Result<Step> {
        if let Some(claim) =
            objects.claim.as_ref().filter(|claim| volume_of(claim) == Some(old.name_any().as_str()))
        {
            if let Some(pod) = &objects.pod {
                return Ok(delete_pod(pod));
            }
            // A pod that has started just now may write what it likes: the last pass begins after the claim is gone.
            if !is_deleted(claim)
                || objects
                    .users
                    .iter()
                    .any(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()))
            {
                self.check_unused(objects)?;
            }
            return Ok(delete(claim));
        }
        if let Some(step) = self.hold_name(objects, old, &record)? {
            return Ok(step);
        }
        ensure!(
            objects.new_claim.as_ref().is_some_and(|claim| {
                !is_deleted(claim)
                    && volume_of(claim) == record.new_volume.as_ref().map(|new| new.name.as_str())
            }),
            "claim {} with the copy was deleted; use --abandon and begin again",
            record.new_claim_name()
        );
        let Some(old_claim) = &objects.old_claim else {
            return Ok(Step::CreateClaim(record.old_claim(self.name).into()));
        };
        if let Some(step) = self.bind(old, old_claim, &record)? {
            return Ok(step);
        }
        let step = self.pass(objects, &record, false)?;
        Ok(step.unwrap_or_else(|| Step::Save(Record { phase: Phase::Verified, ..record }.into())))
    }

    /// Makes sure that the application's name belongs to a claim for the new volume.
    fn hold_name(
        &self,
        objects: &Objects,
        old: &PersistentVolume,
        record: &Record,
    ) -> anyhow::Result<Option<Step>> {
        let new =
            objects.new_volume.as_ref().context("the new volume was deleted; use --abandon")?.name_any();
        Ok(match &objects.claim {
            None => Some(Step::CreateClaim(record.final_claim(&old.name_any(), &new).into())),
            Some(claim) if volume_of(claim) != Some(new.as_str()) => bail!(self.intruder()),
            Some(claim) => is_deleted(claim).then(|| delete(claim)),
        })
    }

    fn hand_over(&self, objects: &Objects, old: &PersistentVolume, record: &Record) -> anyhow::Result<Step> {
        if let Some(step) = self.hold_name(objects, old, record)? {
            return Ok(step);
        }
        let ((claim, new), kept) = objects
            .claim
            .as_ref()
            .zip(objects.new_volume.as_ref())
            .zip(record.new_volume.as_ref())
            .context("the record of the migration names no new volume; use --abandon")?;
        if let Some(pod) = &objects.pod {
            return Ok(delete_pod(pod));
        }
        if let Some(new_claim) = &objects.new_claim {
            return Ok(if policy(new) == RETAIN {
                delete(new_claim)
            } else {
                Step::SetPolicy(RETAIN.to_owned())
            });
        }
        if let Some(step) = self.bind(new, claim, record)?.or_else(|| objects.old_claim.as_ref().map(delete))
        {
            return Ok(step);
        }
        if policy(new) != kept.policy {
            return Ok(Step::SetPolicy(kept.policy.clone()));
        }
        Ok(Step::Close(RETAIN.to_owned(), Outcome::Finished { old_volume: Some(old.name_any()) }))
    }

    fn abandon(&self, objects: &Objects, old: &PersistentVolume, record: &Record) -> anyhow::Result<Step> {
        if let Some(pod) = &objects.pod {
            return Ok(delete_pod(pod));
        }
        let is_old = |claim: &&PersistentVolumeClaim| volume_of(claim) == Some(old.name_any().as_str());
        let restored = objects.claim.as_ref().filter(is_old).filter(|claim| !is_deleted(*claim));
        // Only the last step takes the claim away. If somebody else has deleted it, it stays deleted.
        if let Some(new) = &record.new_volume {
            let step = match (&objects.claim, restored) {
                (None, _) => Some(Step::CreateClaim(record.restored_claim().into())),
                (_, Some(claim)) => match &objects.old_claim {
                    Some(old_claim) => Some(delete(old_claim)),
                    None => self.bind(old, claim, record)?,
                },
                (Some(claim), None) if is_old(&claim) || volume_of(claim) == Some(new.name.as_str()) => {
                    Some(delete(claim))
                }
                (Some(_), None) => bail!(self.intruder()),
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
        let is_kept_copy = |new: &PersistentVolume| {
            policy(new) == RETAIN
                && holder(new).is_some_and(|holder| holder.name == Some(record.new_claim_name()))
        };
        if objects.new_volume.as_ref().is_some_and(is_kept_copy) {
            return Ok(Step::SetPolicy("Delete".to_owned()));
        }
        if let Some(new_claim) = &objects.new_claim {
            return Ok(delete(new_claim));
        }
        // Without its claim, a volume with the policy `Delete` would be deleted at once.
        let Some(claim) = restored.filter(|claim| is_bound(claim)) else {
            return Ok(Step::Close(RETAIN.to_owned(), Outcome::Unclaimed(old.name_any())));
        };
        // The same would happen soon if the claim was created again for an owner that is gone.
        let is_safe = claim.uid() == record.claim_uid || claim.owner_references().is_empty();
        Ok(Step::Close(
            if is_safe { record.old_policy.clone() } else { RETAIN.to_owned() },
            Outcome::Abandoned,
        ))
    }

    /// Binds a claim that names this volume. Returns `None` once it is bound.
    fn bind(
        &self,
        volume: &PersistentVolume,
        claim: &PersistentVolumeClaim,
        record: &Record,
    ) -> anyhow::Result<Option<Step>> {
        let holder = holder(volume).cloned().unwrap_or_default();
        if holder.uid != claim.uid() {
            let ours = [self.name.name.clone(), record.old_claim_name(), record.new_claim_name()];
            let (namespace, name) = (holder.namespace.unwrap_or_default(), holder.name.unwrap_or_default());
            ensure!(
                name.is_empty() || namespace == self.name.namespace && ours.contains(&name),
                "PersistentVolume {} was given to claim {namespace}/{name} during the migration; release it, and repeat the command",
                volume.name_any()
            );
            return Ok(Some(Step::Reserve(volume.clone().into(), claim.clone().into())));
        }
        if claim.annotations().contains_key(WAITING) {
            return Ok(Some(Step::Wake(claim.name_any())));
        }
        Ok((!is_bound(claim)).then(|| Step::Wait(format!("claim {} is being bound", claim.name_any()))))
    }

    fn intruder(&self) -> String {
        format!(
            "something has created claim {} again, with another volume; pause the controller or GitOps tool that did, \
             save any new data in that claim, delete it, and repeat the command; the old volume and the copy are kept",
            self.name
        )
    }
}
