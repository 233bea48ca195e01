//! The request to change the compression or the deduplication of a volume. Both apply to new data.

use namespace::PlacementChange;
use status::admin::{AdminAnswer, JobState};
use types::VolumeOptions;

use super::{Answered, Refusal};
use crate::driver::Driver;
use crate::provisioner::options_blocker;
use crate::records::Goal;

impl Driver {
    pub(super) async fn set_reduction(
        &self,
        name: &str,
        compression: Option<&str>,
        dedupe: Option<bool>,
        by: &str,
    ) -> Answered {
        let set = |options: &VolumeOptions| {
            let mut options = VolumeOptions { dedupe: dedupe.unwrap_or(options.dedupe), ..options.clone() };
            let set = compression.map_or(Ok(()), |method| options.set(VolumeOptions::COMPRESSION, method));
            set.map(|()| options).map_err(|error| Refusal::Invalid(error.to_string()))
        };
        let before = self.volume_named(name).await?.options;
        if set(&before)? == before {
            return Ok(AdminAnswer::Done);
        }
        if let Some(why) = options_blocker(self).await {
            return Err(Refusal::Later(format!("cannot change the policy yet: {why}")));
        }
        let changing = self.lock_changes().await;
        let volume = self.volume_named(name).await?;
        let (old, new) = (&volume.options, set(&volume.options)?);
        let changes = [
            (old.compression != new.compression)
                .then(|| format!("compression {} to {}", old.compression, new.compression)),
            (old.dedupe != new.dedupe).then(|| format!("dedupe {} to {}", old.dedupe, new.dedupe)),
        ];
        let action = changes.into_iter().flatten().collect::<Vec<_>>().join(", ");
        let (compression, dedupe) = (new.compression, new.dedupe);
        self.change(PlacementChange::SetReduction { volume: volume.id, compression, dedupe }).await?;
        let job =
            self.start_job(Goal::Reduction { volume: volume.id.0 }, name.to_owned(), 0, (by, action)).await?;
        drop(changing);
        self.end_job(job.id, JobState::Done, None).await?;
        Ok(AdminAnswer::Done)
    }
}
