//! The ways to start a gateway, and what it says when it cannot.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use random::content;
use rustix::process::Signal;
use tooling::{shell, tree};

use super::client::{Client, FILE};
use super::{OPEN, STAGE, try_lock};
use crate::harness::gateway::{Gateway, GatewaySite};
use crate::harness::loopback::Daemon;
use crate::harness::s3::S3;
use crate::harness::served::Up;
use crate::harness::wait;
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

const PATIENCE: Duration = Duration::from_secs(90);

const KEY: &str = "0123456789abcdef0123456789abcdef";

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "beside up with an encrypted volume", || beside_up(&run.scratch("up")?));
    if run.full {
        tally.test(STAGE, "exclusive and missing volumes", || unavailable(&run.scratch("site")?));
        tally.test(STAGE, "a clone whose data is in the bucket", || in_bucket(&run.scratch("bucket")?));
        tally.test(STAGE, "with a join token", || joined(&run.scratch("joined")?));
    }
    Ok(())
}

fn gateway(dir: &Path, flags: &[&str]) -> anyhow::Result<Gateway> {
    Daemon::start(dir, &[&["gateway", "nfs"], flags, &OPEN].concat())
}

fn beside_up(dir: &Path) -> anyhow::Result<()> {
    let plain = Up::in_folder(dir, "256MiB");
    let (data, served) = (format!("--data={}", plain.data.display()), plain.start()?);
    refused(gateway(dir, &[&data, "--volume=default"]), "with --shared")?;
    served.stop()?;

    fs::create_dir(dir.join("keys"))?;
    fs::write(dir.join("keys/1"), KEY)?;
    let (mut up, keys) = (plain.clone(), format!("--key-file={}", dir.join("keys").display()));
    up.args.extend(["--shared".to_owned(), keys.clone()]);
    let (file, served) = (up.also_mount("private")?.join(FILE), up.start()?);
    refused(gateway(dir, &[&data, "--volume=private"]), "no key was given")?;
    let mut gateway = gateway(dir, &[&data, "--volume=files=private", "--volume=default", &keys])?;
    let (first, second) = (content(1, 100_000), content(2, 100_000));
    fs::write(&file, &first)?;
    let mut client = Client::mount(&gateway, "files")?;
    client.expect(&first)?;
    client.lock()?;
    client.write(&second)?;
    refused(
        self::gateway(dir, &[&data, "--volume=default", &format!("--listen={}", gateway.address())]),
        "cannot listen",
    )?;
    wait_until_idle(served.engine()?.pid)?;
    // The next engine listens on other ports.
    served.engine()?.signal(Signal::KILL);
    ensure!(
        fs::read(&file)? == second && try_lock(&file)?.is_none(),
        "the engine's failover has lost a write or a lock"
    );
    ensure!(up.ask("session list")?.contains("nfs.gateway (locks)"), "the gateway is not listed");
    gateway.kill()?;
    served.stop()?;
    // The dead gateway's sessions must not keep the volume from an exclusive mount.
    plain.start()?.stop()?;
    plain.fsck()
}

/// Fails if a process has a busy loop.
fn wait_until_idle(pid: u32) -> anyhow::Result<()> {
    wait::until(PATIENCE, "idle", || {
        let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
        let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
        Ok(states.all(|stat| !stat.contains(") R ")))
    })
}

fn in_bucket(dir: &Path) -> anyhow::Result<()> {
    let (mut up, s3) = (Up::in_folder(dir, "256MiB"), S3::start(&dir.join("s3"), false)?);
    let (store, key) = s3.flags()?;
    up.args.extend(store.into_iter().chain([key, "--rpo-seconds=4".into(), "--shared".into()]));
    let (served, data) = (up.start()?, format!("--data={}", up.data.display()));
    up.ask("policy set default --tier s3-only --compression zstd")?;
    fs::write(up.mount.join(FILE), "")?;
    let (mut writer, bytes) = (gateway(dir, &[&data, "--volume=default"])?, content(1, 500_000));
    Client::mount(&writer, "default")?.write(&bytes)?;
    // The snapshot has to flush the gateway.
    up.ask("volume clone default copy --read-only")?;
    writer.stop()?;
    wait::until(PATIENCE, "offloaded", || {
        let status = served.status()?;
        Ok(!s3.blobs()?.is_empty() && status["disks"][0]["fragments"] == 0)
    })?;
    let mut reader = gateway(dir, &[&data, "--volume=copy"])?;
    let mut client = Client::mount(&reader, "copy")?;
    client.expect(&bytes)?;
    ensure!(client.write(b"no").is_err(), "a read-only clone was changed");
    reader.stop()?;
    served.stop().map(drop)
}

fn unavailable(dir: &Path) -> anyhow::Result<()> {
    let (site, other) = (GatewaySite::start(dir, &["default"])?, dir.join("other"));
    let start = |flags: &[&str]| site.gateway("nfs", "files", &[flags, &OPEN].concat());
    refused(start(&["--volume=default", "--volume=late"]), "does not exist")?;
    ensure!(!site.ask("session list")?.contains("files.gateway"), "a failed start has left a session");
    let [cluster, certs] = site.client_flags("other")?;
    refused(gateway(dir, &[&cluster, &certs, "--volume=default"]), "a gateway needs its own")?;

    site.ask("volume create late")?;
    fs::create_dir_all(other.join("mnt"))?;
    let (data, mount) =
        (format!("--data={}/data", other.display()), format!("--mount=late={}/mnt", other.display()));
    let mut exclusive = Daemon::start(dir, &["up", &cluster, &certs, &data, &mount])?;
    fs::write(other.join("mnt").join(FILE), "late")?;
    refused(start(&["--volume=late"]), "mounted exclusively on other")?;
    let mut gateway = start(&["--volume=default", "--volume=late", "--allow-missing-volumes"])?;
    ensure!(gateway.metric("holdfast_gateway_volume_available")? == 1.0, "one volume should be exported");
    exclusive.stop()?;
    gateway.wait_for_start(2)?;
    Client::mount(&gateway, "late")?.expect(b"late")?;
    site.ask("quota set --in late --bytes 1GiB /")?;
    gateway.stop()?;
    site.ask("volume delete late --yes").map(drop)
}

fn joined(dir: &Path) -> anyhow::Result<()> {
    let data = |name: &str| format!("--data={}", dir.join(name).display());
    let ask = |line: &str| {
        shell::read(shell::program(tree::holdfast()).args(line.split(' ')).arg(data("metadata")))
    };
    let _metadata = Daemon::start(dir, &["metadata", "serve", "--init", "--node=node", &data("metadata")])?;
    let join = format!("--join={}", ask("token create")?.trim());
    let _agent = Daemon::start(dir, &["agent", "--node=node", &data("agent"), &join])?;
    ask("volume create files --size 64MiB")?;
    gateway(dir, &[&data("gateway"), &join, "--name=office", "--volume=files"])?.stop()?;
    let mut gateway = gateway(dir, &[&data("gateway"), "--volume=files"])?;
    ensure!(ask("session list")?.contains("office.gateway"), "the gateway is not listed");
    gateway.kill()?;
    wait::until(PATIENCE, "forgotten", || Ok(ask("cert forget office.gateway").is_ok()))?;
    let mut moved = self::gateway(dir, &[&data("elsewhere"), &join, "--name=office", "--volume=files"])?;
    ask("cert rotate-ca --wait")?;
    ensure!(ask("cert status")?.matches("office.gateway").count() == 1, "the gateway is not one member");
    moved.restart()?;
    moved.stop()
}
