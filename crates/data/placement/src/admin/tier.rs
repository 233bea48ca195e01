//! The request to change where a volume's data lives.

use namespace::{BucketChange, PlacementChange};
use status::admin::{AdminAnswer, JobState};
use types::{Redundancy, Tier, VolumeOptions};

use super::{Answered, Refusal};
use crate::driver::Driver;
use crate::provisioner::options_blocker;
use crate::records::Goal;

impl Driver {
    pub(super) async fn set_tier(
        &self,
        name: &str,
        tier: Option<&str>,
        cold: Option<&str>,
        by: &str,
    ) -> Answered {
        let set = |old: &VolumeOptions| {
            let mut new = old.clone();
            for (option, value) in [(VolumeOptions::TIER, tier), (VolumeOptions::COLD_REDUNDANCY, cold)] {
                value
                    .map_or(Ok(()), |value| new.set(option, value))
                    .map_err(|error| Refusal::Invalid(error.to_string()))?;
            }
            Ok::<_, Refusal>(new)
        };
        let volume = self.volume_named(name).await?;
        let new = set(&volume.options)?;
        if new == volume.options {
            return Ok(AdminAnswer::Done);
        }
        if new.tier != volume.options.tier && !self.offload().is_configured && new.tier != Tier::Local {
            return Err(Refusal::Invalid(format!("cannot change volume {name}: {}", Tier::NO_BUCKET)));
        }
        let is_elsewhere = self.service().partition_of(volume.id) != 0;
        if new.tier != Tier::Local && is_elsewhere && self.level() < namespace::BUCKET_EVERYWHERE_LEVEL {
            return Err(Refusal::Later(format!(
                "cannot change volume {name} yet: outside metadata partition 0, the bucket needs feature level 2; complete the \
                 upgrade first"
            )));
        }
        if let Some(cold) = new.cold_redundancy.filter(|cold| volume.options.cold_redundancy != Some(*cold)) {
            let usual = self.redundancy_or_default(&volume);
            self.check_relatives(&volume, usual, cold).await?;
            self.check_redundancy(cold).await?;
        }
        if let Some(why) = options_blocker(self).await {
            return Err(Refusal::Later(format!("cannot change the policy yet: {why}")));
        }
        let changing = self.lock_changes().await;
        let old = self.volume_named(name).await?.options;
        let new = set(&old)?;
        let text = |cold: Option<Redundancy>| cold.map_or("none".into(), |cold| cold.to_string());
        let changes = [
            (old.tier != new.tier).then(|| format!("tier {} to {}", old.tier, new.tier)),
            (old.cold_redundancy != new.cold_redundancy).then(|| {
                format!("cold redundancy {} to {}", text(old.cold_redundancy), text(new.cold_redundancy))
            }),
        ];
        let action = changes.into_iter().flatten().collect::<Vec<_>>().join(", ");
        let (tier, cold_redundancy) = (new.tier, Redundancy::to_bits(new.cold_redundancy));
        self.change(PlacementChange::Bucket(BucketChange::SetTier {
            volume: volume.id,
            tier,
            cold_redundancy,
        }))
        .await?;
        self.learn_schemes().await?;
        if old.cold_redundancy.is_some() && old.cold_redundancy != new.cold_redundancy {
            self.hints().wrong_redundancy.insert(volume.id);
        }
        let job =
            self.start_job(Goal::Tier { volume: volume.id.0 }, name.to_owned(), 0, (by, action)).await?;
        drop(changing);
        self.end_job(job.id, JobState::Done, None).await?;
        Ok(AdminAnswer::Done)
    }
}
