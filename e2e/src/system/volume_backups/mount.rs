//! `holdfast backup mount`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use random::content;
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use rustix::process::{Pid, Signal, kill_process};
use status::volume_backup::Verified;
use tooling::shell;

use super::{Backups, DEADLINE, Files, MIB, Machine, STAGE, fill, measure};
use crate::harness::child::OwnedChild;
use crate::harness::s3::S3;
use crate::harness::served::{detach, is_mounted};
use crate::harness::wait;
use crate::system::{Run, Tally, make_tree};

/// Enough files of 1 MiB for two packs.
const FILES: u64 = 20;

/// A user who owns no file.
const OTHER: u32 = 4242;

/// A running `holdfast backup mount`.
struct Mount {
    process: OwnedChild,
    dir: PathBuf,
}

impl Mount {
    fn start(backups: &Backups, dir: &Path, words: &str) -> anyhow::Result<Mount> {
        let (log, line) = (dir.with_extension("log"), format!("mount {} {words}", dir.display()));
        fs::write(&log, "")?;
        let process = OwnedChild::spawn_logged(&mut backups.command(line.trim_end()), &log)?;
        let mut mount = Mount { process, dir: dir.to_owned() };
        wait::until(DEADLINE, "mounted the backups", || {
            ensure!(mount.process.try_wait()?.is_none(), "`{line}` has ended: {}", mount.log());
            Ok(mount.log().contains("mounted"))
        })?;
        Ok(mount)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.with_extension("log")).unwrap_or_default()
    }

    /// Requires that the command ends well and leaves no mount.
    fn await_end(mut self) -> anyhow::Result<()> {
        let status = wait::until_some(DEADLINE, "saw the command end", || Ok(self.process.try_wait()?))?;
        ensure!(status.success() && !is_mounted(&self.dir), "it has ended with {status}: {}", self.log());
        Ok(())
    }

    fn stop(self, signal: Signal) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.process), signal)?;
        self.await_end()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        detach(&self.dir);
    }
}

struct World {
    s3: S3,
    machine: Machine,
    vault: Backups,
    id: String,
    /// The mount point for the backups, and a mount of the snapshot that was taken with the backup.
    dir: PathBuf,
    snapshot: PathBuf,
}

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let world = World::back_up(&run.scratch(STAGE)?, run.seed)?;
    tally.test(STAGE, "a mounted backup equals its snapshot", || world.compare());
    tally.test(STAGE, "a mounted backup is read-only, and private unless it is shared", || world.protect());
    tally.test(STAGE, "in a mounted backup, exactly the files of a corrupt pack fail", || world.corrupt());
    world.machine.served.stop().map(drop)
}

impl World {
    fn back_up(scratch: &Path, seed: u64) -> anyhow::Result<World> {
        let (s3, mut machine) =
            (S3::start(&scratch.join("s3"), false)?, Machine::start(&scratch.join("machine"), "256MiB")?);
        let (source, vault, dir) =
            (machine.mount().to_owned(), Backups::vault(&s3)?, scratch.join("backups"));
        fs::create_dir(&dir)?;
        make_tree(&source, 60, seed)?;
        fill(&source, "large", FILES, seed)?;
        fs::hard_link(source.join("large/0"), source.join("linked"))?;
        let sparse = File::create(source.join("sparse"))?;
        sparse.write_all_at(&content(seed, 5_000), 4 * MIB as u64)?;
        sparse.set_len(8 * MIB as u64)?;
        drop(sparse);
        for (name, mode) in [("public", 0o644), ("secret", 0o600), ("denied", 0o644)] {
            fs::write(source.join(name), name)?;
            fs::set_permissions(source.join(name), fs::Permissions::from_mode(mode))?;
        }
        shell::read(Command::new("setfacl").arg(format!("-mu:{OTHER}:---")).arg(source.join("denied")))?;
        rustix::fs::setxattr(source.join("public"), "user.note", b"kept", XattrFlags::empty())?;
        let null = rustix::fs::makedev(1, 3);
        rustix::fs::mknodat(CWD, source.join("null"), FileType::CharacterDevice, Mode::RUSR, null)?;

        machine.backups.plan("main", &vault, "default")?;
        let id = machine.backups.now("main")?;
        machine.up.ask("snapshot create default@same")?;
        machine.up.ask("volume clone default@same snapshot --read-only")?;
        machine.served.stop()?;
        let snapshot = machine.up.also_mount("snapshot")?;
        machine.served = machine.up.start()?;
        Ok(World { s3, machine, vault, id, dir, snapshot })
    }

    fn compare(&self) -> anyhow::Result<()> {
        let (mount, files) =
            (Mount::start(&self.vault, &self.dir, "")?, self.dir.join("main/latest/default"));
        let mut diff = Command::new("diff");
        diff.args(["-r", "--no-dereference", "--exclude=null"]).args([&self.snapshot, &files]);
        let (_, _, traffic) = measure(&self.s3, || shell::read(&mut diff))?;
        println!("{STAGE}: `diff -r` of {FILES} MiB: {traffic:?}");
        // Without read-ahead and a cache, the large files alone would take eight requests each.
        ensure!(traffic.requests < 3 * FILES, "it has sent {} requests", traffic.requests);
        let expected = Files::of(&self.snapshot)?;
        expected.are_in(&files)?;

        let copy = self.dir.with_file_name("copy");
        shell::read(Command::new("cp").arg("-a").args([&files, &copy]))?;
        expected.are_in(&copy)?;
        let mut note = [0_u8; 4];
        rustix::fs::getxattr(copy.join("public"), "user.note", &mut note)?;
        ensure!(&note == b"kept", "the extended attribute differs");
        ensure!(copy.join("null").metadata()?.rdev() == rustix::fs::makedev(1, 3), "the device differs");
        for sparse in [files.join("sparse"), copy.join("sparse")] {
            ensure!(sparse.metadata()?.blocks() < 1024, "{} has lost its holes", sparse.display());
        }
        // An open file does not keep the command from ending.
        let _open = File::open(files.join("public"))?;
        mount.stop(Signal::TERM)
    }

    fn protect(&self) -> anyhow::Result<()> {
        // The user starts in the mount, because it may have no access to the directories above.
        let is_readable = |name: &str| {
            let mut cat = Command::new("setpriv");
            cat.arg(format!("--reuid={OTHER}")).arg(format!("--regid={OTHER}")).args([
                "--clear-groups",
                "cat",
                name,
            ]);
            anyhow::Ok(shell::output(cat.current_dir(&self.dir))?.status.success())
        };
        let mount = Mount::start(&self.machine.backups, &self.dir, "main@latest")?;
        ensure!(fs::read(self.dir.join("secret"))? == b"secret", "root reads other bytes");
        ensure!(!is_readable("public")?, "another user can use the mount");
        let refused = fs::write(self.dir.join("public"), "").err().map(|error| error.kind());
        ensure!(refused == Some(ErrorKind::ReadOnlyFilesystem), "a write has ended with {refused:?}");
        ensure!(File::open(self.dir.join("null")).is_err(), "a device can be opened");
        self.vault.fails(&format!("mount {}", self.dir.display()), "is in use")?;
        detach(&self.dir);
        mount.await_end()?;

        let mut killed = Mount::start(&self.vault, &self.dir, "main@latest")?;
        killed.process.kill()?;
        killed.process.wait()?;
        let mount = Mount::start(&self.vault, &self.dir, "main@latest --allow-other")?;
        let readable = [is_readable("public")?, is_readable("secret")?, is_readable("denied")?];
        ensure!(readable == [true, false, false], "modes or ACLs are not enforced: {readable:?}");
        mount.stop(Signal::INT)
    }

    fn corrupt(&self) -> anyhow::Result<()> {
        let series =
            fs::read_dir(self.s3.prefix().with_file_name("vault/packs"))?.next().context("no series")??;
        let mut packs = Vec::new();
        for entry in fs::read_dir(series.path())? {
            let path = entry?.path();
            packs.push((path.metadata()?.len(), path));
        }
        let (size, pack) = packs.into_iter().max().context("there is no pack")?;
        fs::write(&pack, content(0, size as usize))?;
        let found: Verified =
            serde_json::from_slice(&self.vault.fails("verify --full --json", "large/")?.stdout)?;
        let inode =
            |path: &str| anyhow::Ok(self.snapshot.join(path.trim_start_matches('/')).metadata()?.ino());
        let named: BTreeSet<u64> =
            found.damaged_files.iter().map(|file| inode(&file.path)).collect::<Result<_, _>>()?;

        let (mount, mut intact) = (Mount::start(&self.vault, &self.dir, &self.id)?, 0);
        let paths = shell::read(Command::new("find").current_dir(&self.dir).args([".", "-type", "f"]))?;
        for path in paths.lines() {
            let read = fs::read(self.dir.join(path)).map_err(|error| error.raw_os_error());
            let expected = match named.contains(&inode(path)?) {
                true => Err(Some(libc::EIO)),
                false => Ok(fs::read(self.snapshot.join(path))?),
            };
            ensure!(
                read == expected,
                "{path} is not as `verify` has said: {:?}",
                read.map(|bytes| bytes.len())
            );
            intact += u32::from(expected.is_ok_and(|bytes| bytes.len() == MIB));
        }
        ensure!(!found.truncated && !named.is_empty() && intact > 0, "void: {found:?}");
        ensure!(mount.log().contains(".data is damaged"), "the pack is not named: {}", mount.log());
        mount.stop(Signal::TERM)
    }
}
