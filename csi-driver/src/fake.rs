//! A fake engine for tests: volumes are rows in memory, and only the mounts of block volumes get answers.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use types::VolumeOptions;
use volume_api::{Answer, ErrorCode, Handler, Refusal, Request, Snapshot, Volume};

use crate::engine::Engine;
use crate::fake_disk::{Disk, Server};
use crate::handle::Handle;

/// The id of its cluster.
pub const CLUSTER: &str = "0a1b2c3d-0000-4000-8000-00000000ffff";

/// The most snapshots of a volume.
pub const SNAPSHOTS_MAX: usize = 3;

/// The state of the fake engine.
#[derive(Default, Debug)]
pub struct State {
    pub volumes: BTreeMap<u32, Volume>,
    /// By volume and number.
    pub snapshots: BTreeMap<(u32, u64), Snapshot>,
    /// The FUSE devices of attached mounts.
    pub devices: BTreeMap<u32, OwnedFd>,
    /// The content of block volumes, and the servers of their mounts.
    pub disks: BTreeMap<u32, (Arc<Mutex<Disk>>, Option<Server>)>,
    /// The requests that change something, in their order.
    pub requests: Vec<Request>,
    /// So many more times another node has whatever is to be attached.
    pub elsewhere: usize,
    /// The metadata service is unreachable: requests that need it wait, as in an engine of release 0.1.
    pub is_cut_off: bool,
    /// The engine answers nothing.
    pub is_stopped: bool,
    /// How many requests have waited for one of these reasons.
    pub stalled: usize,
    /// The answer to a flush, if it is not done.
    pub flush_refusal: Option<Refusal>,
    /// A detach is refused while the kernel still has the mount, as by the real engine.
    pub checks_mounts: bool,
    /// It does not know `ModifyVolume`.
    pub is_release_0_2: bool,
}

/// The fake engine, which listens in a directory of its own.
#[derive(Clone)]
pub struct Fake(Arc<Mutex<State>>);

impl Fake {
    /// Serves in `run`.
    pub fn start(run: &Path) -> (Fake, Engine) {
        let fake = Fake(Arc::default());
        let listener = volume_api::bind(&run.join("client.sock")).expect("bound");
        volume_api::serve(listener, Arc::new(fake.clone())).expect("served");
        (fake, Engine::new(run))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Creates a volume, and returns its handle.
    pub fn volume(&self, name: &str, bytes: u64) -> String {
        let (name, access_modes) = (name.to_string(), Vec::new());
        let request = Request::Create {
            name,
            bytes,
            options: VolumeOptions::default(),
            claim: None,
            access_modes,
            partition: None,
        };
        let made = self.handle(request, Vec::new()).expect("made");
        self.state().requests.clear();
        let Answer::Volume(volume) = made else { panic!("{made:?}") };
        Handle { cluster: CLUSTER.parse().expect("an id"), volume: volume.id }.to_string()
    }

    /// Creates a block volume, and returns its handle and its content.
    pub fn block_volume(&self, name: &str, bytes: u64) -> (String, Arc<Mutex<Disk>>) {
        let handle = self.volume(name, bytes);
        let id = Handle::parse(&handle).expect("a handle").volume;
        let disk = Arc::new(Mutex::new(Disk { bytes: vec![0; bytes as usize], ..Disk::default() }));
        let mut state = self.state();
        known(&mut state.volumes, id).expect("created").is_block = true;
        state.disks.insert(id, (Arc::clone(&disk), None));
        (handle, disk)
    }

    fn stall(&self, request: &Request) {
        let needs_metadata = !matches!(request, Request::Cluster | Request::Flush { .. });
        let waits = |state: &State| state.is_stopped || state.is_cut_off && needs_metadata;
        if waits(&self.state()) {
            self.state().stalled += 1;
        }
        while waits(&self.state()) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Ends all mounts, as the death of every process with a copy of their devices does.
    pub fn lose_mounts(&self) {
        let mut state = self.state();
        state.devices.clear();
        state.disks.values_mut().for_each(|(_, server)| *server = None);
        state.volumes.values_mut().for_each(|volume| volume.dir = None);
    }
}

/// Whether the kernel ends the mount's connection within half a second.
fn ends(device: &OwnedFd) -> bool {
    let within = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };
    let ended = || poll(&mut [PollFd::new(device, PollFlags::empty())], Some(&within));
    rustix::io::retry_on_intr(ended).expect("polled") > 0
}

fn known(volumes: &mut BTreeMap<u32, Volume>, id: u32) -> Result<&mut Volume, Refusal> {
    volumes.get_mut(&id).ok_or_else(|| Refusal::new(ErrorCode::NotFound, format!("there is no volume {id}")))
}

fn take_snapshot(
    snapshots: &mut BTreeMap<(u32, u64), Snapshot>,
    name: &str,
    of: &Volume,
) -> Result<Snapshot, Refusal> {
    let earlier: Vec<&Snapshot> = snapshots.values().filter(|snapshot| snapshot.volume == of.id).collect();
    if let Some(same) = earlier.iter().find(|snapshot| snapshot.name == name) {
        return Ok((*same).clone());
    }
    if earlier.len() >= SNAPSHOTS_MAX {
        return Err(Refusal::new(ErrorCode::Full, "it has too many snapshots"));
    }
    let (volume, number) = (of.id, earlier.last().map_or(1, |last| last.number + 1));
    let (name, created) = (name.to_owned(), 7_000_000_005);
    let snapshot = Snapshot { volume, number, name, created, bytes: of.bytes, is_flushed: true };
    snapshots.insert((volume, number), snapshot.clone());
    Ok(snapshot)
}

impl Handler for Fake {
    fn handle(&self, request: Request, devices: Vec<OwnedFd>) -> Result<Answer, Refusal> {
        let device = devices.into_iter().next();
        self.stall(&request);
        let State {
            volumes,
            snapshots,
            devices,
            disks,
            requests,
            elsewhere,
            flush_refusal,
            checks_mounts,
            is_release_0_2,
            ..
        } = &mut *self.state();
        if !matches!(
            request,
            Request::Cluster | Request::Volume { .. } | Request::Volumes { .. } | Request::Snapshots { .. }
        ) {
            requests.push(request.clone());
        }
        match request {
            Request::Cluster => return Ok(Answer::Cluster { id: CLUSTER.to_string() }),
            Request::Undelete { .. } | Request::Rollback { .. } => {
                return Err(Refusal::new(ErrorCode::Invalid, "only the operator sends this request"));
            }
            Request::TakeSnapshot { name, volumes: ids } => {
                if snapshots.values().any(|other| other.name == name && !ids.contains(&other.volume)) {
                    return Err(Refusal::new(
                        ErrorCode::Exists,
                        "another volume has a snapshot of this name",
                    ));
                }
                let taken = ids.iter().map(|id| take_snapshot(snapshots, &name, known(volumes, *id)?));
                return Ok(Answer::Snapshots { snapshots: taken.collect::<Result<_, _>>()? });
            }
            Request::DeleteSnapshot { volume, number } => _ = snapshots.remove(&(volume, number)),
            Request::Snapshots { volume, name, after, most } => {
                let listed = snapshots.values().filter(|one| {
                    (one.volume, one.number) > after
                        && volume.is_none_or(|volume| volume == one.volume)
                        && name.as_ref().is_none_or(|name| *name == one.name)
                });
                return Ok(Answer::Snapshots {
                    snapshots: listed.take(most.min(2) as usize).cloned().collect(),
                });
            }
            Request::Create { name, bytes, options, .. } | Request::Clone { name, bytes, options, .. } => {
                let id = volumes.keys().last().unwrap_or(&0) + 1;
                let made = Volume {
                    id,
                    name: name.clone(),
                    bytes,
                    used: 0,
                    free: bytes,
                    inodes: 1,
                    inodes_max: None,
                    dir: None,
                    is_fenced: false,
                    takes_fuseblk: false,
                    is_block: options.is_block(),
                    consistency: options.get(VolumeOptions::CONSISTENCY),
                    // A clone is on the node of its source.
                    node: (options.locality() == types::VolumeLocality::Strict)
                        .then(|| options.node().unwrap_or("source").to_owned()),
                    health: volume_api::VolumeHealth::Unknown,
                };
                let there = volumes.values().find(|volume| volume.name == name);
                if there.is_some_and(|there| there.bytes != bytes) {
                    return Err(Refusal::new(ErrorCode::Exists, "there is one of another size"));
                }
                let volume = there.cloned().unwrap_or(made);
                volumes.insert(volume.id, volume.clone());
                return Ok(Answer::Volume(volume));
            }
            Request::Delete { volume } => {
                if known(volumes, volume)?.dir.is_some() {
                    return Err(Refusal::new(ErrorCode::InUse, "it is mounted"));
                }
                volumes.remove(&volume);
            }
            Request::Grow { volume, bytes } => {
                let volume = known(volumes, volume)?;
                volume.bytes = bytes;
                return Ok(Answer::Volume(volume.clone()));
            }
            Request::ModifyVolume { .. } if *is_release_0_2 => {
                return Err(Refusal::new(ErrorCode::Invalid, "cannot read the request"));
            }
            Request::Volume { volume }
            | Request::Modify { volume, .. }
            | Request::ModifyVolume { volume, .. } => {
                return Ok(Answer::Volume(known(volumes, volume)?.clone()));
            }
            Request::Volumes { after, most } => {
                // Fewer than asked for, as an engine may.
                let listed = volumes.range(after + 1..).take(most.min(2) as usize);
                return Ok(Answer::Volumes { volumes: listed.map(|(_, volume)| volume.clone()).collect() });
            }
            Request::Attach { .. } | Request::AttachShared { .. } if *elsewhere > 0 => {
                *elsewhere -= 1;
                return Err(Refusal::new(ErrorCode::InUse, "it is mounted on another node"));
            }
            Request::Attach { volume, dir, .. } | Request::AttachShared { volume, dir, .. } => {
                let device = device.ok_or_else(|| Refusal::new(ErrorCode::Invalid, "no device"))?;
                // What they agree on does not matter here: no request is answered.
                fuse_mount::shake_hands(device.as_fd())
                    .map_err(|error| Refusal::new(ErrorCode::Failed, error))?;
                let served = known(volumes, volume)?;
                (served.dir, served.is_fenced) = (Some(dir), false);
                if let Some((disk, server)) = disks.get_mut(&volume) {
                    *server = Some(Server::start(device.try_clone().expect("a copy"), Arc::clone(disk)));
                }
                devices.insert(volume, device);
            }
            Request::SetPolicy { volume, .. } | Request::Keys { volume, .. } => _ = known(volumes, volume)?,
            Request::Flush { .. } => return flush_refusal.clone().map_or(Ok(Answer::Done), Err),
            Request::Detach { volume } => {
                if *checks_mounts && devices.get(&volume).is_some_and(|device| !ends(device)) {
                    return Err(Refusal::new(ErrorCode::InUse, "the mount is still in use"));
                }
                known(volumes, volume)?.dir = None;
                devices.remove(&volume);
            }
            Request::FsGroupPolicy { name, .. } if name == "unknown" => {
                return Err(Refusal::new(ErrorCode::Failed, "the operator does not answer"));
            }
            Request::FsGroupPolicy { name, .. } if name == "unsupported" => {
                return Err(Refusal::new(ErrorCode::Invalid, "this engine does not support the request"));
            }
            Request::FsGroupPolicy { name, .. } => {
                return Ok(Answer::FsGroupPolicy { is_always: name == "always" });
            }
            Request::Fence { .. } => {
                return Err(Refusal::new(ErrorCode::Invalid, "there are no other nodes"));
            }
        }
        Ok(Answer::Done)
    }
}

/// Where a volume is mounted, as the engine knows it.
pub fn dir_of(fake: &Fake, handle: &str) -> Option<PathBuf> {
    let handle = Handle::parse(handle).expect("a handle");
    fake.state().volumes[&handle.volume].dir.clone()
}
