//! The engine's connection to the holder, the process that keeps its descriptors open. It reconnects if the holder is
//! replaced.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use fuse::SyncPath;
use fuse_mount::{MountMethod, MountPoint, MountState, NegotiatedInit};
use holder::{HolderClient, HolderClientError, Item, Role, StoredMount};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};

use crate::HeldMount;

/// The interval at which an engine without a holder tries to connect to one.
const LOOK: Duration = Duration::from_millis(20);

/// How long an engine that has failed waits for a holder.
const HOLDER_WITHIN: Duration = Duration::from_secs(1);

/// The mount number used for descriptors that belong to no mount.
pub const NO_MOUNT: u32 = 0;

/// The names under which the holder stores descriptors other than the FUSE device.
pub struct Name;

impl Name {
    /// The data directory's lock.
    pub fn of_lock() -> holder::Name {
        name("lock")
    }

    /// The socket for metrics.
    pub fn of_metrics() -> holder::Name {
        name("metrics")
    }

    /// A mount's arena, with its accepted writes and its journal of commands.
    pub fn of_arena() -> holder::Name {
        name("arena")
    }

    /// A marker that a new mount has replaced a dead one.
    pub fn of_replaced() -> holder::Name {
        name("replaced")
    }

    /// A marker that the parent of `up` was told that the mounts are ready.
    fn of_greeting() -> holder::Name {
        name("greeted")
    }
}

fn name(text: &str) -> holder::Name {
    holder::Name::new(text).expect("letters only")
}

/// A connection to the current holder process.
pub struct Link {
    state: Mutex<State>,
    socket: PathBuf,
    /// Whether a CSI driver creates and removes the mounts.
    is_driven: bool,
}

struct State {
    /// `None` while there is no holder.
    client: Option<HolderClient>,
    kept: holder::FdStore,
    /// Whether `up` should exit when this engine fails, instead of starting another.
    is_final: bool,
    /// Whether applications have been able to use a mount.
    was_used: bool,
    /// All buffered writes are flushed, so another engine would have nothing to do.
    has_stored: bool,
}

impl Link {
    /// Connects to the holder that started this process. During an upgrade, waits until the previous engine is dead.
    pub fn to_holder(socket: &Path, is_driven: bool) -> anyhow::Result<Arc<Link>> {
        let mut client = HolderClient::inherited()
            .context("cannot connect to the holder (this command is started by `holdfast up`)")?;
        let kept = client.take().context("cannot get the file descriptors from the holder")?;
        let was_used = kept.mounts().any(|mount| kept.find(mount.number, Name::of_arena()).is_some());
        let state = State { client: Some(client), kept, is_final: !was_used, was_used, has_stored: false };
        let state = Mutex::new(state);
        Ok(Arc::new(Link { state, socket: socket.to_path_buf(), is_driven }))
    }

    /// Whether a CSI driver creates and removes the mounts.
    pub fn is_driven(&self) -> bool {
        self.is_driven
    }

    /// Duplicates the descriptor that is stored under `name` for a mount, or for [`NO_MOUNT`].
    pub fn item(&self, mount: u32, name: holder::Name) -> Option<OwnedFd> {
        self.state.lock().kept.find(mount, name)?.try_clone().ok()
    }

    /// The mounts by number, with their volumes.
    pub fn mounts(&self) -> Vec<(u32, String)> {
        self.state.lock().kept.mounts().map(|mount| (mount.number, mount.volume.clone())).collect()
    }

    /// Returns a held mount. Its requests in flight are saved if the kernel cannot resend them after a failover, or if
    /// `must_be` is set.
    pub fn mount(&self, number: u32, was_served: bool, must_be: bool) -> anyhow::Result<HeldMount> {
        let device = self.item(number, holder::Name::device());
        let mount = self.state.lock().kept.mounts().find(|mount| mount.number == number).cloned();
        let (Some(device), Some(StoredMount { place, agreed, .. })) = (device, mount) else {
            bail!("the holder has no mount {number}")
        };
        let requests = match self.item(number, holder::Name::requests()) {
            // If the mount was already served without saved requests, only the kernel can resend what the previous
            // engine had read.
            None if must_be || !agreed.resends() || !was_served && !agreed.resends_soundly() => {
                Some(self.keep_requests(number).context("cannot set up the memory for in-flight requests")?)
            }
            kept => kept,
        };
        let sync = match self.item(number, holder::Name::sync_device()) {
            Some(device) => {
                let requests = self.memory(number, name("sync-requests"), "holdfast-sync-requests");
                SyncPath::Device {
                    device,
                    requests: requests.context("cannot set up the memory for in-flight syncs")?,
                }
            }
            None if place.way == MountMethod::Privileged && agreed.passes_sync(place.has_block_device()) => {
                SyncPath::Request
            }
            None => SyncPath::AtClose,
        };
        Ok(HeldMount { device, place, agreed, was_served, requests, sync })
    }

    /// Registers a mount that the CSI driver created with the holder, and returns its number.
    pub fn add(
        &self,
        volume: &str,
        place: MountPoint,
        agreed: NegotiatedInit,
        device: BorrowedFd<'_>,
    ) -> io::Result<u32> {
        let mut state = self.state.lock();
        let number = state.kept.mounts().map(|mount| mount.number).max().unwrap_or(0) + 1;
        let mount = StoredMount { number, volume: volume.to_string(), place, agreed };
        if let Some(client) = &mut state.client {
            let kept =
                client.add_mount(&mount).and_then(|()| client.put(number, &holder::Name::device(), device));
            match kept {
                // The next holder will receive all descriptors.
                Ok(()) | Err(HolderClientError::Gone | HolderClientError::Succeeded) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        state.kept.add_mount(mount).map_err(io::Error::other)?;
        let descriptor = Arc::new(device.try_clone_to_owned()?);
        let device = Item { mount: number, name: holder::Name::device(), descriptor };
        state.kept.put(device).map_err(io::Error::other)?;
        // From here on, a successor engine has a mount to resume.
        (state.was_used, state.has_stored) = (true, false);
        Ok(number)
    }

    fn keep_requests(&self, mount: u32) -> io::Result<OwnedFd> {
        let memory = crate::request_memory()?;
        self.keep(mount, holder::Name::requests(), memory.as_fd())?;
        Ok(memory)
    }

    /// The memory for a mount's table of open files, which is empty at the first call.
    pub fn open_files(&self, mount: u32) -> io::Result<OwnedFd> {
        self.memory(mount, name("opens"), "holdfast-open-files")
    }

    /// Like [`Self::open_files`], for the table of a mount's files in the file cache.
    pub fn cached_files(&self, mount: u32) -> io::Result<OwnedFd> {
        self.memory(mount, name("cached"), "holdfast-cached-files")
    }

    /// Like [`Self::open_files`], for the key of an encrypted volume. Unless `is_needed`, it returns only memory that
    /// an earlier engine created.
    pub fn volume_key(&self, mount: u32, is_needed: bool) -> io::Result<Option<OwnedFd>> {
        match is_needed {
            true => self.memory(mount, name("key"), "holdfast-volume-key").map(Some),
            false => Ok(self.item(mount, name("key"))),
        }
    }

    fn memory(&self, mount: u32, name: holder::Name, label: &str) -> io::Result<OwnedFd> {
        if let Some(memory) = self.item(mount, name.clone()) {
            return Ok(memory);
        }
        let memory = rustix::fs::memfd_create(label, rustix::fs::MemfdFlags::CLOEXEC)?;
        self.keep(mount, name, memory.as_fd())?;
        Ok(memory)
    }

    /// Stores a descriptor of a mount with the holder, so that it outlives this process.
    pub fn keep(&self, mount: u32, name: holder::Name, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let mut state = self.state.lock();
        let copy = Arc::new(descriptor.try_clone_to_owned()?);
        if let Some(client) = &mut state.client {
            match client.put(mount, &name, descriptor) {
                // The next holder will receive all descriptors.
                Ok(()) | Err(HolderClientError::Gone | HolderClientError::Succeeded) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        state.kept.put(Item { mount, name, descriptor: copy }).map_err(io::Error::other)
    }

    /// Whether a held mount is still in the mount table.
    pub fn is_mounted(&self, number: u32) -> bool {
        self.state.lock().kept.mounts().any(|mount| mount.number == number && is_there(mount))
    }

    /// Whether any held mount is still in the mount table.
    pub fn has_mounts(&self) -> bool {
        self.state.lock().kept.mounts().any(is_there)
    }

    /// Removes a mount from the holder. If it is still mounted, it stays and returns errors, because unmounting would
    /// expose the underlying directory.
    pub fn let_go(&self, number: u32) {
        let mut state = self.state.lock();
        if let Some(client) = &mut state.client
            && let Err(error) = client.drop_mount(number)
        {
            tracing::debug!(%error, number, "cannot remove a mount from the holder");
        }
        let _ = state.kept.drop_mount(number); // it is known: the holder was asked for it
    }

    /// Tells the holder that the mounts are being served.
    pub fn ready(self: &Arc<Link>) -> anyhow::Result<()> {
        let mut state = self.state.lock();
        (state.is_final, state.was_used) = (true, true);
        if let Some(client) = &mut state.client
            && let Err(error) = client.ready()
        {
            tracing::debug!(%error, "cannot notify the holder that the mounts are being served");
        }
        drop(state);
        let link = Arc::clone(self);
        let thread = std::thread::Builder::new().name("holder".into());
        thread.spawn(move || link.follow()).context("cannot start a thread")?;
        Ok(())
    }

    /// Whether the parent of `up` still waits to hear that the mount can be used.
    pub fn is_awaited(&self) -> bool {
        self.item(NO_MOUNT, Name::of_greeting()).is_none()
    }

    /// Records that the `ready:` line was printed.
    pub fn greeted(&self) -> anyhow::Result<()> {
        let mark = self
            .item(NO_MOUNT, Name::of_lock())
            .context("the holder does not have the lock of the data directory")?;
        self.keep(NO_MOUNT, Name::of_greeting(), mark.as_fd())
            .context("cannot record the completed startup with the holder")
    }

    /// Handles a write failure of the metadata log. If there is a holder, this process exits before any application
    /// sees an error, and the next engine takes over.
    pub fn cannot_write(&self, why: &dyn std::fmt::Display) {
        let began = Instant::now();
        // A new holder may be about to start.
        while self.has_work() && began.elapsed() < HOLDER_WITHIN {
            if self.is_held() {
                tracing::error!(%why, "cannot write the metadata log; exiting, and applications will wait for the next engine");
                std::process::exit(1);
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Whether an engine has served before this one.
    pub fn has_served(&self) -> bool {
        self.state.lock().was_used
    }

    /// Whether a successor engine would have anything to resume.
    fn has_work(&self) -> bool {
        let state = self.state.lock();
        state.was_used && !state.has_stored
    }

    /// Records that all accepted writes are durable.
    pub fn has_stored(&self) {
        self.state.lock().has_stored = true;
    }

    /// Records that a successor engine has nothing to resume, however this engine ends.
    pub fn closes(&self) {
        self.state.lock().is_final = true;
    }

    /// Whether a holder keeps the mount should this process die.
    pub fn is_held(&self) -> bool {
        self.state.lock().client.is_some()
    }

    /// Waits for the holder to exit or exec, hands all descriptors to its successor, and repeats.
    fn follow(&self) {
        loop {
            let life = self.state.lock().client.as_ref().and_then(|client| client.life().ok());
            if let Some(life) = life {
                while poll(&mut [PollFd::new(&life, PollFlags::empty())], None).is_err() {}
                tracing::warn!(
                    "the connection to the holder closed (expected during an upgrade); still serving, and \
                     waiting for a new holder"
                );
                self.state.lock().client = None;
            }
            while !self.is_held() {
                std::thread::sleep(LOOK);
                let Ok(mut next) = HolderClient::connect(&self.socket, Role::Engine) else { continue };
                let mut state = self.state.lock();
                match next.give(&state.kept) {
                    Ok(()) => state.client = Some(next),
                    Err(error) => {
                        tracing::warn!(%error, "cannot hand the file descriptors to the new holder")
                    }
                }
            }
            tracing::info!("connected to a new holder");
        }
    }

    /// Whether there are mounts that outlive this process, and the holder too.
    pub fn has_driven(&self) -> bool {
        self.is_driven && self.state.lock().kept.mounts().next().is_some()
    }

    /// Tells the holder that the engine has finished, with the error if it `failed`. Sends nothing if the next engine
    /// should retry, because earlier buffered writes are intact.
    pub fn end(&self, failed: Option<String>) {
        let mut state = self.state.lock();
        let is_driven = self.is_driven && state.kept.mounts().next().is_some();
        if is_driven || failed.is_some() && !state.is_final {
            return;
        }
        // Applications may still be running since an earlier `up`. After an unmount they would write to the underlying
        // directory.
        let has_replaced = state.kept.find(NO_MOUNT, Name::of_replaced()).is_some();
        if !state.was_used && !self.is_driven && !has_replaced {
            for mount in state.kept.mounts() {
                // A mount left behind would only return errors.
                if matches!(mount.place.look(), Ok(MountState::There)) {
                    mount.place.give_up();
                }
            }
        }
        if let Some(client) = state.client.take()
            && let Err(error) = client.bye(failed)
        {
            tracing::debug!(%error, "cannot notify the holder of the shutdown");
        }
    }
}

/// Whether a mount is in the mount table. If the table cannot be read, it is assumed to be.
fn is_there(mount: &StoredMount) -> bool {
    !matches!(mount.place.look(), Ok(MountState::Gone))
}
