//! A small emulated guest that keeps verifying its disk, and that live-migrates between QEMU processes.
//!
//! It has no network and none of the host's files, which would prevent a migration.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::image::Image;
use super::{BOOT_TIMEOUT, EMULATION};
use crate::harness::child::OwnedChild;
use crate::harness::wait;

const POLL: wait::Schedule = wait::every(Duration::from_millis(50));

/// The guest. Dropping it turns it off.
pub struct MigratingGuest {
    image: Image,
    scratch: PathBuf,
    qemu: Qemu,
    migrations: u32,
}

impl MigratingGuest {
    /// The guest overwrites this many areas at the start of its disk, one in each step.
    pub const AREAS: usize = 8;
    /// The size of each area.
    pub const AREA_BYTES: usize = 64 << 10;

    /// Boots the guest. The console of each QEMU process is logged to a file in `scratch`.
    pub fn boot(disk: &Path, scratch: &Path) -> anyhow::Result<MigratingGuest> {
        let image = Image::prepare(super::Kernel::Newest)?;
        let qemu = Qemu::start(&image, disk, &scratch.join("guest-0.log"), &[])?;
        Ok(MigratingGuest { image, scratch: scratch.to_owned(), qemu, migrations: 0 })
    }

    /// Waits until the guest has verified and overwritten each area again, all in the present QEMU process.
    pub fn await_round(&mut self) -> anyhow::Result<()> {
        let before = self.qemu.steps()?;
        let is_done = || Ok(self.qemu.steps()? > before + MigratingGuest::AREAS);
        POLL.until(BOOT_TIMEOUT, "saw the guest verify its disk", is_done)
    }

    /// Moves the guest to a new QEMU process that uses this device. Returns the downtime that QEMU reports.
    pub fn migrate_to(&mut self, disk: &Path) -> anyhow::Result<Duration> {
        self.migrations += 1;
        let file = |extension: &str| self.scratch.join(format!("guest-{}.{extension}", self.migrations));
        let uri = format!("unix:{}", file("sock").display());
        let mut target = Qemu::start(&self.image, disk, &file("log"), &["-incoming", "defer"])?;
        target.execute("migrate-incoming", json!({ "uri": uri }))?;
        self.qemu.execute("migrate", json!({ "uri": uri }))?;
        let downtime = POLL.until_some(BOOT_TIMEOUT, "completed the migration", || {
            let state = self.qemu.execute("query-migrate", json!({}))?;
            ensure!(state["status"] != "failed", "the migration failed: {state}");
            Ok(state["downtime"].as_u64().filter(|_| state["status"] == "completed"))
        })?;
        POLL.until(BOOT_TIMEOUT, "resumed the guest", || {
            Ok(target.execute("query-status", json!({}))?["running"] == true)
        })?;
        self.qemu = target;
        Ok(Duration::from_millis(downtime))
    }
}

/// A QEMU process, with its machine protocol (QMP) on standard input and output.
struct Qemu {
    child: OwnedChild,
    replies: BufReader<ChildStdout>,
    log: PathBuf,
}

impl Qemu {
    fn start(image: &Image, disk: &Path, log: &Path, flags: &[&str]) -> anyhow::Result<Qemu> {
        // The guest must not outlive a test that is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig=KILL", "qemu-system-x86_64"]).args(EMULATION.flags.split(' ')).args(flags);
        command.args("-m 256 -nodefaults -display none -no-reboot -qmp stdio -serial chardev:log".split(' '));
        command.arg("-chardev").arg(format!("file,id=log,append=on,path={}", log.display()));
        command
            .arg("-drive")
            .arg(format!("if=virtio,format=raw,cache=none,aio=native,file={}", disk.display()));
        command.arg("-kernel").arg(image.kernel()).arg("-initrd").arg(image.initrd());
        command.arg("-append").arg(format!(
            "console=ttyS0 quiet panic=-1 no_timer_check mitigations=off cryptomgr.notests rdinit=/verify-disk AREAS={} AREA_BYTES={}",
            MigratingGuest::AREAS,
            MigratingGuest::AREA_BYTES
        ));
        let errors = File::options().create(true).append(true).open(log).context("create the guest's log")?;
        let mut child =
            OwnedChild::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors))?;
        let replies = BufReader::new(child.stdout.take().context("QEMU has no output")?);
        let mut qemu = Qemu { child, replies, log: log.to_owned() };
        qemu.execute("qmp_capabilities", json!({}))?;
        Ok(qemu)
    }

    /// Runs a command, and returns its result.
    fn execute(&mut self, command: &str, arguments: Value) -> anyhow::Result<Value> {
        let input = self.child.stdin.as_mut().context("QEMU has no input")?;
        // If QEMU has ended, its log says more than a broken pipe.
        let _ = writeln!(input, "{}", json!({ "execute": command, "arguments": arguments }));
        // The greeting and events come between the replies.
        loop {
            let mut line = String::new();
            ensure!(self.replies.read_line(&mut line)? > 0, "QEMU has ended:\n{}", self.console()?);
            let mut reply: Value = serde_json::from_str(&line).context("parse QEMU's reply")?;
            ensure!(reply["error"].is_null(), "QEMU refuses {command}: {}", reply["error"]);
            if let Some(result) = reply.get_mut("return") {
                return Ok(result.take());
            }
        }
    }

    /// The number of steps that the guest has completed in this process. Fails if the guest has ended.
    fn steps(&mut self) -> anyhow::Result<usize> {
        ensure!(self.child.try_wait()?.is_none(), "the guest has ended:\n{}", self.console()?);
        Ok(self.console()?.matches("guest: step").count())
    }

    fn console(&self) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(&self.log)?).into_owned())
    }
}
