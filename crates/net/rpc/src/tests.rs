//! Real connections over loopback. What the tests share is here.

mod answer_room;
mod calling;
mod certificates;
mod fallback;
mod faults;
mod lanes;
mod on_demand;
mod over_rdma;
mod request_ids;
mod seeking;
mod strangers;

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use device::IoBuf;
use identity::{Authority, Credentials, Name, Role};
use parking_lot::Mutex;
use request_id::RequestId;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::fabric::{self, Fabric};
use crate::peer::Peer;
use crate::server::serve_over;
use crate::{BoxFuture, Limits, Link, Message, Refused, RefusedCode, Rejection, Serve};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A timeout that only a hanging test reaches.
const PATIENCE: Duration = Duration::from_secs(60);

/// The server echoes the request.
const ECHO: u16 = 1;
/// As `ECHO`, once the test lets it through the gate.
const GATED: u16 = 2;
/// Refused.
const REFUSED: u16 = 3;
/// Answered with 1 MiB.
const LARGE: u16 = 4;

/// Answered with the request ID that the handler sees, as text.
const REQUEST_ID: u16 = 5;

/// As `ECHO`, and not counted.
const WARM_UP: u16 = 6;

/// A test CA, and the directories with the certificates that it has issued.
struct Cluster {
    authority: Authority,
    dir: TempDir,
    fabric: Arc<dyn Fabric>,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster {
            authority: Authority::new(Uuid::new_v4()).unwrap(),
            dir: tempfile::tempdir().unwrap(),
            fabric: fabric::rdma(),
        }
    }

    fn name(&self, role: Role) -> Name {
        Name { cluster: self.authority.cluster(), role, node: "node1".into() }
    }

    fn credentials(&self, role: Role) -> Arc<Credentials> {
        let dir = self.dir.path().join(role.as_str());
        if !dir.exists() {
            std::fs::create_dir(&dir).unwrap();
            self.authority.issue(&self.name(role), DAY).unwrap().save(&dir).unwrap();
        }
        Credentials::load(&dir).unwrap()
    }

    /// An agent that serves `service`.
    async fn serve(&self, service: &Arc<Service>, limits: Limits) -> Served {
        let listener = TcpListener::from_std(crate::listen(([127, 0, 0, 1], 0).into()).unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let task = tokio::spawn(serve_over(
            self.fabric.clone(),
            listener,
            self.credentials(Role::Agent),
            limits,
            Arc::new(Shown(service.clone())),
            None,
        ));
        Served { address, task }
    }

    /// A client of the agent at `address`.
    fn link(&self, address: SocketAddr, limits: Limits) -> Arc<Link> {
        let (to, who) = (watch::channel(Some(address)).1, self.credentials(Role::Client));
        Link::begin(Peer { to, seek: None, role: Role::Agent, who, limits, fabric: self.fabric.clone() })
    }
}

struct Served {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Served {
    /// Drops the server, and waits until it is gone.
    async fn end(mut self) {
        self.task.abort();
        assert!((&mut self.task).await.unwrap_err().is_cancelled());
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Service {
    gate: Semaphore,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    begun: usize,
    running: usize,
    running_most: usize,
    peers: BTreeMap<Name, usize>,
    rejected: BTreeMap<Rejection, usize>,
}

impl Service {
    fn new() -> Arc<Service> {
        Arc::new(Service { gate: Semaphore::new(0), counts: Mutex::default() })
    }

    fn begun(&self) -> usize {
        self.counts.lock().begun
    }

    fn rejected(&self, why: Rejection) -> usize {
        self.counts.lock().rejected.get(&why).copied().unwrap_or(0)
    }
}

/// Wraps the test service so that its waiting calls can keep it alive.
struct Shown(Arc<Service>);

impl Serve for Shown {
    fn call(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        if call.kind == WARM_UP {
            return Box::pin(async { Ok(call) });
        }
        let service = self.0.clone();
        {
            let mut counts = service.counts.lock();
            counts.begun += 1;
            counts.running += 1;
            counts.running_most = counts.running_most.max(counts.running);
            *counts.peers.entry((**peer).clone()).or_default() += 1;
        }
        Box::pin(async move {
            let answer = match call.kind {
                ECHO => Ok(call),
                GATED => {
                    service.gate.acquire().await.unwrap().forget();
                    Ok(call)
                }
                REQUEST_ID => Ok(message(REQUEST_ID, RequestId::current().unwrap().to_string().as_bytes())),
                LARGE => Ok(Message { bulk: vec![IoBuf::zeroed(1 << 20)], ..call }),
                REFUSED => Err(Refused { code: RefusedCode::Busy, why: "ask later".into() }),
                kind => Err(Refused { code: RefusedCode::UnknownKind, why: kind.to_string() }),
            };
            service.counts.lock().running -= 1;
            answer
        })
    }

    fn rejected(&self, why: Rejection) {
        *self.0.counts.lock().rejected.entry(why).or_default() += 1;
    }
}

fn message(kind: u16, head: &[u8]) -> Message {
    Message { kind, head: head.to_vec(), bulk: Vec::new() }
}

fn large(kind: u16) -> Message {
    Message { kind, head: Vec::new(), bulk: vec![IoBuf::zeroed(1 << 20)] }
}

/// Fails instead of hanging.
async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future).await.expect("it hangs")
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < PATIENCE, "never: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Limits with a short keepalive timeout.
fn quick() -> Limits {
    Limits { silence: Duration::from_secs(1), ..Limits::default() }
}
