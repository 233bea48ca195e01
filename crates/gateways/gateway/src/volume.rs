//! An exported volume, and the way from it to its mount.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use meta_client::Session;
use namespace::{Answer, Attr, Query, ValueKind};
use shared_mount::SharedMount;
use types::{Errno, Ino, VolumeId};
use vfs::{Ctx, Op, Outcome};

use crate::attrs::exported;
use crate::caller::Caller;
use crate::failover::{self, ExportError, LockSession};
use crate::gateway::Gateway;
use crate::limits::ThrottledMemory;
use crate::metrics::Traffic;
use crate::replies::Replies;
use crate::waiting::UncheckedWrites;

/// The context from which BLAKE3 derives a volume's secret. Changing it invalidates all file handles.
const SECRET_CONTEXT: &str = "holdfast gateway volume secret 1";

/// An exported volume. Its root is [`types::Ino::ROOT`]. Cheap to clone.
#[derive(Clone)]
pub struct Volume(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) mount: Arc<SharedMount>,
    /// Only a gateway that fails over has one.
    pub(crate) locks: Option<Arc<LockSession>>,
    pub(crate) replies: Replies,
    pub(crate) traffic: Traffic,
    pub(crate) unchecked_writes: UncheckedWrites,
    pub(crate) memory: ThrottledMemory,
    name: String,
    secret: [u8; 32],
    boot: u64,
    is_read_only: bool,
    is_stopped: AtomicBool,
}

impl Volume {
    pub(crate) async fn start(
        gateway: &Gateway,
        name: &str,
        mount: Arc<SharedMount>,
    ) -> Result<Volume, ExportError> {
        let (options, client) = (&gateway.options, mount.vfs().client());
        let info = mount.vfs().volume_info().await.map_err(ExportError::Refused)?;
        let key = namespace::volume_secret(
            &failover::rows(client.session(), namespace::row_of_secret(info.id)).await?,
        )?;
        let secret = blake3::derive_key(
            SECRET_CONTEXT,
            &[&key[..], &options.cluster, &info.id.0.to_be_bytes()].concat(),
        );
        let (locks, replies) = match options.fails_over {
            true => failover::take_over(&options.service, &mount)
                .await
                .map(|(locks, replies)| (Some(locks), replies))?,
            false => Default::default(),
        };
        client.keep_replies_at_service();
        Ok(Volume(Arc::new(Inner {
            mount,
            locks,
            replies: Replies::new(replies),
            traffic: gateway.metrics().traffic(name),
            unchecked_writes: UncheckedWrites::default(),
            memory: ThrottledMemory::default(),
            name: name.to_owned(),
            secret,
            boot: gateway.boot(),
            is_read_only: options.is_read_only || info.options.is_read_only,
            is_stopped: AtomicBool::new(false),
        })))
    }

    pub(crate) async fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::Release);
        self.0.mount.vfs().throttle().lift();
        self.0.replies.release_all(self.0.mount.vfs());
        if let Some(locks) = &self.0.locks
            && let Err(error) = locks.close_if_unused().await
        {
            tracing::debug!(volume = self.name(), %error, "cannot close the lock session");
        }
    }

    /// The name under which it is exported.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Its ID, which no other volume of the cluster ever has.
    pub fn id(&self) -> VolumeId {
        self.session().info().volume
    }

    /// A key for signing handles. It never changes, and every gateway of this volume has the same one.
    pub fn secret(&self) -> &[u8; 32] {
        &self.0.secret
    }

    /// Encrypts something about a file's content that is to be kept in an attribute. `None` if the volume is not encrypted.
    pub fn seal(&self, plain: &[u8]) -> Option<Vec<u8>> {
        Some(self.0.mount.vfs().volume_key()?.seal(plain))
    }

    /// The reverse of [`Volume::seal`]. `None` if the bytes were not sealed with this volume's key.
    pub fn unseal(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.0.mount.vfs().volume_key()?.unseal(sealed)
    }

    /// The value of an extended attribute, from the form in which a query has returned it.
    pub(crate) fn plain_xattr(&self, ino: Ino, name: &[u8], stored: Vec<u8>) -> Result<Vec<u8>, Errno> {
        self.0.mount.vfs().plaintext(ino, ValueKind::Xattr(name), stored)
    }

    /// Whether changes are refused with `EROFS`.
    pub fn is_read_only(&self) -> bool {
        self.0.is_read_only
    }

    /// Changes whenever unstable writes may have been lost. That happens only with the session, after which the process restarts.
    pub fn write_verifier(&self) -> [u8; 8] {
        self.0.boot.to_be_bytes()
    }

    /// The bytes that were read and written since the start.
    pub fn transferred(&self) -> (u64, u64) {
        (self.0.traffic.read.get(), self.0.traffic.written.get())
    }

    pub(crate) fn session(&self) -> &Session {
        self.0.mount.vfs().client().session()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.0.is_stopped.load(Ordering::Acquire)
            || self.0.mount.is_over()
            || self.0.locks.as_ref().is_some_and(|locks| locks.is_lost())
    }

    pub(crate) fn check_writable(&self) -> Result<(), Errno> {
        if self.is_read_only() { Err(Errno::EROFS) } else { Ok(()) }
    }

    /// Runs `work` unless the session is over. Errors after its end become `EAGAIN`, because the next process may succeed.
    pub(crate) async fn guarded<T>(&self, work: impl Future<Output = Result<T, Errno>>) -> Result<T, Errno> {
        if self.is_over() {
            return Err(Errno::EAGAIN);
        }
        work.await.map_err(|error| if self.is_over() { Errno::EAGAIN } else { error })
    }

    /// The same for work on the mount. If it has to wait, it gets a task: it may hold the mount's locks, and so must finish even
    /// if the caller goes away or stops polling.
    pub(crate) async fn finish<T, F>(&self, work: impl FnOnce(Arc<SharedMount>) -> F) -> Result<T, Errno>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        // Erased, because the compiler otherwise exceeds its recursion limit in the callers.
        let work: std::pin::Pin<Box<dyn Future<Output = Result<T, Errno>> + Send>> =
            Box::pin(work(Arc::clone(&self.0.mount)));
        let volume = self.clone();
        let mut work = Box::pin(async move { volume.guarded(work).await });
        if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
        tokio::spawn(work).await.unwrap_or(Err(Errno::EIO))
    }

    /// Runs an operation whose permissions were checked.
    pub(crate) async fn run_as(&self, ctx: Ctx, op: Op) -> Result<Outcome, Errno> {
        let paid = self.pay_for(&op).await;
        let result = self.finish(move |mount| async move { mount.serve_direct(op, ctx).await }).await;
        paid.settle(&result);
        result
    }

    /// The same for one whose effect does not depend on the caller.
    pub(crate) async fn run(&self, op: Op) -> Result<Outcome, Errno> {
        self.run_as(Caller::ROOT.ctx(), op).await
    }

    /// Runs a query. `Answer::Failed` is an error here.
    pub(crate) async fn ask(&self, query: Query) -> Result<Answer, Errno> {
        self.pay_for_metadata().await;
        self.finish(|mount| async move { mount.vfs().ask(query).await }).await
    }

    /// Waits until all changes of names and attributes so far are durable.
    pub(crate) async fn make_durable(&self) -> Result<(), Errno> {
        let vfs = self.0.mount.vfs();
        self.guarded(async { vfs.client().sync().await.map_err(|error| vfs.session_failed(&error)) }).await
    }
}

/// The attributes in an outcome, as clients see them.
pub(crate) fn attr_of(outcome: Outcome) -> Result<Attr, Errno> {
    match outcome {
        Outcome::Attr { attr, .. } | Outcome::Entry { attr, .. } => Ok(exported(attr)),
        Outcome::NoEntry { .. } => Err(Errno::ENOENT),
        _ => Err(unexpected()),
    }
}

pub(crate) fn bytes_of(outcome: Outcome) -> Result<Vec<u8>, Errno> {
    match outcome {
        Outcome::Bytes(bytes) => Ok(bytes),
        _ => Err(unexpected()),
    }
}

/// The error for a result that does not fit its operation.
#[track_caller]
pub(crate) fn unexpected() -> Errno {
    tracing::error!(at = %std::panic::Location::caller(), "an operation had an unexpected result; this is a bug");
    Errno::EIO
}
