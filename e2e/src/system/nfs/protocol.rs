//! NFS 3 without a kernel client: libnfs for ordinary use, and hand-made calls for the rest.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use onc_rpc::xdr::{Decoder, Encoder};
use onc_rpc::{Client, ClientError, PAYLOAD_MAX, Rejection};
use random::content;
use tooling::shell;

use super::url;
use crate::harness::gateway::{Gateway, GatewaySite};
use crate::harness::wait;
use crate::system::{Run, Tally};

const STAGE: &str = "nfs";

const NFS: u32 = 100_003;
const GETATTR: u32 = 1;
const LOOKUP: u32 = 3;
const READ: u32 = 6;
const MOUNT: u32 = 100_005;
const MNT: u32 = 1;
const OK: u32 = 0;
const STALE: u32 = 70;
const NOBODY: u32 = 65_534;

/// The flags for a gateway that serves hand-made calls.
const ANY_PORT: [&str; 3] = ["--volume=data", "--allow=127.0.0.1", "--allow-unprivileged-ports"];

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let site = GatewaySite::start(&run.scratch("site")?, &["data"])?;
    let (mount, local) = (site.mount("data"), run.scratch("local")?);
    fs::set_permissions(&mount, Permissions::from_mode(0o777))?;
    fs::write(mount.join("from a pod"), content(run.seed, 3 * PAYLOAD_MAX + 1))?;
    let mut gateway = site.gateway("nfs", "any-port", &ANY_PORT)?;

    tally.test(STAGE, "libnfs and a mount see the same files", || same_files(&mut gateway, &mount, &local));
    tally.test(STAGE, "handles survive a kill", || {
        let file = lookup(&gateway, "from a pod")?;
        gateway.restart()?;
        expect_status(&gateway, &file, OK)
    });
    tally.test(STAGE, "other networks and ports are refused", || refused_clients(&site));
    if run.full {
        tally.test(STAGE, "handles of another cluster are stale", || {
            let other = GatewaySite::start(&run.scratch("other")?, &["data"])?;
            expect_status(&gateway, &root(&other.gateway("nfs", "any-port", &ANY_PORT)?)?, STALE)
        });
        tally.test(STAGE, "stalled clients take bounded memory", || stalled_clients(&gateway));
    }
    gateway.stop()
}

fn same_files(gateway: &mut Gateway, mount: &Path, local: &Path) -> anyhow::Result<()> {
    let (address, copy) = (gateway.address(), local.join("copy"));
    shell::read(Command::new("nfs-cp").arg(url(address, "/data/from a pod")).arg(&copy))?;
    shell::read(Command::new("nfs-cp").arg(&copy).arg(url(address, "/data/zurück")))?;
    gateway.restart()?;
    ensure!(fs::read(mount.join("zurück"))? == fs::read(mount.join("from a pod"))?, "the copy differs");
    ensure!(fs::metadata(mount.join("zurück"))?.uid() == NOBODY, "root was not squashed");

    fs::write(mount.join("private"), "secret")?;
    fs::set_permissions(mount.join("private"), Permissions::from_mode(0o660))?;
    let read = shell::printed(&shell::output(Command::new("nfs-cat").arg(url(address, "/data/private")))?);
    ensure!(read.contains("denied") && !read.contains("secret"), "squashed root got: {read}");
    let listing = shell::read(Command::new("nfs-ls").arg(url(address, "/data")))?;
    ensure!(listing.lines().count() == 3 && listing.contains("zurück"), "the listing is:\n{listing}");
    Ok(())
}

fn refused_clients(site: &GatewaySite) -> anyhow::Result<()> {
    for (name, allow, serves_root) in
        [("network", "--allow=127.0.0.2", false), ("port", "--allow=127.0.0.0/8", true)]
    {
        let mut gateway = site.gateway("nfs", name, &["--volume=data", allow])?;
        let error = root(&gateway).err().context("the client was served")?;
        ensure!(matches!(error.downcast_ref(), Some(ClientError::Rejected(Rejection::Denied))), error);
        // libnfs binds a privileged port.
        let listed = shell::output(Command::new("nfs-ls").arg(url(gateway.address(), "/data")))?;
        ensure!(shell::printed(&listed).contains("from a pod") == serves_root, "with {allow}: {listed:?}");
        ensure!(gateway.metric("holdfast_gateway_refused_total")? > 0.0, "the refusal was not counted");
        gateway.stop()?;
    }
    Ok(())
}

/// Clients ask for 2 GiB and read nothing, while others send truncated and oversized records.
fn stalled_clients(gateway: &Gateway) -> anyhow::Result<()> {
    const CLIENTS: usize = 32;
    const READS: usize = 64;
    const GROWTH_MAX: u64 = 512 << 20;
    let (file, before) = (lookup(gateway, "from a pod")?, peak_memory(gateway)?);
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let [mut reader, mut truncated, mut oversized] =
            [connect(gateway)?, connect(gateway)?, connect(gateway)?];
        for _ in 0..READS {
            reader.send(READ, Encoder::new().opaque(&file).u64(0).u32(u32::MAX))?;
        }
        truncated.send_raw(&Encoder::new().attach(vec![1; PAYLOAD_MAX]).to_vec())?;
        oversized.send_raw(&[0xff; 8])?;
        ensure!(matches!(oversized.receive(), Err(ClientError::Io(_))), "an oversized record got a reply");
        clients.extend([reader, truncated]);
    }
    let mut last = 0.0;
    wait::pausing(Duration::from_millis(500)).until(
        Duration::from_secs(50),
        "saw the reads stall",
        || {
            let read = gateway.metric("holdfast_gateway_read_bytes_total")?;
            Ok(std::mem::replace(&mut last, read) == read && read > (100 * PAYLOAD_MAX) as f64)
        },
    )?;
    expect_status(gateway, &file, OK)?;
    let growth = peak_memory(gateway)?.saturating_sub(before);
    println!("{STAGE}: the stalled clients cost {} MiB", growth >> 20);
    ensure!(growth < GROWTH_MAX, "the gateway grew by {growth} bytes");
    drop(clients);
    let results = connect(gateway)?.call(READ, Encoder::new().opaque(&file).u64(0).u32(u32::MAX))?;
    ensure!(results.len() > PAYLOAD_MAX, "a read failed afterwards");
    Ok(())
}

fn peak_memory(gateway: &Gateway) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", gateway.pid()))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    Ok(kib.context("the gateway has ended")?.parse::<u64>()? << 10)
}

fn connect(gateway: &Gateway) -> std::io::Result<Client> {
    Client::connect(gateway.address(), NFS, 3)
}

fn root(gateway: &Gateway) -> anyhow::Result<Vec<u8>> {
    handle_in(&Client::connect(gateway.address(), MOUNT, 3)?.call(MNT, Encoder::new().opaque(b"/data"))?)
}

fn lookup(gateway: &Gateway, name: &str) -> anyhow::Result<Vec<u8>> {
    handle_in(
        &connect(gateway)?.call(LOOKUP, Encoder::new().opaque(&root(gateway)?).opaque(name.as_bytes()))?,
    )
}

fn handle_in(results: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut input = Decoder::new(results);
    let status = input.u32()?;
    ensure!(status == OK, "the call failed with status {status}");
    Ok(input.opaque(results.len())?.to_vec())
}

fn expect_status(gateway: &Gateway, handle: &[u8], expected: u32) -> anyhow::Result<()> {
    let status = Decoder::new(&connect(gateway)?.call(GETATTR, Encoder::new().opaque(handle))?).u32()?;
    ensure!(status == expected, "GETATTR returned status {status} instead of {expected}");
    Ok(())
}
