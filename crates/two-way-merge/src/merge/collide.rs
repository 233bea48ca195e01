//! A name that the peer has given a file is taken here.

use namespace::NewKind;
use namespace::two_way::{Name, Node, Step};
use types::{Errno, Ino};

use super::keep::Conflict;
use super::{Merge, Plan};
use crate::content::Version;
use crate::error::{Error, Result};
use crate::ledger::{View, bind};
use crate::report::{Change, Fingerprint, Rule, conflicts_name};

/// Followed by a number, the name of a file that has made way for another and waits for its own move.
const PARKED_PREFIX: &str = ".holdfast-moving-";

impl Merge<'_> {
    pub(super) async fn collide(
        &self,
        plan: &mut Plan,
        ours: Option<&Node>,
        name: Name,
        occupant: Ino,
    ) -> Result<()> {
        if plan.arrival.ino == Some(occupant) {
            plan.arrival.add.pop();
            plan.arrival.remove.retain(|removed| *removed != name);
            return Ok(());
        }
        let (occupant, (id, arrival)) =
            (self.volume.existing(occupant).await?, self.arrival_of(occupant).await?);
        if !occupant.names.contains(&name) {
            return Err(Error::Rejected(Errno::EAGAIN));
        }
        let our_time = match arrival {
            Some(arrival) if arrival.remove.contains(&name) => {
                plan.steps.extend(self.make_way(Plan::new(id, arrival), &occupant, &name).await?);
                return self.put(plan, ours, name).await;
            }
            Some(arrival) => arrival.our_time,
            None if ours.is_none() && self.is_twin(plan, &occupant).await? => {
                return self.adopt(plan, &occupant).await;
            }
            None => occupant.ctime,
        };
        let arriving = ours.map_or(plan.their_fingerprint()?, Fingerprint::of_node);
        let conflict = Conflict::new(Rule::Name, plan, our_time, name.clone())
            .with(Change::Named, Change::Named)
            .with_fingerprints(Fingerprint::of_node(&occupant), arriving);
        if !conflict.peer_wins || name == conflicts_name() {
            return self.lose(plan, ours, conflict).await;
        }
        let kept = self.report(plan, conflict).await?;
        plan.steps.push(Step::Move(occupant.ino, name.clone(), kept));
        self.put(plan, ours, name).await
    }

    /// The steps that free a name which the peer has taken from its occupant.
    async fn make_way(&self, mut plan: Plan, occupant: &Node, name: &Name) -> Result<Vec<Step>> {
        if plan.arrival.add.is_empty() && !plan.arrival.is_directory {
            self.unlink(&mut plan, occupant, name.clone()).await?;
            return Ok(plan.finish());
        }
        let parked =
            Name { parent: name.parent, name: format!("{PARKED_PREFIX}{}", self.new_inode().await?).into() };
        plan.steps.push(Step::Move(occupant.ino, name.clone(), parked.clone()));
        plan.arrival.remove.retain(|removed| removed != name);
        plan.arrival.remove.push(parked);
        plan.arrival.parked_from = Some(name.clone());
        Ok(plan.finish())
    }

    /// Whether this site has created the same thing under the same name.
    async fn is_twin(&self, plan: &mut Plan, occupant: &Node) -> Result<bool> {
        if occupant.kind != plan.theirs()?.kind
            || self.volume.node(View::Base, Some(occupant.ino)).await?.is_some()
        {
            return Ok(false);
        }
        let Some((_, theirs)) = plan.arrival.content else { return Ok(occupant.kind != NewKind::File) };
        let Some(ours) = self.volume.node(View::Received, Some(occupant.ino)).await? else {
            return Ok(false);
        };
        let ours = Version::of(View::Received, &ours);
        let is_equal = self.content.are_equal(&ours, &theirs).await?;
        if is_equal {
            // Otherwise the next offer would send these bytes, because they are in other extents.
            plan.arrival.content = Some((plan.id, ours));
        }
        Ok(is_equal)
    }

    /// The twin takes the peer's ID. The peer has never heard of its own.
    async fn adopt(&self, plan: &mut Plan, twin: &Node) -> Result<()> {
        plan.steps.push(Step::ExpectMetadata(twin.ino, twin.digest));
        let attributes = self.merge_attributes(plan, twin, None).await?;
        plan.steps
            .extend((attributes != twin.attributes).then_some(Step::SetAttributes(twin.ino, attributes)));
        plan.steps.extend(bind(plan.id, twin.ino));
        plan.steps.extend(plan.arrival.staged.take().map(Step::Unstage));
        (plan.arrival.ino, plan.arrival.our_time) = (Some(twin.ino), twin.ctime);
        plan.arrival.add.pop();
        Ok(())
    }
}
