//! The leader as the cluster's CA, outside Kubernetes: it admits processes, renews their certificates and rotates the CA.
//!
//! Its replicated records contain only hashes and fingerprints. The keys of the CA are files on each replica.
//!
//! | module | has |
//! |---|---|
//! | `records` | the records, and the rules by which a token admits a process |
//! | `members` | joins and check-ins; the list of members |
//! | `tokens` | creating, listing and revoking tokens |
//! | `rotation` | which CA is in use, also after a restore; the phases of a rotation |

mod members;
mod records;
mod rotation;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use enroll::join::{Call, Grant, Refusal};
use identity::{Authority, Name};
use placement::Driver;
use remote::Nodes;
use status::CertificateReport;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::node_access::Keeper;
use crate::server::leader::Common;
use crate::{Replica, Service};

/// How often the leader checks whether a phase is complete.
const TICK: Duration = Duration::from_secs(1);

/// How often it looks for a rotation and for members with copied files.
const IDLE_TICK: Duration = Duration::from_secs(5);

/// How long a request waits for its turn. This bounds the queue.
const TURN_MAX: Duration = Duration::from_secs(10);

/// The CA of one leadership.
pub struct Issuer {
    name: Name,
    address: String,
    began: Instant,
    /// The directory of the CA's files. `None` if this replica was started with `--certs`.
    files: Option<PathBuf>,
    replica: Arc<Replica>,
    service: Arc<Service>,
    nodes: Arc<Nodes>,
    grants: Arc<Keeper>,
    /// Held throughout each request, so that two processes cannot take the last use of a token, or the same name.
    memory: Mutex<Memory>,
    progress: watch::Sender<Option<String>>,
}

/// What the next leader learns again.
#[derive(Default)]
struct Memory {
    /// The CAs of the current phase. A new CA exists only here until the replicas have checked in.
    authority: Option<Arc<Authority>>,
    /// The last check-in of each member, by the key of its record. A member that has only joined reports no certificate.
    heard: BTreeMap<String, (Instant, Option<CertificateReport>)>,
}

impl Issuer {
    /// The issuer of a replica that has become the leader.
    pub(super) fn new(
        common: &Common,
        replica: Arc<Replica>,
        service: Arc<Service>,
        nodes: Arc<Nodes>,
        grants: Arc<Keeper>,
    ) -> Arc<Issuer> {
        let (name, address, files) =
            (common.who.name().clone(), common.address.clone(), common.ca_files.clone());
        let (memory, progress) = Default::default();
        Arc::new(Issuer {
            name,
            address,
            began: Instant::now(),
            files,
            replica,
            service,
            nodes,
            grants,
            memory,
            progress,
        })
    }

    /// Advances rotations. Abort it when the leadership ends.
    pub async fn run(self: Arc<Self>) {
        while self.files.is_some() {
            if let Err(why) = self.step().await {
                tracing::debug!(?why, "cannot check the state of the CA; will retry");
            }
            let is_rotating = self.progress.borrow().is_some();
            tokio::time::sleep(if is_rotating { TICK } else { IDLE_TICK }).await;
        }
    }

    /// A sentence for the status while a rotation is running.
    pub fn notice(&self) -> Option<String> {
        self.progress.borrow().as_ref().map(|progress| format!("the CA is being rotated, {progress}"))
    }

    /// Answers a process that joins or checks in. `volumes` are those in the certificate of `peer`.
    pub async fn answer(
        &self,
        peer: Option<Name>,
        volumes: BTreeSet<u32>,
        call: Call,
    ) -> Result<Grant, Refusal> {
        match call {
            Call::Join(join) => self.join(join).await,
            Call::CheckIn(check_in) => self.check_in(peer, volumes, check_in).await,
        }
    }

    /// Answers a request about tokens or the CA.
    pub async fn admin(self: Arc<Self>, call: AdminCall) -> AdminAnswer {
        let answer = match call.request {
            AdminRequest::Token(request) => {
                self.tokens(&call.by, request).await.map(|tokens| AdminAnswer::Tokens { tokens })
            }
            AdminRequest::Ca(request) => self.ca(&call.by, request).await.map(AdminAnswer::Ca),
            _ => Err(never("the CA does not handle this request")),
        };
        answer.unwrap_or_else(|refusal| match refusal {
            Refusal::Never(why) => AdminAnswer::refused(why),
            Refusal::Later(why) | Refusal::Elsewhere(why) => AdminAnswer::later(why),
        })
    }

    async fn turn(&self) -> Result<MutexGuard<'_, Memory>, Refusal> {
        tokio::time::timeout(TURN_MAX, self.memory.lock())
            .await
            .map_err(|_| later("the leader is busy; try again"))
    }

    fn driver(&self) -> &Driver {
        self.nodes.driver()
    }

    /// The addresses of the replicas. Just after a restore or a move, the group does not know that of this replica yet.
    fn addresses(&self) -> Vec<String> {
        let mut replicas = self.replica.replicas().0.nodes;
        replicas.insert(self.replica.id(), self.address.clone());
        let mut all: Vec<String> = replicas.into_values().filter(|at| !at.is_empty()).collect();
        all.sort();
        all.dedup();
        all
    }
}

fn later(why: impl ToString) -> Refusal {
    Refusal::Later(why.to_string())
}

fn never(why: impl ToString) -> Refusal {
    Refusal::Never(why.to_string())
}
