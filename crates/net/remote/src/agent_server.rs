//! The RPC server of an agent: serves its disks to clients, to other agents and to the placement driver.

mod backlog;
mod reads;
mod rights;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use device::{IoError, IoVec};
use identity::{Credentials, Name, Role};
use namespace::FEATURE_LEVEL;
use parking_lot::RwLock;
use prost::Message as _;
use request_id::{RequestId, warn_limited};
use rpc::{BoxFuture, Limits, Message, Refused, RefusedCode, Rejection, Serve};
use store::{BucketMover, DiskId, FetchError, FragmentInfo, FragmentStore, PutAck, PutError};
use types::{Epoch, Errno, GroupId};

use self::backlog::Backlog;
use self::reads::ReadRoom;
use self::rights::Call;
use crate::access::grants::Grants;
use crate::access::{Claim, Verdict};
use crate::agent_status::AgentStatus;
use crate::failure::Failure;
use crate::messages::digests::DigestsDone;
use crate::messages::reads::ReadCall;
use crate::messages::{
    CheckDone, DiskHead, FenceCall, FetchCall, FetchDone, Fragment, GrowCall, GrowDone, HaveDone, HeatDone,
    IdsCall, ListCall, ListDone, Malformed, PutCall, PutDone, UsageCall, UsageDone, decode, disk_id,
    fragment_id, fragment_ids,
};
use crate::others::PeerAgents;
use crate::recode::RecodeCall;
use crate::{kind, mover, storage_link};

/// The most fragments that one answer lists.
const LIST_MAX: u32 = 16_384;

/// The server of an agent's disks.
pub struct AgentServer {
    me: Weak<AgentServer>,
    disks: RwLock<BTreeMap<DiskId, Arc<ServedDisk>>>,
    limits: Limits,
    others: PeerAgents,
    mover: OnceLock<Arc<dyn BucketMover>>,
    served: AtomicU64,
    writes: Arc<AtomicU64>,
    status: AgentStatus,
    grants: Grants,
    trusts_callers: AtomicBool,
    rejected: Box<dyn Fn(Rejection) + Send + Sync>,
}

/// A disk, with the room for its calls.
struct ServedDisk {
    store: Arc<dyn FragmentStore>,
    backlog: Arc<Backlog>,
    read_room: ReadRoom,
}

/// The head and bulk of an answer, or the error of the disk.
type Done = Result<(Vec<u8>, IoVec), Failure>;

impl AgentServer {
    /// Serves these disks with the certificate `who`. `rejected` is called for each connection and call that is refused.
    pub fn new(
        disks: Vec<(DiskId, Arc<dyn FragmentStore>)>,
        who: Arc<Credentials>,
        limits: Limits,
        rejected: impl Fn(Rejection) + Send + Sync + 'static,
    ) -> Arc<AgentServer> {
        let server = Arc::new_cyclic(|me| AgentServer {
            me: Weak::clone(me),
            grants: Grants::default(),
            trusts_callers: AtomicBool::new(false),
            disks: RwLock::default(),
            limits: limits.clone(),
            others: PeerAgents::new(who, limits),
            mover: OnceLock::new(),
            served: AtomicU64::new(0),
            writes: Arc::default(),
            status: AgentStatus::default(),
            rejected: Box::new(rejected),
        });
        disks.into_iter().for_each(|(disk, store)| server.add_disk(disk, store));
        server
    }

    /// Serves the bucket too. Only the first call counts.
    pub fn set_mover(&self, mover: Arc<dyn BucketMover>) {
        self.mover.get_or_init(|| mover);
    }

    /// Serves one more disk. The next heartbeat announces it.
    pub fn add_disk(&self, disk: DiskId, store: Arc<dyn FragmentStore>) {
        let served = ServedDisk { store, backlog: Backlog::new(&self.limits), read_room: ReadRoom::new() };
        self.disks.write().insert(disk, Arc::new(served));
    }

    /// The disks.
    pub fn disks(&self) -> BTreeMap<DiskId, Arc<dyn FragmentStore>> {
        self.disks.read().iter().map(|(disk, served)| (*disk, Arc::clone(&served.store))).collect()
    }

    /// Their state, as a heartbeat or a map has it.
    pub(crate) fn disk_heads(&self) -> Vec<DiskHead> {
        let disks = self.disks().into_iter().map(|(disk, store)| {
            let space = store.space();
            let (total, free) = (space.total, space.free);
            let (failed, grown) = (store.has_failed(), store.grown_space());
            DiskHead {
                disk: disk.0.to_vec(),
                total,
                free,
                failed,
                hung: store.may_recover(),
                rebuilt: store.has_rebuilt_index(),
                unread_headers: store.has_unread_headers(),
                node: 0,
                grown_free: grown.free,
                ceded: total.saturating_sub(grown.total),
                shortfall: store.shortfall(),
                level: FEATURE_LEVEL,
            }
        });
        disks.collect()
    }

    /// Stops checking callers with the leader. Anyone with a standalone process's certificate can read its data
    /// directory anyway.
    pub(crate) fn trust_callers(&self) {
        self.trusts_callers.store(true, Ordering::Relaxed);
    }

    /// What its heartbeats report and learn.
    pub fn status(&self) -> &AgentStatus {
        &self.status
    }

    /// The number of calls by clients.
    pub(crate) fn served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    /// The number of completed calls that may have changed fragments.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub(crate) fn grants(&self) -> &Grants {
        &self.grants
    }

    /// Starts a call, if the caller may make it.
    fn begin_checked(
        &self,
        peer: &Arc<Name>,
        call: Message,
    ) -> Result<BoxFuture<Result<Done, Refused>>, Refused> {
        let (kind, known) = (call.kind, Call::of(call.kind));
        if !rights::may(peer.role, known) {
            let why = format!("{peer} is not authorized to send request kind {kind} to an agent");
            return Err(Refused { code: RefusedCode::NotAllowed, why });
        }
        let known = known.ok_or_else(|| unknown(kind))?;
        let Some(me) = self.me.upgrade() else {
            return Ok(Box::pin(std::future::ready(Ok(Err(IoError::Gone.into())))));
        };
        if known == Call::Read {
            let peer = Arc::clone(peer);
            return Ok(Box::pin(async move { me.read(&peer, &call.head).await }));
        }
        Ok(match known.claim(peer, known.volume(&call.head)?) {
            Some(claim) if !self.is_granted(&claim) => Box::pin(async move {
                match me.ask_leader(claim, kind).await {
                    Ok(()) => Ok(me.begin(known, call)?.await),
                    Err(failure) => Ok(Err(failure)),
                }
            }),
            _ => {
                let begun = self.begin(known, call)?;
                Box::pin(async move { Ok(begun.await) })
            }
        })
    }

    fn is_granted(&self, claim: &Claim) -> bool {
        self.trusts_callers.load(Ordering::Relaxed) || self.grants.allow(claim)
    }

    /// Asks the leader about a claim. An error is the answer to the call of this `kind` that made it.
    async fn ask_leader(&self, claim: Claim, kind: u16) -> Result<(), Failure> {
        let (peer, volume) = (Arc::clone(&claim.peer), claim.volume.map(|volume| volume.0));
        let note_refusal = || {
            (self.rejected)(Rejection::NoSession);
            warn_limited!(%peer, volume, call = kind::name(kind), "refused a call for a volume that its node may not use");
        };
        let verdict = match kind {
            kind::PUT => self.grants.ask_for_put(claim).await,
            _ => self.grants.ask(claim).await,
        };
        match verdict {
            Some(Verdict::Allowed) => Ok(()),
            Some(Verdict::NoSession) => {
                note_refusal();
                Err(match kind {
                    kind::PUT => PutError::Denied.into(),
                    _ => IoError::Failed { op: "read", at: 0, len: 0, errno: Errno::EACCES }.into(),
                })
            }
            // Callers wait for a disk that is gone, or use another one.
            Some(Verdict::Removed) => {
                (self.rejected)(Rejection::RemovedNode);
                Err(IoError::Gone.into())
            }
            Some(Verdict::Suspended) => {
                note_refusal();
                Err(IoError::Gone.into())
            }
            Some(Verdict::Unknown) | None => Err(IoError::Gone.into()),
        }
    }

    pub(crate) fn disk(&self, id: &[u8]) -> Result<Arc<dyn FragmentStore>, Refused> {
        Ok(Arc::clone(&self.served_disk(id)?.store))
    }

    fn served_disk(&self, id: &[u8]) -> Result<Arc<ServedDisk>, Refused> {
        let id = disk_id(id)?;
        self.disks.read().get(&id).cloned().ok_or_else(|| Refused {
            code: RefusedCode::Failed,
            why: format!("disk {id} is not on this node"),
        })
    }

    /// Starts a call other than READ.
    fn begin(&self, known: Call, call: Message) -> Result<BoxFuture<Done>, Refused> {
        let Message { kind, head, bulk } = call;
        Ok(match known {
            Call::Put | Call::Replace => {
                let head: PutCall = decode(&head)?;
                let served = self.served_disk(&head.disk)?;
                let (disk, backlog, retries) = (&served.store, &served.backlog, head.retries_if_busy);
                let (put, bytes) = (head.put()?, bulk.iter().map(|part| part.len()).sum::<usize>());
                if bytes < put.stored_len as usize {
                    return Err(
                        Malformed("a put request contains less data than its stored_len".into()).into()
                    );
                }
                let Some(waiting) = backlog.admit(put.id.extent.volume, bytes, retries) else {
                    let busy = PutDone { is_busy: true, ..PutDone::default() }.encode_to_vec();
                    return Ok(Box::pin(std::future::ready(Ok((busy, IoVec::new())))));
                };
                let store = Arc::clone(disk);
                let done = move |already| {
                    drop(waiting);
                    let done = PutDone { already, free: Some(store.space().free), is_busy: false };
                    Ok((done.encode_to_vec(), IoVec::new()))
                };
                if known == Call::Put {
                    let put = disk.put(put, bulk);
                    Box::pin(async move { done(put.await? == PutAck::AlreadyHave) })
                } else {
                    let put = disk.replace(put, bulk);
                    Box::pin(async move { put.await.map_err(Failure::from).and_then(|()| done(false)) })
                }
            }
            Call::Fetch => {
                let head: FetchCall = decode(&head)?;
                let (fetch, from) = head.read()?;
                let fetching = self.disk(&head.disk)?.fetch(fetch, self.others.store(from));
                Box::pin(fetched(fetching))
            }
            Call::Recode => {
                let head: RecodeCall = decode(&head)?;
                let (recode, from) = head.read()?;
                let from = from.into_iter().map(|(place, id)| (self.others.store(place), id)).collect();
                Box::pin(fetched(self.disk(&head.disk)?.recode(recode, from)))
            }
            Call::Fence => {
                let head: FenceCall = decode(&head)?;
                let fence = self.disk(&head.disk)?.fence(GroupId(head.group), Epoch(head.epoch));
                Box::pin(async move { Ok(fence.await.map(|()| nothing())?) })
            }
            Call::Check => {
                let head: ReadCall = decode(&head)?;
                let check = self.disk(&head.disk)?.check(fragment_id(&head.id)?);
                Box::pin(async move {
                    let checked = check.await?;
                    let done = CheckDone { stored_len: checked.stored_len, content_crc: checked.content_crc };
                    Ok((done.encode_to_vec(), IoVec::new()))
                })
            }
            Call::Have => {
                let head: IdsCall = decode(&head)?;
                let have = self.disk(&head.disk)?.have(fragment_ids(&head.ids)?);
                Box::pin(async move { Ok((HaveDone { have: have.await? }.encode_to_vec(), IoVec::new())) })
            }
            Call::Heat => {
                let head: IdsCall = decode(&head)?;
                let asked = self.disk(&head.disk)?.temperatures(fragment_ids(&head.ids)?);
                Box::pin(async move {
                    let temperatures =
                        asked.await?.into_iter().map(|temperature| temperature as u8).collect();
                    Ok((HeatDone { temperatures }.encode_to_vec(), IoVec::new()))
                })
            }
            Call::BucketRead | Call::Upload | Call::BucketReport => {
                let served = mover::serve(self.mover.get(), &self.others, kind, &head)?;
                Box::pin(async move { Ok(served.await) })
            }
            Call::List => {
                let head: ListCall = decode(&head)?;
                if let Some(request) = &head.digests {
                    let asked = self.disk(&head.disk)?.digests(request.read(GroupId(head.group))?);
                    return Ok(Box::pin(async move {
                        let done =
                            ListDone { fragments: Vec::new(), digests: asked.await?.map(DigestsDone::new) };
                        Ok((done.encode_to_vec(), IoVec::new()))
                    }));
                }
                let after = head.after.as_deref().map(fragment_id).transpose()?;
                let max = head.max.min(LIST_MAX) as usize;
                let list = self.disk(&head.disk)?.list(GroupId(head.group), after, max);
                Box::pin(async move {
                    let fragments = list.await?.into_iter().map(fragment).collect();
                    Ok((ListDone { fragments, digests: None }.encode_to_vec(), IoVec::new()))
                })
            }
            Call::Usage => {
                let head: UsageCall = decode(&head)?;
                let usage = self.disk(&head.disk)?.usage();
                Box::pin(async move {
                    let groups = usage.await?.into_iter().map(Into::into).collect();
                    Ok((UsageDone { groups }.encode_to_vec(), IoVec::new()))
                })
            }
            Call::Delete => {
                let head: IdsCall = decode(&head)?;
                let (disk, ids) = (self.disk(&head.disk)?, fragment_ids(&head.ids)?);
                let delete = match head.strays_of {
                    Some(known) => disk.delete_strays(GroupId(known.group), Epoch(known.epoch), ids),
                    None => disk.delete(ids),
                };
                Box::pin(async move { Ok(delete.await.map(|()| nothing())?) })
            }
            Call::Grow => {
                let head: GrowCall = decode(&head)?;
                let disk = self.disk(&head.disk)?;
                Box::pin(async move {
                    let has_grown = disk.grow().await;
                    Ok((GrowDone { has_grown, free: disk.space().free }.encode_to_vec(), IoVec::new()))
                })
            }
            // They are answered before this.
            Call::Read | Call::Echo => return Err(unknown(kind)),
        })
    }
}

fn nothing() -> (Vec<u8>, IoVec) {
    (Vec::new(), IoVec::new())
}

fn fragment(info: FragmentInfo) -> Fragment {
    Fragment { id: info.id.to_bytes().to_vec(), stored_len: info.stored_len, epoch: info.epoch.0 }
}

pub(crate) fn unknown(kind: u16) -> Refused {
    Refused {
        code: RefusedCode::UnknownKind,
        why: format!("unknown request kind {kind}; the server may be running an older release"),
    }
}

impl From<Malformed> for Refused {
    fn from(error: Malformed) -> Refused {
        Refused { code: RefusedCode::Malformed, why: error.to_string() }
    }
}

/// The answer to FETCH or RECODE.
async fn fetched(fetching: store::StoreFuture<Result<(), FetchError>>) -> Result<(Vec<u8>, IoVec), Failure> {
    let done = match fetching.await {
        Ok(()) => FetchDone::default(),
        Err(FetchError::Read(error)) => FetchDone { unread: Some(error.into()), is_other: false },
        Err(FetchError::OtherContent(_)) => FetchDone { unread: None, is_other: true },
        Err(FetchError::Put(error)) => return Err(error.into()),
    };
    Ok((done.encode_to_vec(), IoVec::new()))
}

impl Serve for AgentServer {
    fn call(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let kind = call.kind;
        if kind == kind::ECHO {
            // It reveals nothing, so any member may ask.
            return Box::pin(std::future::ready(Ok(storage_link::echo())));
        }
        if matches!(peer.role, Role::Client | Role::Operator) && kind != kind::USAGE {
            self.served.fetch_add(1, Ordering::Relaxed);
        }
        let doing = self.begin_checked(peer, call);
        let is_write = matches!(kind, kind::PUT | kind::REPLACE | kind::FETCH | kind::RECODE | kind::DELETE);
        let writes = is_write.then(|| Arc::clone(&self.writes));
        Box::pin(async move {
            let done = doing?.await?;
            if let Some(writes) = writes {
                writes.fetch_add(1, Ordering::Relaxed);
            }
            Ok(match done {
                Ok((head, bulk)) => Message { kind, head, bulk },
                Err(failure) => {
                    let request_id = RequestId::current_or_new();
                    warn_limited!(%request_id, call = kind::name(kind), error = failure.describe(), "a disk request failed");
                    Message { kind: kind::FAILED, head: failure.encode_to_vec(), bulk: IoVec::new() }
                }
            })
        })
    }

    fn rejected(&self, why: Rejection) {
        (self.rejected)(why);
    }
}
