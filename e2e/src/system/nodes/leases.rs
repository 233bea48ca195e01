//! Leases under faults: a client that is frozen while it holds them, a change of the leader, and a mount that takes no read leases.

mod fenced;
mod names;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use random::content;
use tooling::tree;

use super::{Case, Run, Tally, target};
use crate::harness::cluster::{Lab, SHARED_VOLUME, Shape};
use crate::harness::probe::{Access, Call, Handle, Probe, TO_THE_END, difference, encoded};
use crate::harness::wait::until_some;
use crate::system::coherence::{CALL_MAX, call_max};

const STRICT: u8 = 1;
const CACHED: u8 = 2;
/// Also `cached`. It is never frozen.
const WRITER: u8 = 3;
const CLOSE_TO_OPEN: u8 = 4;

/// A frozen client delays the others by at most this.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// Time for a probe's call to reach the kernel. A shorter time would only weaken the test.
const CALL_BEGINS: Duration = Duration::from_millis(300);

/// More than an inline file has.
const LEN: usize = 20_000;

/// The cases, on a cluster whose clients share a volume in different modes.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 5] = [
        ("cleaners", names::cleaners),
        ("frozen reader", frozen_reader),
        ("frozen writer", fenced::frozen_writer),
        ("leader change", leader_change),
        ("close-to-open", close_to_open),
    ];
    let dir = run.scratch("leases")?.join("lab");
    let disks = Shape { plain_disks: true, capacity: 1 << 30, ..Shape::for_tests() };
    let mut lab =
        Lab::start(&dir, &tree::holdfast(), &Shape { metadata: 3, clients: 0, shared: true, ..disks })?;
    for (client, mode) in
        [(STRICT, "strict"), (CACHED, "cached"), (WRITER, "cached"), (CLOSE_TO_OPEN, "close-to-open")]
    {
        lab.set_consistency(mode);
        lab.add_client(client, SHARED_VOLUME)?;
    }
    let mut passed = true;
    for (name, case) in cases {
        passed &= tally.test("nodes", name, || {
            case(run, &mut lab).with_context(|| format!("logs are in {}", dir.display()))
        });
    }
    if passed { lab.down() } else { Ok(()) }
}

/// Creates a directory with a durable `file` of version 1. Returns the directory's path on a client.
fn directory(lab: &Lab, name: &str) -> anyhow::Result<impl Fn(u8) -> PathBuf + use<>> {
    let paths: Vec<PathBuf> = (1..=CLOSE_TO_OPEN).map(|client| lab.mount(client).join(name)).collect();
    let on = move |client: u8| paths[usize::from(client) - 1].clone();
    // On the strict mount, so that no write lease remains.
    fs::create_dir(on(STRICT)).context("create a directory")?;
    let mut file = File::create_new(on(STRICT).join("file")).context("create a file")?;
    file.write_all(&version(1)).and_then(|()| file.sync_all()).context("write a file")?;
    Ok(on)
}

/// The content of a file. Each version is longer than the one before, so that a stale size shows too.
fn version(number: u64) -> Vec<u8> {
    content(number, LEN + 1_000 * number as usize)
}

fn expect(probe: &mut Probe, what: &str, call: Call<'_>, expected: &[u8]) -> anyhow::Result<()> {
    match difference(&probe.call(call)?, expected) {
        Some(wrong) => bail!("{what} returned {wrong}"),
        None => Ok(()),
    }
}

/// Freezes a client during the work, and thaws it even if the work fails.
fn while_frozen<T>(lab: &Lab, client: u8, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let client = target(&format!("client-{client}"))?;
    lab.freeze(&client)?;
    let result = work();
    lab.thaw(&client)?;
    result
}

/// Checks how long the other clients were delayed by a frozen one.
fn check_wait(waited: Duration, role: &str) -> anyhow::Result<()> {
    println!("nodes: another client waited {waited:.1?} for the frozen {role}");
    ensure!(waited <= WAIT_MAX, "another client waited {waited:.1?}; the limit is {WAIT_MAX:?}");
    ensure!(waited > CALL_MAX, "void: another client waited only {waited:.1?}, so no lease was in its way");
    Ok(())
}

/// The ways in which an application asks about a file.
#[derive(Clone, Copy, Debug)]
enum Question {
    Read,
    Fstat,
    Stat,
    OpenAndRead,
    List,
}

/// Applications with warm caches. Each asks one question, so that no answer can refresh the cache for another question.
struct Readers {
    dir: PathBuf,
    probes: Vec<(Question, Probe, Handle)>,
}

impl Readers {
    /// Opens `file` in the directory, and caches its version 1.
    fn warm(dir: PathBuf) -> anyhow::Result<Readers> {
        let mut probes = Vec::new();
        for question in
            [Question::Read, Question::Fstat, Question::Stat, Question::OpenAndRead, Question::List]
        {
            let mut probe = Probe::start()?;
            let file = probe.open(&dir.join("file"), Access::ReadOnly)?;
            probes.push((question, probe, file));
        }
        let mut readers = Readers { dir, probes };
        for _ in 0..2 {
            readers.ask()?;
            readers.check(1, "file").context("before the fault")?;
        }
        Ok(readers)
    }

    /// Starts all calls.
    fn ask(&mut self) -> anyhow::Result<()> {
        let path = self.dir.join("file");
        self.probes.iter_mut().try_for_each(|(question, probe, file)| {
            probe.begin(match question {
                Question::Read => Call::Read(*file, 0, TO_THE_END),
                Question::Fstat => Call::Fstat(*file),
                Question::Stat => Call::Stat(&path),
                Question::OpenAndRead => Call::Cat(&path),
                Question::List => Call::List(&self.dir),
            })
        })
    }

    /// Waits for all calls. Each must show this version and these names.
    fn check(&mut self, number: u64, names: &str) -> anyhow::Result<()> {
        let mut wrong = Vec::new();
        for (question, probe, _) in &mut self.probes {
            let expected = match question {
                Question::Read | Question::OpenAndRead => version(number),
                Question::Fstat | Question::Stat => encoded(version(number).len()),
                Question::List => names.as_bytes().to_vec(),
            };
            match probe.finish()? {
                Ok(found) => {
                    wrong.extend(difference(&found, &expected).map(|how| format!("{question:?}: {how}")))
                }
                Err(errno) => wrong.push(format!("{question:?}: {errno}")),
            }
        }
        ensure!(
            wrong.is_empty(),
            "calls in {} were stale or failed: {}",
            self.dir.display(),
            wrong.join("; ")
        );
        Ok(())
    }
}

/// The names in a directory after [`change`].
const CHANGED_NAMES: &str = "file\nnew";

/// Writes version 2 of `file` and creates `new` beside it, without a sync or a close.
fn change(probe: &mut Probe, dir: &Path) -> anyhow::Result<()> {
    let file = probe.open(&dir.join("file"), Access::ReadWrite)?;
    probe.call(Call::Write(file, 0, &version(2)))?;
    probe.open(&dir.join("new"), Access::ReadWrite).map(drop)
}

/// A writer waits until the read leases of a frozen client have expired. That client is not fenced, and shows nothing stale.
fn frozen_reader(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let on = directory(lab, "frozen-reader")?;
    let (mut writer, mut mapper) = (Probe::start()?, Probe::start()?);
    let mut readers = Readers::warm(on(STRICT))?;
    let mapped = mapper.open(&on(STRICT).join("file"), Access::ReadOnly)?;
    mapper.call(Call::Map(mapped, LEN))?;
    expect(&mut mapper, "a load", Call::Load(mapped, 0, LEN), &version(1)[..LEN])?;
    let waited = while_frozen(lab, STRICT, || {
        let began = Instant::now();
        change(&mut writer, &on(WRITER))?;
        let waited = began.elapsed();
        // These calls begin before the thaw, when only the kernel's caches could answer.
        readers.ask()?;
        std::thread::sleep(CALL_BEGINS);
        Ok(waited)
    })?;
    readers.check(2, CHANGED_NAMES).context("calls that began before the thaw")?;
    // Loads and sendfile(2) do not ask the engine, so they are current only once it runs again.
    expect(&mut mapper, "a load after the thaw", Call::Load(mapped, 0, LEN), &version(2)[..LEN])?;
    expect(&mut mapper, "sendfile after the thaw", Call::Sendfile(mapped, 0, LEN), &version(2)[..LEN])?;
    readers.ask()?;
    readers.check(2, CHANGED_NAMES).context("after the thaw")?;
    fs::write(on(STRICT).join("new"), "not fenced").context("write after the thaw")?;
    check_wait(waited, "reader")
}

/// The new leader knows no read leases. It must still recall them, and the write leases with their unsynced writes.
fn leader_change(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    const FILES: u64 = 20;
    let (read_on, written_on) = (directory(lab, "leader-reads")?, directory(lab, "leader-writes")?);
    let (mut writer, mut other) = (Probe::start()?, Probe::start()?);
    let old = until_some(WAIT_MAX, "a leader", || Ok(lab.leader().ok()))?;
    let mut readers = [Readers::warm(read_on(STRICT))?, Readers::warm(read_on(CACHED))?];
    let mut files = Vec::new();
    for number in 0..FILES {
        files.push(writer.open(&written_on(WRITER).join(number.to_string()), Access::ReadWrite)?);
    }
    for (file, number) in files.iter().zip(0..) {
        writer.call(Call::Write(*file, 0, &version(number)))?;
    }
    lab.stop(&target(&old)?)?;
    let mut check = || {
        change(&mut writer, &read_on(WRITER))?;
        readers.iter_mut().try_for_each(Readers::ask)?;
        readers.iter_mut().try_for_each(|readers| readers.check(2, CHANGED_NAMES))?;
        for (number, client) in (0..FILES).zip([STRICT, CACHED].into_iter().cycle()) {
            let path = written_on(client).join(number.to_string());
            expect(&mut other, &format!("a read of {}", path.display()), Call::Cat(&path), &version(number))?;
        }
        files.iter().try_for_each(|file| writer.call(Call::Fsync(*file)).map(drop))?;
        until_some(WAIT_MAX, "a new leader", || Ok(lab.leader().ok()))
    };
    let new = check();
    lab.resume(&target(&old)?)?;
    let (new, waited) = (new?, writer.longest().max(other.longest()));
    println!("nodes: {new} took over from {old}; the longest call took {waited:.1?}");
    ensure!(waited <= WAIT_MAX, "a call took {waited:.1?}; the limit is {WAIT_MAX:?}");
    Ok(())
}

/// An open shows what was closed elsewhere, although the reader takes no leases and therefore delays no writer.
fn close_to_open(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let on = directory(lab, "close-to-open")?;
    let mut writer = Probe::start()?;
    let mut readers = Readers::warm(on(CLOSE_TO_OPEN))?;
    while_frozen(lab, CLOSE_TO_OPEN, || change(&mut writer, &on(STRICT)))?;
    let waited = writer.longest();
    ensure!(waited < call_max(run), "a frozen reader delayed a writer by {waited:.1?}");
    let (_, reader, _) = &mut readers.probes[0];
    expect(reader, "an open after the thaw", Call::Cat(&on(CLOSE_TO_OPEN).join("file")), &version(2))?;
    // The sizes repeat, grow and shrink. Each step takes less than the second for which the mount trusts its caches.
    let lens = [LEN, LEN, 3 * LEN, 100, 100, LEN];
    for (from, to) in [(WRITER, CLOSE_TO_OPEN), (STRICT, CLOSE_TO_OPEN), (CLOSE_TO_OPEN, CACHED)] {
        for (len, seed) in lens.into_iter().zip(100 * u64::from(from)..) {
            let bytes = content(seed, len);
            let file = writer.open(&on(from).join("file"), Access::ReadWrite)?;
            for call in [Call::Write(file, 0, &bytes), Call::Truncate(file, len), Call::Close(file)] {
                writer.call(call)?;
            }
            let what = format!("an open on client {to} after a close on client {from}");
            expect(reader, &what, Call::Cat(&on(to).join("file")), &bytes)?;
        }
    }
    Ok(())
}
