//! A process with a lock is killed while its node is cut off.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};

use super::nodes::{kill_engine, target};
use crate::harness::child::OwnedChild;
use crate::harness::cluster::Lab;
use crate::harness::probe::{Access, Call, PYTHON, Probe};
use crate::harness::wait::until;
use crate::system::Run;

const WITHIN: Duration = Duration::from_secs(30);

/// Its child keeps the file open until the input ends, so only the parent's own close releases the lock.
const HOLDER: &str = "
import fcntl, os, sys
file = open(sys.argv[1], 'r+')
fcntl.lockf(file, fcntl.LOCK_EX)
if os.fork():
    open(sys.argv[2], 'w').close()
sys.stdin.read()
";

/// It exits during the outage, also if a new engine has never reached the service. Afterwards another node gets its lock.
pub fn run(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (client, scratch) = (target("client-1")?, run.scratch("shared-dying")?);
    for kills_engine in [false, true] {
        let name = format!("dying-{kills_engine}");
        let (path, locked) = (lab.mount(1).join(&name), scratch.join(&name));
        fs::write(&path, "")?;
        let mut python = Command::new(PYTHON);
        python.args(["-I", "-S", "-c", HOLDER]).args([&path, &locked]).stdin(Stdio::piped());
        let mut holder = OwnedChild::spawn(&mut python)?;
        let _input = holder.stdin.take();
        until(WITHIN, "the lock is taken", || Ok(locked.exists()))?;
        // After this request, the first mount cannot release the lock without the service.
        let mut other = Probe::start()?;
        let file = other.open(&lab.mount(2).join(&name), Access::ReadWrite)?;
        ensure!(other.call(Call::TryLock(file, "fcntl")).is_err(), "void: the file is not locked");

        lab.cut(&client)?;
        if kills_engine {
            kill_engine(lab, 0)?;
        }
        holder.kill()?;
        let exited = until(WITHIN, "the killed process exits", || Ok(holder.try_wait()?.is_some()));
        lab.heal(&client)?;
        exited.with_context(|| name.clone())?;
        // The first mount answers again, so the lock does not end with its session.
        fs::write(lab.mount(1).join(format!("{name}-after")), "")?;
        until(WITHIN, "the lock is free", || Ok(other.call(Call::TryLock(file, "fcntl")).is_ok()))?;
    }
    Ok(())
}
