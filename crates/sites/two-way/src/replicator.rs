//! The object that a replicator process drives for one two-way replication.

mod inquiry;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use namespace::wire_enum;
use one_way::{Error, ErrorKind, Link, Site, SkippedFiles, frame};
use parking_lot::Mutex;
use types::{VolumeId, printable};

use self::inquiry::Checked;
use crate::algorithm::protocol::{Request, Response};
use crate::algorithm::{self, Io, Peer, Round, SiteNames};
use crate::error::{of_peer, public, unavailable};
use crate::local::Local;

/// How long a failure to send is shown. The peer tries again sooner.
const UNSENT_SHOWN: Duration = Duration::from_secs(45);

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
    /// Why the last step failed, or why this site's offer cannot be sent.
    pub problem: Option<Error>,
    /// By the position of the volume: the files that this site has skipped.
    pub skipped: BTreeMap<usize, SkippedFiles>,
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
    /// The last failure to send a file, with the position of its volume and its time.
    unsent: Mutex<Option<(usize, Duration, Error)>>,
    /// The positions of the volumes whose offers the peer has declined. It waits for this site until their next turn.
    declined: Mutex<BTreeSet<usize>>,
    /// The volume of the current turn, so that its session is closed even if the turn is dropped.
    current: Mutex<Option<Arc<Local>>>,
}

impl Replicator {
    /// The volumes pair with the peer's by position.
    pub fn new(site: Site, volumes: Vec<VolumeId>, link: Arc<dyn Link>, names: SiteNames) -> Replicator {
        let (status, unsent, declined, current) = Default::default();
        Replicator { site, volumes, link, names, status, unsent, declined, current }
    }

    /// Takes a turn for each volume whose turn it is; `None` if there is none. One step runs at a time, and may be dropped.
    ///
    /// # Errors
    /// The first error of a volume, which does not stop the others.
    #[border::boxed]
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
        let mut status = self.status.lock();
        status.rounds += u64::from(total.is_some());
        status.problem.clone_from(&problem);
        problem.map_or(Ok(total), Err)
    }

    async fn take_turn(&self, position: usize) -> Result<Option<Round>, algorithm::Error> {
        self.close().await;
        let local = Arc::new(Local::open(&self.site, self.volumes[position]).await?);
        *self.current.lock() = Some(Arc::clone(&local));
        let remote = Remote { replicator: self, position: position as u32 };
        let peer = Checked::new(self, position as u32, &local, &remote);
        let outcome = match local.replay_abandoned().await {
            Ok(()) => algorithm::take_turn(local.for_merge(&self.names), &peer).await,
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
        let has_ended = matches!(outcome, Ok(Some(_)));
        if has_ended {
            self.declined.lock().remove(&position);
        }
        // A step that only waits may have skipped a file, too.
        let has_list_changed = self.list_skipped(position, &local).await;
        let is_past_failure = has_ended || has_list_changed == Ok(true);
        self.unsent.lock().take_if(|(at, ..)| is_past_failure && *at == position);
        outcome.and_then(|round| has_list_changed.map(|_| round))
    }

    /// Returns whether the list has changed.
    async fn list_skipped(&self, position: usize, local: &Local) -> Result<bool, algorithm::Error> {
        let (mut files, volume) = (algorithm::skipped_files(local).await?, printable(&local.info.name));
        files.named.iter_mut().for_each(|why| *why = format!("in volume {volume}, {why}"));
        Ok(self.status.lock().skipped.insert(position, files.clone()).unwrap_or_default() != files)
    }

    /// Whether the peer waits for this site to amend an offer, so that a step is due at once.
    pub fn is_awaited(&self) -> bool {
        !self.declined.lock().is_empty()
    }

    /// Closes the session of a step that was dropped.
    #[border::boxed]
    pub async fn close(&self) {
        let current = self.current.lock().clone();
        if let Some(local) = current {
            local.close().await;
            *self.current.lock() = None;
        }
    }

    /// Answers a frame of the peer. Calls may be concurrent.
    #[border::boxed]
    pub async fn answer(&self, request: &[u8]) -> Vec<u8> {
        if let Some(report) = self.answer_inquiry(request).await {
            return report;
        }
        let response =
            frame::encode(&self.respond(request).await.map_or_else(Message::Failed, Message::Response));
        self.status.lock().sent_bytes += response.len() as u64;
        response
    }

    async fn respond(&self, request: &[u8]) -> Result<Response, Error> {
        let Message::Request { position, volumes, request } = frame::decode(request)? else {
            return Err(Error::new(ErrorKind::Malformed, "expected a request"));
        };
        let local = self.open_paired(position, volumes).await?;
        self.check_receiver(position, &local, &request).await.map_err(public)?;
        let response = algorithm::answer(local.for_merge(&self.names), request).await;
        if matches!(response, Ok(Response::Diagnosis(Some(_)))) {
            self.declined.lock().insert(position as usize);
        }
        response.map_err(|error| match error {
            algorithm::Error::Unsendable(why) => {
                let why = format!("in volume {}, {why}", printable(&local.info.name));
                let error = Error::new(ErrorKind::Refused, why);
                *self.unsent.lock() = Some((position as usize, self.site.clock.elapsed(), error.clone()));
                error
            }
            error => public(error),
        })
    }

    /// The volume that pairs with the one at `position` among the peer's `volumes`.
    async fn open_paired(&self, position: u32, volumes: u32) -> Result<Local, Error> {
        let ours = self.volumes.len();
        let Some(volume) = self.volumes.get(position as usize).filter(|_| volumes as usize == ours) else {
            return Err(Error::new(
                ErrorKind::Mismatch,
                format!("the sites replicate {volumes} and {ours} volumes"),
            ));
        };
        Local::open(&self.site, *volume).await.map_err(public)
    }

    /// What this process has seen so far.
    pub fn status(&self) -> Status {
        let unsent =
            self.unsent.lock().clone().filter(|(_, at, _)| self.site.clock.elapsed() < *at + UNSENT_SHOWN);
        let status = self.status.lock().clone();
        Status { problem: status.problem.or(unsent.map(|(.., error)| error)), ..status }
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
            replicator.status.lock().received_bytes += response.len() as u64;
            match frame::decode(&response) {
                Ok(Message::Response(response)) => Ok(response),
                Ok(Message::Failed(error)) | Err(error @ Error { kind: ErrorKind::Mismatch, .. }) => {
                    Err(of_peer(error))
                }
                _ => Err(algorithm::Error::Malformed("check that its role is arbiter or member")),
            }
        })
    }
}
