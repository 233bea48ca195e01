//! What the certificate of east's replicator reaches at west, bad input, and changes of trust.

use anyhow::{Context, ensure};
use identity::{Credentials, ForeignTrust, Role};
use message_kinds::{ADMIN, METADATA, READ, REPLICATOR, SITE_CALL};
use rpc::{CallError, HEAD_MAX, Limits, Link, Message, RefusedCode, RetryPolicy};
use status::replication::{REPLICATOR_PORT, ReplicationState};
use tooling::tree;

use crate::harness::machines::TEST_DIR;
use crate::harness::sites::{Options, Process, Site, Sites, poll};
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

/// Connects with the certificate of a process, sends bytes that are given in hexadecimal, and reads until the server hangs up.
const CONNECT: &str = r#"#!/usr/bin/python3
import socket, ssl, sys
process, host, port, data = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
context.load_cert_chain(*(f"/var/lib/holdfast/{process}/membership/tls.{part}" for part in ("crt", "key")))
stream = context.wrap_socket(socket.create_connection((host, port)))
stream.recv(1)
stream.sendall(bytes.fromhex(data))
while stream.recv(4096):
    pass
"#;

/// The header of a call of kind 26 that announces 2 GiB.
const OVERSIZED: &str = "48465250 02 00 1a00 0100000000000000 00000080 00000000 00000000";

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let sites = Sites::start(&run.scratch("sites")?, &tree::holdfast(), Options::default())?;
    let (east, west) = (sites.east(), sites.west());
    sites.machines.install("connect", CONNECT)?;
    super::create_shop(&sites, "")?;
    east.mount("db", "")?;
    still_replicates(east)?;
    tally.test("sites", "a foreign certificate opens no other port", || other_ports(east));
    tally.test("sites", "malformed and oversized calls change nothing", || bad_calls(east, run.seed));
    tally.test("sites", "bad settings are refused", || bad_settings(east));
    tally.test("sites", "either site can pause", || pause(east, west));
    tally.test("sites", "a demotion can be undone", || undo_demotion(&sites));
    tally.test("sites", "a standby replicator takes over", || standby(east, west));
    tally.test("sites", "a rotated CA must be added again", || rotation(east, west));
    tally.test("sites", "a site reaches only the volumes that name it", || other_volumes(east, west));
    sites.on_both(Site::fsck)
}

fn still_replicates(east: Site<'_>) -> anyhow::Result<()> {
    east.machine.run("seq 100000 >> /mnt/db/file")?;
    east.holdfast("replication sync shop")?;
    east.holdfast("replication verify shop").map(drop)
}

fn connect(from: Site<'_>, process: &str, to: Site<'_>, port: u16, data: &str) -> anyhow::Result<String> {
    from.machine.run(&format!("connect {process} {} {port} '{data}'", to.machine.address))
}

fn other_ports(east: Site<'_>) -> anyhow::Result<()> {
    for (process, port) in [
        ("replicator", 7400),
        ("replicator", 7401),
        ("metadata", REPLICATOR_PORT),
        ("agent", REPLICATOR_PORT),
    ] {
        refused(connect(east, process, east.other(), port, ""), "alert")?;
    }
    refused(connect(east, "replicator", east, REPLICATOR_PORT, ""), "alert")?;
    [METADATA, ADMIN, REPLICATOR, READ]
        .into_iter()
        .try_for_each(|kind| expect(east, kind, Vec::new(), RefusedCode::UnknownKind))
}

fn bad_calls(east: Site<'_>, seed: u64) -> anyhow::Result<()> {
    let west = east.other();
    let before = west.replication("shop")?.last_sync;
    expect(east, SITE_CALL, Vec::new(), RefusedCode::Malformed)?;
    expect(east, SITE_CALL, vec![b'a', 200], RefusedCode::Malformed)?;
    // Version 1 and a right checksum, around a request of an unknown type.
    let unknown = [&[1, 0xff], &checksum::crc32c(&[1, 0xff]).to_le_bytes()[..]].concat();
    let noise = |len| random::content(seed, len);
    for (request, why) in [
        (noise(0), "wrong checksum"),
        (noise(70_000), "wrong checksum"),
        (noise(HEAD_MAX - 5), "exceeds the limit"),
        (unknown, "invalid message"),
    ] {
        let answer = call(east, SITE_CALL, named(request, "shop"))??;
        let answer = String::from_utf8_lossy(&answer.head);
        ensure!(answer.contains(why), "expected {why:?}, got {answer:?}");
    }
    connect(east, "replicator", west, REPLICATOR_PORT, OVERSIZED)?;
    let status = || west.machine.run("holdfast status --data /var/lib/holdfast/replicator");
    poll("counted the oversized frame", || Ok(status()?.contains("oversized").then_some(())))?;
    ensure!(west.replication("shop")?.last_sync == before, "the recovery point has changed");
    still_replicates(east)
}

fn bad_settings(east: Site<'_>) -> anyhow::Result<()> {
    for (command, why) in [
        (format!("site add self {TEST_DIR}/east.json").as_str(), "own ID"),
        (&format!("site add twin {TEST_DIR}/west.json"), "already known as site west"),
        ("site add junk /dev/zero", "larger than"),
        ("site add junk /dev/null", "not the output"),
        ("site set west --bandwidth-limit 1KiB", "at least"),
        ("site remove west", "replication shop uses"),
        ("replication create A/b db --site west --role primary", "invalid name"),
        ("replication create new db --site west --role primary", "already belongs"),
        ("replication create new absent --site west --role primary", "does not exist"),
        ("replication create new db --site absent --role primary", "does not exist"),
        ("replication delete shop", "--yes"),
    ] {
        refused(east.holdfast(command), why)?;
    }
    Ok(())
}

fn pause(east: Site<'_>, west: Site<'_>) -> anyhow::Result<()> {
    west.holdfast("replication pause shop")?;
    stalls(east, "shop", "paused at site west")?;
    expect(east, SITE_CALL, named(Vec::new(), "shop"), RefusedCode::Busy)?;
    west.holdfast("replication resume shop")?;
    still_replicates(east)
}

fn undo_demotion(sites: &Sites) -> anyhow::Result<()> {
    let east = sites.east();
    east.unmount("db")?;
    sites.cut()?;
    let demotion = east.spawn_holdfast("replication demote shop")?;
    east.until("shop", "demoting", |report| report.state == ReplicationState::Demoting)?;
    east.machine.kill(demotion)?;
    east.holdfast("replication promote shop --force")?;
    east.mount("db", "")?;
    sites.heal()?;
    still_replicates(east)
}

fn standby(east: Site<'_>, west: Site<'_>) -> anyhow::Result<()> {
    let address = format!("{}:7403", west.machine.address);
    let flags = format!("--join /etc/holdfast/token --node standby --listen {address}");
    west.machine.spawn(&format!("exec holdfast replicator --data standby {flags}"))?.wait_ready()?;
    west.machine.run("holdfast status --data standby | grep 'standing by'")?;
    west.kill(Process::Replicator)?;
    east.holdfast(&format!("site set west --address {address}"))?;
    still_replicates(east)
}

fn rotation(east: Site<'_>, west: Site<'_>) -> anyhow::Result<()> {
    east.holdfast("cert rotate-ca --wait")?;
    poll("warned", || Ok(west.link()?.link.message.filter(|why| why.contains("new CA"))))?;
    east.kill(Process::Replicator).and_then(|()| east.start(Process::Replicator))?;
    stalls(east, "shop", "does not trust this cluster's CA")?;
    stalls(west, "shop", "not from a CA that is known here")?;
    refused(west.holdfast("doctor --check replication"), "site east is unreachable")?;
    east.holdfast(&format!("site export > {TEST_DIR}/east.json"))?;
    west.holdfast(&format!("site add east {TEST_DIR}/east.json"))?;
    still_replicates(east)
}

/// West shares `private` with a third site, and east tries to receive it.
fn other_volumes(east: Site<'_>, west: Site<'_>) -> anyhow::Result<()> {
    const NORTH: &str = "00000000-0000-4000-8000-000000000003";
    let ca_bundle = west
        .machine
        .run(&format!("holdfast cert create-ca north --cluster {NORTH} >&2; cat north/ca.crt"))?;
    let export = serde_json::json!({"cluster": NORTH, "address": "127.0.0.1:1", "ca_bundle": ca_bundle});
    west.holdfast(&format!("site add north - <<< '{export}'"))?;
    for (site, flags) in [(west, "--site north --role primary"), (east, "--site west --role secondary")] {
        site.holdfast("volume create private --size 1GiB")?;
        site.holdfast(&format!("replication create private private {flags}"))?;
    }
    stalls(west, "private", "site north")?;
    stalls(east, "private", "has no replication private")?;
    ["private", "db"]
        .into_iter()
        .try_for_each(|name| expect(east, SITE_CALL, named(Vec::new(), name), RefusedCode::NotAllowed))?;

    west.holdfast("replication delete shop --yes")?;
    west.holdfast("site remove east")?;
    stalls(east, "shop", "does not trust this cluster's CA")
}

fn stalls(site: Site<'_>, name: &str, why: &str) -> anyhow::Result<()> {
    let report =
        site.until(name, why, |report| report.message.as_ref().is_some_and(|text| text.contains(why)))?;
    ensure!(report.state == ReplicationState::Stalled, "{name} is {}", report.state);
    Ok(())
}

fn named(request: Vec<u8>, replication: &str) -> Vec<u8> {
    [&request, replication.as_bytes(), &[replication.len() as u8]].concat()
}

fn expect(from: Site<'_>, kind: u16, head: Vec<u8>, code: RefusedCode) -> anyhow::Result<()> {
    let error = call(from, kind, head)?.err().with_context(|| format!("call {kind} was answered"))?;
    ensure!(
        matches!(&error, CallError::Refused(refused) if refused.code == code),
        "expected {code:?}: {error}"
    );
    Ok(())
}

/// Calls the other site's replicator with the certificate of this site's.
fn call(from: Site<'_>, kind: u16, head: Vec<u8>) -> anyhow::Result<Result<Message, CallError>> {
    let peer = from.link()?.spec.identity;
    let who = Credentials::load(&from.machine.path("/var/lib/holdfast/replicator/membership"))?;
    let who = who.for_sites(ForeignTrust::new([(peer.cluster, peer.ca_bundle.as_str())])?);
    let (_sender, address) = tokio::sync::watch::channel(Some(peer.address.parse()?));
    from.machine.in_network(|| {
        Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let link = Link::new(address, Role::Replicator, who, Limits::default());
            link.call(Message { kind, head, ..Message::default() }, RetryPolicy::Once).await
        }))
    })
}
