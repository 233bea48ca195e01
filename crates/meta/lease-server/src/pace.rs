//! The request that every mount sends once a second: it reads the volume, and gets its share of the volume's limits.

use budget::WHOLE_SHARE;
use meta_client::CallError;
use namespace::{Answer, Demand, LeaseResponse, LimitShares, Pace, Query};
use types::SessionId;

use crate::volume::Volume;

impl Volume {
    pub(crate) async fn pace(
        &self,
        session: SessionId,
        demand: Option<Demand>,
    ) -> Result<LeaseResponse, CallError> {
        // The read comes first, because it also proves that this replica still leads.
        let Answer::Volume(volume) = self.common.service.read(Query::Volume { volume: self.id }).await?
        else {
            return Ok(LeaseResponse::Done);
        };
        let shares = match demand {
            Some(demand) => Some(self.share(session, demand).await?),
            None => None,
        };
        let pauses_all = self.common.intents_paused.get().is_some_and(|is_paused| is_paused());
        let (now, traffic) = (self.common.now(), self.common.traffic.lock());
        let (is_contended, pauses_intents) =
            (traffic.is_contended(self.id, now), pauses_all || traffic.pauses_intents(self.id));
        Ok(LeaseResponse::Pace(Pace { volume, shares, is_contended, pauses_intents }))
    }

    /// Shares are kept even without a limit, so that a new limit holds from its first moment.
    async fn share(&self, session: SessionId, demand: Demand) -> Result<LimitShares, CallError> {
        let held: [u32; 3] = match demand.held {
            Some(held) => held.into(),
            None => [WHOLE_SHARE / self.common.sessions(self.id).await?.len().max(1) as u32; 3],
        };
        let wanted: [u32; 3] = demand.wanted.into();
        let mut tables = self.shares.lock();
        let now = self.common.now();
        Ok([0, 1, 2].map(|kind| tables[kind].report(now, session.0, wanted[kind], held[kind])).into())
    }
}
