//! The object that a replicator process drives for one two-way replication.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use namespace::wire_enum;
use replication::{Error, ErrorKind, Link, Site, frame};
use two_way_merge::protocol::{Request, Response};
use two_way_merge::{Io, Peer, Round, SiteNames, printable};
use types::VolumeId;

use crate::error::{of_peer, public, unavailable};
use crate::local::Local;

/// The body of a frame. The tags differ from those of one-way replication.
enum Message {
    /// About the volume at `position` among `volumes`.
    Request {
        position: u32,
        volumes: u32,
        request: Request,
    },
    Response(Response),
    Failed(Error),
}
wire_enum!(Message { 128 => Request { position, volumes, request }, 129 => Response(response), 130 => Failed(error) });

/// What this process has seen of a replication.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// Why the last step failed.
    pub problem: Option<Error>,
    /// The bytes of its responses.
    pub sent_bytes: u64,
    /// The bytes of the peer's responses.
    pub received_bytes: u64,
    /// The steps in which it took a turn.
    pub rounds: u64,
}

/// One two-way replication at this site. It keeps nothing that must survive.
pub struct Replicator {
    site: Site,
    volumes: Vec<VolumeId>,
    link: Arc<dyn Link>,
    names: SiteNames,
    status: Mutex<Status>,
    /// The volume of the current turn, so that its session is closed even if the turn is dropped.
    current: Mutex<Option<Arc<Local>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Replicator {
    /// The volumes pair with the peer's by position.
    pub fn new(site: Site, volumes: Vec<VolumeId>, link: Arc<dyn Link>, names: SiteNames) -> Replicator {
        Replicator { site, volumes, link, names, status: Mutex::default(), current: Mutex::default() }
    }

    /// Takes a turn for each volume whose turn it is; `None` if there is none. One step runs at a time, and may be dropped.
    ///
    /// # Errors
    /// The first error of a volume, which does not stop the others.
    pub async fn step(&self) -> Result<Option<Round>, Error> {
        let (mut total, mut problem) = (None::<Round>, None);
        for position in 0..self.volumes.len() {
            match self.take_turn(position).await {
                Ok(None) => {}
                Ok(Some(round)) => {
                    let total = total.get_or_insert_default();
                    total.bytes += round.bytes;
                    total.records += round.records;
                    total.conflicts += round.conflicts;
                }
                Err(error) => problem = problem.or(Some(public(error))),
            }
        }
        let mut status = lock(&self.status);
        status.rounds += u64::from(total.is_some());
        status.problem.clone_from(&problem);
        problem.map_or(Ok(total), Err)
    }

    async fn take_turn(&self, position: usize) -> Result<Option<Round>, two_way_merge::Error> {
        self.close().await;
        let local = Arc::new(Local::open(&self.site, self.volumes[position]).await?);
        *lock(&self.current) = Some(Arc::clone(&local));
        let peer = Remote { replicator: self, position: position as u32 };
        let outcome = match local.replay_abandoned().await {
            Ok(()) => two_way_merge::take_turn(local.for_merge(&self.names), &peer).await,
            Err(error) => Err(error),
        };
        self.close().await;
        if let Ok(Some(Round { conflicts: conflicts @ 1.., .. })) = outcome {
            let volume = printable(&local.info.name);
            tracing::warn!(
                volume,
                conflicts,
                "both sites changed the same files; run `holdfast conflict list`"
            );
        }
        outcome
    }

    /// Closes the session of a step that was dropped.
    pub async fn close(&self) {
        let current = lock(&self.current).clone();
        if let Some(local) = current {
            local.close().await;
            *lock(&self.current) = None;
        }
    }

    /// Answers a frame of the peer. Calls may be concurrent.
    pub async fn answer(&self, request: &[u8]) -> Vec<u8> {
        let mut response =
            frame::encode(&self.respond(request).await.map_or_else(Message::Failed, Message::Response));
        if response.len() > frame::FRAME_MAX {
            let why = "a file has too many hard links to be replicated; look for it with `find -links +5000`";
            response = frame::encode(&Message::Failed(Error::new(ErrorKind::Refused, why)));
        }
        lock(&self.status).sent_bytes += response.len() as u64;
        response
    }

    async fn respond(&self, request: &[u8]) -> Result<Response, Error> {
        let Message::Request { position, volumes, request } = frame::decode(request)? else {
            return Err(Error::new(ErrorKind::Malformed, "expected a request"));
        };
        let ours = self.volumes.len();
        let Some(volume) = self.volumes.get(position as usize).filter(|_| volumes as usize == ours) else {
            return Err(Error::new(
                ErrorKind::Mismatch,
                format!("the sites replicate {volumes} and {ours} volumes"),
            ));
        };
        let local = Local::open(&self.site, *volume).await.map_err(public)?;
        two_way_merge::answer(local.for_merge(&self.names), request).await.map_err(public)
    }

    /// What this process has seen so far.
    pub fn status(&self) -> Status {
        lock(&self.status).clone()
    }
}

/// One of the peer's volumes.
struct Remote<'a> {
    replicator: &'a Replicator,
    position: u32,
}

impl Peer for Remote<'_> {
    fn ask(&self, request: Request) -> Io<'_, Response> {
        let Remote { replicator, position } = *self;
        let request =
            frame::encode(&Message::Request { position, volumes: replicator.volumes.len() as u32, request });
        Box::pin(async move {
            let response = replicator.link.call(request).await.map_err(unavailable)?;
            lock(&replicator.status).received_bytes += response.len() as u64;
            match frame::decode(&response) {
                Ok(Message::Response(response)) => Ok(response),
                Ok(Message::Failed(error)) | Err(error @ Error { kind: ErrorKind::Mismatch, .. }) => {
                    Err(of_peer(error))
                }
                _ => Err(two_way_merge::Error::Malformed("check that its role is arbiter or member")),
            }
        })
    }
}
