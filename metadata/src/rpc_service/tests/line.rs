//! A line to the real service that loses, repeats and delays requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clock::SystemClock;
use meta_client::protocol::Response;
use meta_client::{MetaService, Remote, Wire, WireFuture};
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock};

use super::{Caller, MetaRpcService};
use crate::{Options, Service};

pub(super) struct Line {
    folder: tempfile::TempDir,
    /// `None` while it starts.
    service: RwLock<Option<(Arc<Service>, MetaRpcService)>>,
    state: Mutex<State>,
    requests: AtomicU64,
    request: Notify,
}

struct State {
    seed: u64,
    /// Copies that are still on their way.
    copies: Vec<(Caller, Vec<u8>)>,
    lost: u32,
    late: u32,
    away: u32,
}

impl State {
    fn below(&mut self, bound: u64) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % bound
    }
}

fn options() -> Options {
    Options { log_bytes: 4 << 20, segment_bytes: 256 << 10, reserve_bytes: 1 << 20, ..Options::default() }
}

impl Line {
    pub(super) fn new(seed: u64) -> Arc<Line> {
        println!("seed {seed}");
        let folder = tempfile::tempdir().expect("a folder");
        Service::create(folder.path(), &options()).expect("a new service");
        let state = State { seed, copies: Vec::new(), lost: 0, late: 0, away: 0 };
        let line = Line {
            service: RwLock::new(Some(open(&folder))),
            folder,
            state: Mutex::new(state),
            requests: AtomicU64::new(0),
            request: Notify::new(),
        };
        Arc::new(line)
    }

    /// The service as `caller` sees it.
    pub(super) fn remote(self: &Arc<Line>, caller: Caller) -> Arc<dyn MetaService> {
        let wire = End { line: Arc::clone(self), caller };
        Arc::new(Remote::new(Arc::new(wire), Arc::new(SystemClock::new())))
    }

    /// Waits until so many requests were sent.
    pub(super) async fn after(&self, requests: u64) {
        loop {
            let sent = self.request.notified();
            if self.requests.load(Ordering::Relaxed) >= requests {
                return;
            }
            sent.await;
        }
    }

    /// Ends the service while it is in use, and starts it over the same folder.
    pub(super) async fn restart(&self) {
        let (service, served) = self.service.write().await.take().expect("it runs");
        // Copies travel over connections to the process, which end with it.
        self.with(|state| state.copies.clear());
        service.close().await;
        drop(served);
        let mut service = Some(service);
        // Requests that met its end still hold it.
        while let Some(last) = service.take() {
            service = Arc::try_unwrap(last).err();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        *self.service.write().await = Some(open(&self.folder));
    }

    /// What is still on its way arrives.
    pub(super) async fn deliver_all(&self) {
        while let Some((caller, request)) = self.with(|state| state.copies.pop()) {
            self.deliver(caller, &request).await;
        }
    }

    pub(super) fn assert_that_much_went_wrong(&self) {
        self.with(|state| {
            let State { lost, late, away, .. } = state;
            assert!(*lost > 100 && *late > 50 && *away > 5, "lost {lost}, late {late}, away {away}");
        });
    }

    fn with<T>(&self, look: impl FnOnce(&mut State) -> T) -> T {
        look(&mut self.state.lock())
    }

    async fn deliver(&self, caller: Caller, request: &[u8]) -> Option<Vec<u8>> {
        let served = self.service.read().await.as_ref().map(|(_, served)| served.clone());
        Some(served?.answer(&caller, request).await)
    }
}

fn open(folder: &tempfile::TempDir) -> (Arc<Service>, MetaRpcService) {
    let service = Arc::new(Service::open(folder.path(), options()).expect("the service"));
    let served = MetaRpcService::new(service.clone(), || None);
    (service, served)
}

struct End {
    line: Arc<Line>,
    caller: Caller,
}

impl Wire for End {
    fn ask(&self, request: Vec<u8>) -> WireFuture {
        let (line, caller) = (Arc::clone(&self.line), self.caller);
        Box::pin(async move {
            loop {
                line.requests.fetch_add(1, Ordering::Relaxed);
                line.request.notify_waiters();
                // An old copy of another request arrives before this one.
                let old = line.with(|state| {
                    let is_due = !state.copies.is_empty() && state.below(3) == 0;
                    let at = state.below(state.copies.len().max(1) as u64) as usize;
                    is_due.then(|| state.copies.swap_remove(at))
                });
                if let Some((caller, request)) = old {
                    line.with(|state| state.late += 1);
                    line.deliver(caller, &request).await;
                }
                let fate = line.with(|state| state.below(6));
                if fate == 0 {
                    // It is underway for a while; meanwhile it is sent again.
                    line.with(|state| state.copies.push((caller, request.clone())));
                    continue;
                }
                let response = line.deliver(caller, &request).await;
                let Some(response) = response else {
                    line.with(|state| state.away += 1);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    continue;
                };
                if matches!(Response::from_bytes(&response), Ok(Response::Later(_))) {
                    line.with(|state| state.away += 1);
                }
                if fate <= 2 {
                    line.with(|state| state.lost += 1);
                    continue;
                }
                return Ok(response);
            }
        })
    }
}
