//! A frozen client with write leases is fenced, and resumes when it runs again.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::io::Errno;

use super::{
    CACHED, CALL_BEGINS, CHANGED_NAMES, LEN, Readers, STRICT, change, check_wait, directory, expect, version,
    while_frozen,
};
use crate::harness::cluster::Lab;
use crate::harness::probe::{Access, Call, Probe, TO_THE_END};
use crate::harness::served;
use crate::system::Run;

/// An engine that takes longer to end has a fault.
const END_MAX: Duration = Duration::from_secs(20);

/// Its calls only wait and are then current. Its late writes and stores never appear, and their loss is reported.
pub fn frozen_writer(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    fence_writer(lab, "frozen-writer", false)?;
    if run.size(false, true, true) {
        fence_writer(lab, "killed-writer", true)
            .context("with an engine that is killed while it is fenced")?;
    }
    // The next engine must find the new session.
    let (mut reader, path) = (Probe::start()?, lab.mount(CACHED).join("frozen-writer/file"));
    let file = reader.open(&path, Access::ReadOnly)?;
    kill_engine(lab)?;
    expect(&mut reader, "a read after a failover", Call::Read(file, 0, TO_THE_END), &version(4))?;
    let sessions = lab.sessions()?;
    let own = sessions.iter().filter(|session| session["node"] == format!("node-{CACHED}").as_str()).count();
    ensure!(own == 1, "the resumed client has {own} sessions");
    Ok(())
}

fn kill_engine(lab: &Lab) -> anyhow::Result<()> {
    served::engines(&lab.home(&format!("client-{CACHED}"))).last().context("no engine runs")?.kill(END_MAX)
}

fn fence_writer(lab: &Lab, name: &str, kills_engine: bool) -> anyhow::Result<()> {
    let (read_on, written_on) = (directory(lab, &format!("{name}-reads"))?, directory(lab, name)?);
    let mapped_on = directory(lab, &format!("{name}-mapped"))?;
    let (mut writer, mut mapper, mut other) = (Probe::start()?, Probe::start()?, Probe::start()?);
    let mut readers = Readers::warm(read_on(CACHED))?;
    let mapped = mapper.open(&mapped_on(CACHED).join("file"), Access::ReadWrite)?;
    mapper.call(Call::Map(mapped, LEN))?;
    mapper.call(Call::Store(mapped, 0, b"a store that is lost"))?;
    let (own, foreign) = (written_on(CACHED).join("file"), written_on(STRICT).join("file"));
    let file = writer.open(&own, Access::ReadWrite)?;
    writer.call(Call::Write(file, 0, &version(2)))?;
    writer.call(Call::Fsync(file))?;
    writer.call(Call::Write(file, 0, &version(3)))?;
    let (waited, is_lost) = while_frozen(lab, CACHED, || {
        let began = Instant::now();
        let found = other.call(Call::Cat(&foreign))?;
        ensure!(
            found == version(2) || found == version(3),
            "the file has neither the synced nor the last write"
        );
        for path in [&foreign, &mapped_on(STRICT).join("file")] {
            let overwritten = other.open(path, Access::ReadWrite)?;
            other.call(Call::Write(overwritten, 0, &version(4)))?;
        }
        change(&mut other, &read_on(STRICT))?;
        let waited = began.elapsed();
        readers.ask()?;
        writer.begin(Call::Read(file, 0, TO_THE_END))?;
        std::thread::sleep(CALL_BEGINS);
        if kills_engine {
            kill_engine(lab)?;
        }
        Ok((waited, found == version(2)))
    })?;
    readers.check(2, CHANGED_NAMES).context("calls that began before the thaw")?;
    ensure!(writer.finish()? == Ok(version(4)), "the writer's read failed, or is stale");
    writer.begin(Call::Fsync(file))?;
    let synced = writer.finish()?.map(drop);
    ensure!(
        synced == Err(Errno::IO) || synced.is_ok() && !is_lost,
        "fsync after a lost write returned {synced:?}"
    );
    writer.call(Call::Fsync(file)).context("the second fsync")?;
    expect(&mut mapper, "a load after the thaw", Call::Load(mapped, 0, LEN), &version(4)[..LEN])?;
    mapper.begin(Call::Fsync(mapped))?;
    let synced = mapper.finish()?.map(drop);
    ensure!(synced == Err(Errno::IO), "fsync after a lost store returned {synced:?}");
    for path in [&foreign, &mapped_on(STRICT).join("file")] {
        expect(&mut other, "a read on another client after the thaw", Call::Cat(path), &version(4))?;
    }
    mapper.call(Call::Store(mapped, 0, &version(5)[..LEN]))?;
    let stored = fs::read(mapped_on(STRICT).join("file")).context("read a store after the thaw")?;
    ensure!(stored[..LEN] == version(5)[..LEN], "a store after the thaw does not show on another client");
    println!("nodes: the unsynced write of a fenced client was {}", if is_lost { "lost" } else { "kept" });
    check_wait(waited, "writer")
}
