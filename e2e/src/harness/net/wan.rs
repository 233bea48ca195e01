//! The links between three zones of a test cluster, which delay packets and can be cut. Not every kernel has netem.
//!
//! Each zone has a bridge with a TAP device, and one thread passes frames between the three devices as a switch would. It never relays
//! a frame by way of the third zone, so a cut link stays cut while both of its ends reach that zone.

#![allow(unsafe_code)]

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::ensure;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tooling::tally::Missing;

use super::Switch;

/// The bridges of the zones. The last is the one that new processes join.
const BRIDGES: [&str; 3] = ["br1", "br2", "br0"];

/// The most frames on their way in one direction of a link. Further ones are dropped.
const QUEUE_MAX: usize = 16_384;

/// How long the relay sleeps while no frame is on its way.
const IDLE: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Relay {
    /// For each link, by the zone that is not at either end of it.
    is_cut: [AtomicBool; 3],
    is_stopped: AtomicBool,
}

/// The zone that is neither of these two.
fn third(a: usize, b: usize) -> usize {
    3 - a - b
}

/// The links between the zones 0, 1 and 2. Dropping it cuts them for good.
pub struct Wan {
    relay: Arc<Relay>,
    thread: Option<JoinHandle<()>>,
}

impl Wan {
    /// Moves the hosts of zones 0 and 1 behind their links. All others, also later ones, are in zone 2. `round_trips` are those
    /// between zones 0 and 1, and between either and zone 2.
    pub fn start(switch: &Switch, zones: [&[String]; 2], round_trips: [Duration; 2]) -> anyhow::Result<Wan> {
        let taps = switch.hub.run(|| Ok([open_tap("wan0")?, open_tap("wan1")?, open_tap("wan2")?]))?;
        for (bridge, hosts) in BRIDGES.into_iter().zip(zones) {
            switch.add_bridge(bridge)?;
            switch.bridges.lock().extend(hosts.iter().map(|host| (host.clone(), bridge)));
            hosts.iter().try_for_each(|host| switch.set_connected(host, true))?;
        }
        for (zone, bridge) in BRIDGES.into_iter().enumerate() {
            switch.hub.ip(&format!("link set wan{zone} txqueuelen {QUEUE_MAX} master {bridge} up"))?;
        }
        let relay = Arc::<Relay>::default();
        let running = Arc::clone(&relay);
        Ok(Wan { relay, thread: Some(thread::spawn(move || running.run(&taps, round_trips))) })
    }

    /// Drops all packets between two zones, without an error.
    pub fn cut(&self, a: usize, b: usize) {
        self.relay.is_cut[third(a, b)].store(true, Relaxed);
    }

    /// Repairs all links.
    pub fn heal(&self) {
        self.relay.is_cut.iter().for_each(|link| link.store(false, Relaxed));
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        self.relay.is_stopped.store(true, Relaxed);
        // A panic has been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Opens the driver of TAP devices. Without it, the test is skipped.
pub fn open_tun() -> anyhow::Result<File> {
    let tun = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun");
    tun.map_err(|error| match error.raw_os_error() {
        Some(libc::ENOENT | libc::ENODEV) => {
            Missing("/dev/net/tun is missing; run `modprobe tun`".into()).into()
        }
        _ => anyhow::Error::from(error).context("open /dev/net/tun"),
    })
}

/// Creates a TAP device in this thread's network. It exists as long as the file is open.
fn open_tap(name: &str) -> anyhow::Result<File> {
    let tap = open_tun()?;
    // A `struct ifreq`: the name, and then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = (libc::IFF_TAP | libc::IFF_NO_PI) as u16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the kernel copies one `struct ifreq` from and to the pointer, and `request` has that size.
    let result = unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(result == 0, "cannot create a TAP device: {}", std::io::Error::last_os_error());
    Ok(tap)
}

impl Relay {
    fn run(&self, taps: &[File; 3], round_trips: [Duration; 2]) {
        // Keeps the delay even on a busy machine. Without the right to do so, frames are only later.
        let _ = rustix::process::setpriority_process(None, -10);
        // The frames on their way, by the zones that they come from and go to, each with the time of its arrival.
        let mut queues = BTreeMap::<(usize, usize), VecDeque<(Instant, Vec<u8>)>>::new();
        let (mut zone_of, mut buffer) = (BTreeMap::<Vec<u8>, usize>::new(), [0; 2_048]);
        while !self.is_stopped.load(Relaxed) {
            let next = queues.values().filter_map(|queue| Some(queue.front()?.0)).min();
            let wait = next.map_or(IDLE, |due| due.saturating_duration_since(Instant::now()));
            let mut ready = taps.each_ref().map(|tap| PollFd::new(tap, PollFlags::IN));
            // After an interruption, the loop only looks once too often.
            let _ = poll(&mut ready, Timespec::try_from(wait).ok().as_ref());
            for (from, mut tap) in taps.iter().enumerate() {
                while let Ok(len @ 12..) = tap.read(&mut buffer) {
                    let (destination, source) = (&buffer[..6], &buffer[6..12]);
                    zone_of.insert(source.to_vec(), from);
                    let known = zone_of.get(destination).copied();
                    for to in (0..3).filter(|to| *to != from && known.is_none_or(|known| known == *to)) {
                        let (link, queue) = (third(from, to), queues.entry((from, to)).or_default());
                        if !self.is_cut[link].load(Relaxed) && queue.len() < QUEUE_MAX {
                            let due = Instant::now() + round_trips[usize::from(link != 2)] / 2;
                            queue.push_back((due, buffer[..len].to_vec()));
                        }
                    }
                }
            }
            let now = Instant::now();
            for ((_, to), queue) in &mut queues {
                let due = queue.partition_point(|(due, _)| *due <= now);
                // A frame that the bridge does not take is lost, as on a real link.
                queue.drain(..due).for_each(|(_, frame)| _ = (&taps[*to]).write(&frame));
            }
        }
    }
}
