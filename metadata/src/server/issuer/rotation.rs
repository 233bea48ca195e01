//! Which CA is in use, and the phases of its rotation.
//!
//! The record names the CAs, and each replica's files contain them. Nothing is signed with a new CA until every replica has
//! stored its key, so any later leader can continue.

use std::sync::Arc;

use enroll::join::Refusal;
use identity::Authority;
use meta_client::MetaService;
use status::ca::{CaPhase, CaReport, CaRequest, CaState};
use status::members::SILENT_SECONDS;

use super::records::{CA, CaRecord, MEMBER, MemberRecord, TOKEN, TokenRecord, member_key};
use super::{Issuer, Memory, later, never};

const MANUAL: &str = "docs/operate/certificates.md#switch-from-copied-files";

/// How often a majority is asked to confirm the leadership. On a busy machine, single heartbeats time out.
const CONFIRM_ATTEMPTS: usize = 10;

impl Issuer {
    /// Makes a linearizable read. A deposed leader must not send a member back to an earlier phase.
    async fn confirm_leadership(&self) -> Result<(), Refusal> {
        for _ in 0..CONFIRM_ATTEMPTS {
            if self.service.read(namespace::row_of_level()).await.is_ok() {
                return Ok(());
            }
        }
        Err(later("a majority of the metadata replicas has not confirmed this leader; try again"))
    }

    /// The state and the CAs that it names.
    pub(super) async fn current(&self, memory: &mut Memory) -> Result<(CaState, Arc<Authority>), Refusal> {
        let Some(files) = &self.files else {
            return Err(never(format!(
                "the metadata leader was started with --certs, so it does not have the CA; see {MANUAL}"
            )));
        };
        self.confirm_leadership().await?;
        let generation = self.replica.generation().map_err(later)?.0;
        let record = self.driver().record::<CaRecord>(CA).filter(|record| record.generation == generation);
        let load = || Authority::load(files).map_err(later);
        let Some(CaRecord { state, .. }) = record else { return self.start_over(memory, load()?).await };
        if let Some(known) =
            memory.authority.as_ref().filter(|known| known.fingerprints() == state.authorities)
        {
            return Ok((state, Arc::clone(known)));
        }
        let stored = load();
        let select = |wanted: &[String]| stored.as_ref().ok()?.select(wanted);
        if let Some(found) = select(&state.authorities) {
            return Ok((state, Arc::clone(memory.authority.insert(Arc::new(found)))));
        }
        if state.phase == CaPhase::Trust
            && let Some(old) = state.authorities.get(..1).and_then(select)
        {
            tracing::info!("the previous leader did not pass the new CA on; creating another one");
            return self.enter(memory, CaPhase::Trust, old.with_successor().map_err(later)?).await;
        }
        if self.replica.replicas().0.nodes.len() == 1 {
            return self.start_over(memory, stored?).await;
        }
        tracing::warn!("this replica lacks the key of the cluster's CA; transferring leadership");
        self.replica.hand_over().await;
        Err(later("the leader lacks the key of the cluster's CA; try again"))
    }

    /// Makes this replica's files the cluster's CA: in a new cluster, and after a restore. Restored records may contain
    /// tokens that were revoked since, and names that have changed hands.
    async fn start_over(
        &self,
        memory: &mut Memory,
        authority: Authority,
    ) -> Result<(CaState, Arc<Authority>), Refusal> {
        let driver = self.driver();
        for id in driver.records_under::<TokenRecord>(TOKEN).into_keys() {
            driver.delete_record(&format!("{TOKEN}{id}")).await.map_err(later)?;
        }
        for (name, member) in driver.records_under::<MemberRecord>(MEMBER) {
            let released = MemberRecord { owner: None, token: None, ..member };
            driver.put_record(&format!("{MEMBER}{name}"), &released).await.map_err(later)?;
        }
        self.enter(memory, CaState::recovered(authority.fingerprints()).phase, authority).await
    }

    /// Begins a phase, durably.
    async fn enter(
        &self,
        memory: &mut Memory,
        phase: CaPhase,
        authority: Authority,
    ) -> Result<(CaState, Arc<Authority>), Refusal> {
        let state = CaState { phase, authorities: authority.fingerprints() };
        let record = CaRecord { state, generation: self.replica.generation().map_err(later)?.0 };
        self.driver().put_record(CA, &record).await.map_err(later)?;
        tracing::info!(%phase, authorities = record.state.authorities.join(","), "the state of the CA has changed");
        Ok((record.state, Arc::clone(memory.authority.insert(Arc::new(authority)))))
    }

    /// Begins the next phase if all members have confirmed the present one.
    pub(super) async fn step(&self) -> Result<(), Refusal> {
        let mut memory = self.turn().await?;
        let (state, authority) = self.current(&mut memory).await?;
        self.record_connected().await?;
        let Some(next) = state.next() else {
            self.progress.send_replace(None);
            return Ok(());
        };
        let report = CaReport { state, members: self.members(&memory) };
        self.progress.send_replace(report.progress());
        if let Err(revoked) = self.must_not_be_revoked(&self.name.node) {
            // This replica cannot confirm a phase.
            self.replica.hand_over().await;
            return Err(revoked);
        }
        // The list may lack this replica, but the keys must be on its disk in any case.
        let own = memory.heard.get(&member_key(&self.name.node, self.name.role.as_str()));
        let is_stored = matches!(own, Some((_, Some(certificate))) if report.state.is_met_by(certificate));
        if is_stored && report.unconfirmed().count() == 0 {
            let authority =
                authority.select(&next.authorities).ok_or_else(|| later("a key of the CA is missing"))?;
            self.enter(&mut memory, next.phase, authority).await?;
        }
        Ok(())
    }

    /// Carries out a request, durably.
    pub(super) async fn ca(&self, by: &str, request: CaRequest) -> Result<CaReport, Refusal> {
        if self.files.is_none() && request == CaRequest::Status {
            return Ok(CaReport { state: CaState::recovered(Vec::new()), members: self.connected() });
        }
        let mut memory = self.turn().await?;
        let (mut state, authority) = self.current(&mut memory).await?;
        self.record_connected().await?;
        let before = CaReport { state: state.clone(), members: self.members(&memory) };
        match request {
            CaRequest::Rotate if state.phase == CaPhase::Idle => {
                if let Some(one) =
                    before.members.iter().find(|one| self.must_not_be_revoked(&one.node).is_err())
                {
                    return Err(never(format!(
                        "cannot rotate the CA: the revoked node {0} has a metadata replica; stop and replace that \
                         replica, and run `holdfast cert forget {0}`",
                        one.node
                    )));
                }
                // This replica has the CA, even if it has not checked in yet.
                let own = (self.name.node.as_str(), self.name.role.as_str());
                if let Some(one) =
                    before.members.iter().find(|one| !one.automatic && (&*one.node, &*one.role) != own)
                {
                    return Err(never(format!(
                        "cannot rotate the CA: the {} of {} uses copied certificate files; see {MANUAL}",
                        one.role, one.node
                    )));
                }
                tracing::info!(by, "rotating the CA");
                (state, _) = self
                    .enter(&mut memory, CaPhase::Trust, authority.with_successor().map_err(later)?)
                    .await?;
            }
            CaRequest::Forget { .. } if self.began.elapsed().as_secs() < SILENT_SECONDS => {
                return Err(later(
                    "the leader is new, and cannot tell yet which processes are running; try again",
                ));
            }
            CaRequest::Forget { node } => {
                for member in before.absent_on(&node).map_err(never)? {
                    let key = member_key(&node, &member.role);
                    self.driver().delete_record(&key).await.map_err(later)?;
                    memory.heard.remove(&key);
                    tracing::info!(node, role = member.role, by, "forgot a member");
                }
            }
            CaRequest::Status | CaRequest::Rotate => {}
        }
        Ok(CaReport { state, members: self.members(&memory) })
    }
}
