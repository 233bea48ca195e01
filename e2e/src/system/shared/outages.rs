//! All clients lose the network at once. Afterwards each one serves again without a restart, and nothing synced is lost.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use parking_lot::Mutex;
use random::content;
use rustix::io::Errno;
use tooling::tree;

use super::nfs;
use super::nodes::target;
use crate::harness::cluster::{Lab, SHARED_VOLUME, Shape};
use crate::harness::probe::{Access, Call, Handle, Probe, TO_THE_END};
use crate::system::{Run, Tally};

/// The lengths of the outages, in seconds.
const OUTAGES: [u64; 3] = [14, 60, 300];

/// An outage up to this length costs no session and no unsynced write.
const SHORT: Duration = Duration::from_secs(14);

/// The modes of the shared mounts, which are the first clients.
const MODES: [&str; 5] = ["strict", "cached", "cached", "close-to-open", "uncached"];
const EXCLUSIVE: u8 = 6;
const GATEWAY: u8 = 7;

/// The clients return one after the other, so that the first ones ask for the leases of those that are still away.
const STAGGER: Duration = Duration::from_millis(200);

/// More than an inline file has.
const LEN: usize = 20_000;

/// Runs the selected outages side by side, each in its own cluster.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    // Starting a cluster keeps the processors busy, which would disturb the others.
    let starting = &Mutex::new(());
    std::thread::scope(|scope| {
        let cases = OUTAGES.map(|seconds| {
            let title = format!("{seconds} seconds");
            let case = move || {
                let dir = run.scratch(&format!("outage-{seconds}"))?.join("lab");
                let mut lab = {
                    let _turn = starting.lock();
                    start(&dir)?
                };
                let result = outage(&lab, Duration::from_secs(seconds));
                if result.is_ok() { lab.down() } else { lab.stop(&target("all")?) }?;
                result.with_context(|| format!("logs are in {}", dir.display()))
            };
            (tally.selects(&title).then(|| scope.spawn(case)), title)
        });
        for (case, title) in cases {
            tally.test("outages", &title, || {
                case.context("not started")?.join().map_err(|_| anyhow!("it panicked"))?
            });
        }
    });
    Ok(())
}

fn start(dir: &Path) -> anyhow::Result<Lab> {
    let disks = Shape { plain_disks: true, capacity: 1 << 30, agents: 2, ..Shape::for_tests() };
    let mut lab = Lab::start(dir, &tree::holdfast(), &Shape { clients: 0, ..disks })?;
    lab.add_client(EXCLUSIVE, "alone")?;
    lab.set_shared(true);
    for (client, mode) in (1..).zip(MODES) {
        lab.set_consistency(mode);
        lab.add_client(client, SHARED_VOLUME)?;
    }
    lab.add_gateway(GATEWAY, &[&["nfs", "--volume", SHARED_VOLUME][..], &nfs::FLAGS].concat())?;
    Ok(lab)
}

/// The content of a client's file.
fn version(client: u8, number: u64) -> Vec<u8> {
    content(100 * u64::from(client) + number, LEN)
}

/// The applications on one mount.
struct Applications {
    client: u8,
    dir: PathBuf,
    /// It keeps the descriptors, and is idle during the outage.
    idle: Probe,
    read: Handle,
    synced: Handle,
    unsynced: Handle,
    /// It reads a file that another client is writing.
    reader: Probe,
    /// It writes and syncs `log` during the outage.
    writer: Probe,
    log: Handle,
}

impl Applications {
    /// Opens the client's files, and syncs version 1 of each.
    fn start(lab: &Lab, client: u8) -> anyhow::Result<Applications> {
        let (dir, mut idle, mut writer) = (lab.mount(client), Probe::start()?, Probe::start()?);
        let path = |name: &str| dir.join(format!("{name}-{client}"));
        let create = |probe: &mut Probe, name: &str| {
            let file = probe.open(&path(name), Access::ReadWrite)?;
            probe.call(Call::Write(file, 0, &version(client, 1)))?;
            probe.call(Call::Fsync(file)).map(|_| file)
        };
        let (synced, unsynced) = (create(&mut idle, "synced")?, create(&mut idle, "unsynced")?);
        let (log, read) = (create(&mut writer, "log")?, idle.open(&path("synced"), Access::ReadOnly)?);
        Ok(Applications { client, dir, idle, read, synced, unsynced, reader: Probe::start()?, writer, log })
    }

    /// Makes the last writes before the outage.
    fn write(&mut self) -> anyhow::Result<()> {
        let bytes = version(self.client, 2);
        self.idle.call(Call::Write(self.synced, 0, &bytes))?;
        self.idle.call(Call::Fsync(self.synced))?;
        self.writer.call(Call::Write(self.log, 0, &bytes))?;
        self.idle.call(Call::Write(self.unsynced, 0, &bytes)).map(drop)
    }

    /// The client whose file this one reads: the next shared mount or the gateway.
    fn neighbor(&self) -> u8 {
        match self.client {
            EXCLUSIVE => EXCLUSIVE,
            client if client + 1 == EXCLUSIVE => GATEWAY,
            client => client + 1,
        }
    }

    /// Begins calls that wait for the end of the outage.
    fn begin(&mut self) -> anyhow::Result<()> {
        self.writer.begin(Call::Fsync(self.log))?;
        self.reader.begin(Call::Cat(&self.dir.join(format!("unsynced-{}", self.neighbor()))))
    }

    /// Checks the waiting calls, the old descriptors and a new file. Returns how many lost writes were reported.
    fn finish(&mut self, lab: &Lab) -> anyhow::Result<usize> {
        let (client, neighbor) = (self.client, self.neighbor());
        let found = self.reader.finish()?.context("a read that began during the outage")?;
        ensure!([1, 2].map(|number| version(neighbor, number)).contains(&found), "a synced write is lost");
        self.idle.begin(Call::Fsync(self.unsynced))?;
        let syncs = [("log", self.writer.finish()?), ("unsynced", self.idle.finish()?)];

        let found = self.idle.call(Call::Read(self.read, 0, TO_THE_END))?;
        ensure!(found == version(client, 2), "a synced write is lost");
        self.idle.call(Call::Write(self.synced, 0, &version(client, 3)))?;
        self.idle.call(Call::Fsync(self.synced))?;
        let new = self.idle.open(&self.dir.join(format!("new-{client}")), Access::ReadWrite)?;
        self.idle.call(Call::Write(new, 0, &version(client, 3)))?;
        self.idle.call(Call::Fsync(new))?;

        let other = lab.mount(if client == EXCLUSIVE { EXCLUSIVE } else { client % MODES.len() as u8 + 1 });
        let mut read = |name: &str| self.reader.call(Call::Cat(&other.join(format!("{name}-{client}"))));
        ensure!(
            read("synced")? == version(client, 3) && read("new")? == version(client, 3),
            "a new write is lost"
        );
        for (name, synced) in &syncs {
            let found = read(name)?;
            match synced {
                _ if found == version(client, 2) && synced.is_ok() => {}
                Ok(_) => return Err(anyhow!("fsync of `{name}` succeeded although its write is lost")),
                Err(errno) => {
                    ensure!(*errno == Errno::IO, "fsync of `{name}` failed with {errno}");
                    ensure!(
                        [1, 2].map(|number| version(client, number)).contains(&found),
                        "a synced write is lost"
                    );
                }
            }
        }
        Ok(syncs.iter().filter(|(_, synced)| synced.is_err()).count())
    }
}

pub(super) fn session_ids(lab: &Lab) -> anyhow::Result<Vec<String>> {
    Ok(lab.sessions()?.iter().map(|session| format!("{} of {}", session["id"], session["node"])).collect())
}

fn outage(lab: &Lab, span: Duration) -> anyhow::Result<()> {
    let mut mounts =
        (1..=EXCLUSIVE).map(|client| Applications::start(lab, client)).collect::<anyhow::Result<Vec<_>>>()?;
    let name = format!("unsynced-{GATEWAY}");
    let mut probe = Probe::start()?;
    probe
        .open(&lab.mount(1).join(&name), Access::ReadWrite)
        .and_then(|file| probe.call(Call::Close(file)))?;
    let mut exported = nfs::File::open(lab, GATEWAY, &name)?;
    exported.write(&version(GATEWAY, 1))?;
    exported.commit()?;
    let clients = (1..=GATEWAY).map(|client| target(&format!("client-{client}")));
    let (clients, sessions) = (clients.collect::<anyhow::Result<Vec<_>>>()?, session_ids(lab)?);

    // Each is cut off right after its writes, before it can flush them.
    for (mount, client) in mounts.iter_mut().zip(&clients) {
        mount.write()?;
        lab.cut(client)?;
    }
    let verifier = exported.write(&version(GATEWAY, 2))?;
    lab.cut(&clients[usize::from(GATEWAY) - 1])?;
    mounts.iter_mut().try_for_each(Applications::begin)?;
    sleep(span);
    for client in &clients {
        lab.heal(client)?;
        sleep(STAGGER);
    }

    let (healed, mut lost) = (Instant::now(), 0);
    for mount in &mut mounts {
        lost += mount.finish(lab).with_context(|| format!("client {}", mount.client))?;
    }
    // A new verifier tells an NFS client to send its uncommitted writes again.
    let is_kept = exported.commit().context("commit through the gateway")? == verifier;
    let found = probe.call(Call::Cat(&lab.mount(1).join(&name)))?;
    ensure!(
        found == version(GATEWAY, 2) || !is_kept && found == version(GATEWAY, 1),
        "the gateway has lost a write"
    );
    exported.write(&version(GATEWAY, 3))?;
    exported.commit()?;
    ensure!(
        probe.call(Call::Cat(&lab.mount(1).join(&name)))? == version(GATEWAY, 3),
        "the gateway has lost a new write"
    );

    let (took, after) = (healed.elapsed(), session_ids(lab)?);
    let fenced: Vec<_> = sessions.iter().filter(|session| !after.contains(session)).collect();
    lost += usize::from(!is_kept);
    println!(
        "outages: {span:?}: all served again within {took:.1?}; {lost} unsynced writes were reported lost; fenced: {fenced:?}"
    );
    ensure!(mounts[0].reader.longest() >= span, "void: a read did not wait for the end of the outage");
    ensure!(span > SHORT || lost == 0 && fenced.is_empty(), "a short outage has cost more than a pause");
    Ok(())
}
