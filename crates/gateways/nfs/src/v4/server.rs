//! The RPC program, and the task that expires clients and releases their locks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use gateway::{Errno, File, Gateway};
use nfs4_state::{FileId, Row, State};
use onc_rpc::{Call, Program, Rejection, ReplyFuture};
use parking_lot::{Mutex, MutexGuard};

use crate::Exports;
use crate::v4::compound;
use crate::v4::pnfs::{Key, Registry};

pub(crate) const VERSION: u32 = 4;
pub(crate) const COMPOUND: u32 = 1;

const TICK: Duration = Duration::from_millis(250);

/// The number of files whose locks can change at once.
const LOCK_STRIPES: usize = 1024;

/// The settings of a server.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The period in which clients must renew their lease, in whole seconds.
    pub lease: Duration,
    /// Whether data servers may register, and clients get layouts.
    pub pnfs: bool,
}

/// An NFSv4.1 server for the volumes of a gateway.
pub struct Server {
    pub(crate) exports: Arc<Exports>,
    pub(crate) options: Options,
    pub(crate) key: Key,
    state: Mutex<State<File>>,
    lock_stripes: Vec<tokio::sync::Mutex<()>>,
}

impl Server {
    /// Starts the grace period, in which clients can reclaim the locks that the gateway has inherited.
    ///
    /// Run [`Server::maintain`] for as long as the server's programs are offered.
    #[border::boxed]
    pub async fn start(exports: Arc<Exports>, options: Options) -> Result<Arc<Server>, Errno> {
        let mut state = State::new(exports.gateway.boot() as u32, options.lease);
        for volume in exports.gateway.volumes() {
            for lock in volume.held_locks().await? {
                state.inherit(
                    Row { file: FileId { volume: volume.id(), ino: lock.ino }, owner: lock.owner },
                    lock.range,
                );
            }
        }
        let (key, state) = (Key::of(&exports.gateway), Mutex::new(state));
        let lock_stripes = (0..LOCK_STRIPES).map(|_| tokio::sync::Mutex::new(())).collect();
        Ok(Arc::new(Server { exports, options, key, state, lock_stripes }))
    }

    /// NFS version 4 and, with pNFS, the program that data servers call.
    pub fn programs(self: &Arc<Self>) -> Vec<Arc<dyn Program>> {
        let mut programs: Vec<Arc<dyn Program>> = vec![self.clone()];
        if self.options.pnfs {
            programs.push(Arc::new(Registry(self.clone())));
        }
        programs
    }

    /// Expires silent clients, and releases the locks that no client holds. Never returns.
    #[border::boxed]
    pub async fn maintain(self: Arc<Self>) {
        let keep_time = async {
            loop {
                let start = Instant::now();
                tokio::time::sleep(TICK).await;
                self.tick(start.elapsed());
            }
        };
        let release = async {
            loop {
                tokio::time::sleep(TICK).await;
                let rows = self.state().stale_rows();
                self.release(rows).await;
            }
        };
        tokio::join!(keep_time, release);
    }

    fn tick(&self, elapsed: Duration) {
        let clients = self.state().tick(elapsed);
        if clients > 0 {
            tracing::warn!(
                clients,
                "NFS clients stopped renewing their leases, and lose their opens and locks"
            );
        }
        let counts = self.state().counts();
        for (kind, count) in counts {
            self.gateway().metrics().set_state(kind, count as u64);
        }
    }

    /// Unlocks what stale rows cover beyond the locks of clients. A row that fails stays stale.
    pub(crate) async fn release(&self, rows: Vec<Row>) {
        for row in rows {
            let Some(volume) = self.gateway().volume_by_id(row.file.volume) else { continue };
            let _turn = self.lock_turn(row.file).await;
            let surplus = self.state().take_surplus(row);
            for range in surplus {
                let outcome = volume.unlock(row.file.ino, row.owner, range.start, range.last).await;
                if outcome.is_err_and(|errno| errno != Errno::ESTALE) {
                    self.state().mark_stale(row);
                    break;
                }
            }
        }
    }

    /// Waits until no other task changes the locks of a file, so that the state and the service see changes in the same order.
    pub(crate) async fn lock_turn(&self, file: FileId) -> tokio::sync::MutexGuard<'_, ()> {
        self.lock_stripes[file.ino.0 as usize % LOCK_STRIPES].lock().await
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State<File>> {
        self.state.lock()
    }

    pub(crate) fn gateway(&self) -> &Gateway {
        &self.exports.gateway
    }
}

impl Program for Server {
    fn id(&self) -> (u32, u32) {
        (crate::PROGRAM, VERSION)
    }

    /// The operations reserve their memory.
    fn reply_max(&self, _call: &Call) -> usize {
        0
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        Box::pin(async move {
            match call.header.procedure {
                COMPOUND => Ok(compound::run(self, call).await?),
                _ => Err(Rejection::UnknownProcedure),
            }
        })
    }
}
