//! Locks of Linux's NFS 4.1 client against a pod, while the gateway restarts or its node is lost.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use tooling::shell;

use super::lockers::{self, PATIENCE, Pod};
use crate::harness::gateway::{Gateway, GatewaySite};
use crate::harness::guest::{Guest, Network, OTHER_HOSTS, SUBNET, TAP};
use crate::harness::wait;
use crate::system::{Run, Tally};

const STAGE: &str = "nfs";

/// The gateway's address, which a test can take away.
const SERVER: &str = OTHER_HOSTS[0];

/// About as long as the operator takes to move a gateway off a lost node.
const OUTAGE: Duration = Duration::from_secs(40);

const RESTARTS: usize = 5;
const POLL: Duration = Duration::from_millis(20);

struct Setup {
    guest: Guest,
    gateway: Gateway,
    mount: PathBuf,
}

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let network = Network::enter()?;
    let guest = Guest::boot(&network, &run.scratch("guest")?)?;
    let site = GatewaySite::start(&run.scratch("site")?, &["data"])?;
    let flags =
        ["--volume=data", "--squash=none", &format!("--allow={SUBNET}"), &format!("--listen={SERVER}:2049")];
    let mut setup = Setup { guest, gateway: site.gateway("nfs", "nfs", &flags)?, mount: site.mount("data") };
    // Without options, the client negotiates down from version 4.2.
    setup.guest.run(&format!("mount -t nfs {SERVER}:/data /mnt; grep -q vers=4.1 /proc/mounts"))?;

    tally.test(STAGE, "locks in both directions", || setup.both_directions());
    tally.test(STAGE, "a lock across restarts", || setup.failover("restarted", RESTARTS, Duration::ZERO));
    tally.test(STAGE, "a lock across a lost node", || setup.failover("moved", 1, OUTAGE));
    tally.test(STAGE, "a counter across restarts", || setup.counter());
    setup.guest.run("umount /mnt")?;
    wait::until(PATIENCE, "without state", || Ok(setup.gateway.metric("holdfast_gateway_state")? == 0.0))?;
    setup.gateway.stop()
}

impl Setup {
    fn both_directions(&self) -> anyhow::Result<()> {
        let (mut client, pod) = lockers::open(&self.guest, &self.mount, "both")?;
        ensure!(pod.try_lock()?, "a new file is locked");
        client.expect("lock", "EAGAIN")?;
        pod.unlock()?;
        client.expect("lock", "ok")?;
        ensure!(!pod.try_lock()?, "the pod got the client's lock");
        client.0.finish()?;
        wait::until(PATIENCE, "unlocked by the end of the process", || pod.try_lock())
    }

    /// The client holds a lock, and the pod asks for it all the time. Linux fails a write after it has lost a lock.
    fn failover(&mut self, name: &str, times: usize, outage: Duration) -> anyhow::Result<()> {
        let (mut client, pod) = lockers::open(&self.guest, &self.mount, name)?;
        client.expect("lock", "ok")?;
        let compete = || {
            ensure!(!pod.try_lock()?, "the pod got the client's lock");
            Ok(())
        };
        repeat_during(compete, || {
            for _ in 0..times {
                let start = Instant::now();
                self.interrupt(outage, || client.0.send("write"))?;
                let (back, answer) = (start.elapsed(), client.0.line()?);
                ensure!(answer == "ok", "the write under the lock gave {answer}");
                println!(
                    "{STAGE}: the gateway was back after {back:.1?}, the client after {:.1?}",
                    start.elapsed()
                );
            }
            Ok(())
        })?;
        client.expect("unlock", "ok")?;
        ensure!(pod.try_lock()?, "the reclaimed lock was not released");
        client.0.finish().map(drop)
    }

    /// Kills the gateway and starts another. During an outage its address is gone, so the client gets no reset either.
    fn interrupt(
        &mut self,
        outage: Duration,
        meanwhile: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let address = |verb| match outage {
            Duration::ZERO => Ok(()),
            _ => {
                shell::read(shell::program("ip").args(["address", verb, &format!("{SERVER}/24"), "dev", TAP]))
                    .map(drop)
            }
        };
        address("delete")?;
        self.gateway.kill()?;
        meanwhile()?;
        thread::sleep(outage);
        address("add")?;
        self.gateway.restart()
    }

    /// Both sides increment a number under the lock. Two holders, or a stale cache, would lose an increment.
    fn counter(&mut self) -> anyhow::Result<()> {
        let (mut client, pod) = lockers::open(&self.guest, &self.mount, "counter")?;
        let counts = [AtomicU64::new(0), AtomicU64::new(0)];
        let in_guest = || match client.ask("increment")?.as_str() {
            "ok" => Ok(counts[0].fetch_add(1, Relaxed)),
            "EAGAIN" => Ok(0),
            other => bail!("the client's increment gave {other}"),
        };
        let in_pod = || Ok(counts[1].fetch_add(increment(&pod)?.into(), Relaxed));
        let both_advance = || {
            counts.iter().try_for_each(|count| {
                let goal = count.load(Relaxed) + 10;
                wait::until(PATIENCE, "counting", || Ok(count.load(Relaxed) >= goal))
            })
        };
        let restart = || {
            both_advance()?;
            (0..RESTARTS).try_for_each(|_| self.gateway.restart().and_then(|()| both_advance()))
        };
        repeat_during(in_guest, || repeat_during(in_pod, restart))?;
        client.0.finish()?;
        ensure!(pod.try_lock()?, "a lock was left behind");
        let ([by_client, by_pod], total) = (counts.map(AtomicU64::into_inner), read_count(&pod)?);
        println!("{STAGE}: {by_client} increments by the client and {by_pod} by the pod gave {total}");
        ensure!(total == by_client + by_pod, "increments were lost");
        Ok(())
    }
}

fn read_count(pod: &Pod) -> anyhow::Result<u64> {
    let mut bytes = [0; 8];
    pod.0.read_exact_at(&mut bytes, 0)?;
    Ok(u64::from_be_bytes(bytes))
}

/// Returns whether the lock was free.
fn increment(pod: &Pod) -> anyhow::Result<bool> {
    if !pod.try_lock()? {
        return Ok(false);
    }
    pod.0.write_all_at(&(read_count(pod)? + 1).to_be_bytes(), 0)?;
    pod.unlock().map(|()| true)
}

/// Repeats `step` in another thread until `work` has returned.
fn repeat_during<T>(
    mut step: impl FnMut() -> anyhow::Result<T> + Send,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let steps = scope.spawn(|| {
            while !is_done.load(Relaxed) {
                step()?;
                thread::sleep(POLL);
            }
            anyhow::Ok(())
        });
        let outcome = work();
        is_done.store(true, Relaxed);
        steps.join().expect("the steps do not panic").and(outcome)
    })
}
