//! The engine of one replication at one site.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use namespace::Reply;
use namespace::replication::{Action, RECORDS_MAX, Role};
use parking_lot::{Mutex, MutexGuard};
use types::VolumeId;

use crate::gaps::Position;
use crate::group::{Group, Ran, explain};
use crate::protocol::{Peer, Request, Response};
use crate::receive::Attempt;
use crate::{Error, Link, Site, SkippedFiles, frame};

/// Sends or receives the snapshots of a replication, according to its role. All futures can be dropped at any time.
pub struct Replicator {
    pub(crate) site: Site,
    pub(crate) name: String,
    link: Arc<dyn Link>,
    /// The most records of a page that it sends.
    pub(crate) page_size: u32,
    /// Held during a step, so that rounds never overlap.
    stepping: tokio::sync::Mutex<()>,
    memory: Mutex<Memory>,
}

/// What a replicator forgets when it restarts.
#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) status: Status,
    /// The role and the epoch that the status is about.
    seen: Option<(Role, u64)>,
    /// The attempt whose pages are accepted.
    pub(crate) attempt: Option<Arc<Attempt>>,
    /// When a verification last used the pinned point.
    pub(crate) pin_used: Option<Duration>,
    /// For each volume of a secondary, the first gap that the next round retries.
    pub(crate) next_gaps: BTreeMap<VolumeId, Position>,
}

/// What a replicator has seen since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// Why the last round failed, at either site.
    pub problem: Option<Error>,
    /// At the primary: the files that the peer lacked parts of after the last round.
    pub skipped: SkippedFiles,
    /// The peer, at the start of the last round.
    pub peer: Option<Peer>,
    /// The bytes of its requests.
    pub sent_bytes: u64,
    /// The bytes of the peer's requests.
    pub received_bytes: u64,
    /// The rounds that it has completed, in either role.
    pub rounds: u64,
}

/// What a step has sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Round {
    /// The bytes of its messages.
    pub bytes: u64,
    /// Their records.
    pub records: u64,
}

impl Replicator {
    /// The engine for the replication `name`.
    pub fn new(site: Site, name: &str, link: Arc<dyn Link>) -> Replicator {
        let (stepping, memory) = Default::default();
        Replicator { site, name: name.into(), link, page_size: RECORDS_MAX as u32, stepping, memory }
    }

    /// Does what the role calls for. `Some` means that the peer now has everything that was written before the call.
    ///
    /// # Errors
    /// The round did not complete. The next step resumes it.
    #[border::boxed]
    pub async fn step(&self) -> Result<Option<Round>, Error> {
        let _alone = self.stepping.lock().await;
        let group = self.group().await?;
        self.release_unused_pin(&group).await?;
        match group.state.role {
            Role::Secondary => Ok(None),
            Role::Promoting => self.run(&group, Action::Advance).await.map(|_| None),
            Role::Primary | Role::Demoting => {
                let result = self.catch_up(group).await;
                self.memory().status.problem = result.as_ref().err().cloned();
                result.map(Some)
            }
        }
    }

    /// Answers a request of the peer, which may be invalid in any way.
    #[border::boxed]
    pub async fn answer(&self, request: &[u8]) -> Vec<u8> {
        self.memory().status.received_bytes += request.len() as u64;
        frame::encode(&self.dispatch(request).await.unwrap_or_else(Response::Failed))
    }

    async fn dispatch(&self, request: &[u8]) -> Result<Response, Error> {
        let result = match frame::decode(request) {
            Ok(Request::Offer { attempt, offer }) => self.decide(attempt, offer).await,
            Ok(Request::Page { attempt, number, page }) => self.receive(attempt, number, Some(page)).await,
            Ok(Request::Finish { attempt, number }) => self.receive(attempt, number, None).await,
            Ok(Request::Pin(point)) => return self.pin(point).await,
            Ok(Request::Digest(request)) => return self.digest(request).await,
            Err(error) => Err(error),
        };
        // The pages behind a failed one must not hide its error.
        if let Some(error) = result.as_ref().err().filter(|error| **error != Error::interrupted()) {
            self.memory().status.problem = Some(error.clone());
        }
        result
    }

    /// What it has seen since it started. The role and the lag are in [`control::state`](crate::control::state).
    pub fn status(&self) -> Status {
        self.memory().status.clone()
    }

    /// This site's role, and the size of each volume.
    ///
    /// # Errors
    /// The metadata cannot be read.
    pub async fn role_and_sizes(&self) -> Result<(Role, Vec<u64>), Error> {
        let group = Group::read(&*self.site.service, &self.name).await?;
        Ok((group.state.role, group.members.iter().map(|member| member.size).collect()))
    }

    pub(crate) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    pub(crate) async fn group(&self) -> Result<Group, Error> {
        let group = Group::read(&*self.site.service, &self.name).await?;
        let (mut memory, now) = (self.memory(), (group.state.role, group.state.epoch));
        if memory.seen.replace(now) != Some(now) {
            memory.status.problem = None;
        }
        if group.state.role == Role::Secondary {
            memory.status.skipped = SkippedFiles::default();
        }
        Ok(group)
    }

    pub(crate) async fn try_run(&self, group: &Group, action: Action) -> Ran {
        group.run(&*self.site.service, &*self.site.clock, action).await
    }

    pub(crate) async fn run(&self, group: &Group, action: Action) -> Result<Reply, Error> {
        self.try_run(group, action).await?.map_err(explain)
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Response, Error> {
        let frame = frame::encode(&request);
        drop(request);
        let bytes = frame.len() as u64;
        let response = self.link.call(frame).await.map_err(Error::unavailable)?;
        self.memory().status.sent_bytes += bytes;
        match frame::decode(&response)? {
            Response::Failed(Error { kind, message }) => {
                Err(Error::new(kind, format!("at the other site: {message}")))
            }
            response => Ok(response),
        }
    }
}
