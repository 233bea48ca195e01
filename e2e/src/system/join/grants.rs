//! Nodes that are limited to some volumes: by their join tokens, and by grants that the test sends in the operator's place.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::{INIT, JOIN, Site, items};
use crate::harness::machines::{DEADLINE, Job};
use crate::harness::{http, wait};
use crate::system::{Run, Tally};

/// Longer than a withdrawn grant lasts.
const ENDED_MAX: Duration = Duration::from_secs(200);

/// The machine of the client.
const NODE: usize = 2;

/// Kills the engine of this machine.
const KILL_ENGINE: &str = "kill -KILL $(pgrep --full '^[^ ]*holdfast engine ')";

/// Runs the suite of the gate.
pub fn tokens(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("limited-token")?;
    tally.test("join", "limited token", || limited_token(&dir));
    let dir = run.scratch("waiting-mount")?;
    tally.test("join", "waiting mount", || waiting_mount(&dir));
    Ok(())
}

/// Runs the suite that waits for grants to end.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (name, title, partitions) in [("grants", "grants", 1), ("partitions", "grants in a partition", 2)] {
        let dir = run.scratch(name)?;
        tally.test("join", title, || grants(&dir, partitions));
    }
    Ok(())
}

/// A cluster with one disk.
fn start(dir: &Path) -> anyhow::Result<Site> {
    let mut site = Site::new(dir, 2)?;
    site.start(1, "metadata", INIT)?;
    site.token("--role agent")?;
    site.start(1, "agent", JOIN)?;
    site.until("status", "had a disk", |status| items(&status["disks"]).count() == 1)?;
    Ok(site)
}

/// Creates a volume, and returns its ID.
fn create(site: &Site, name: &str, flags: &str) -> anyhow::Result<u64> {
    site.admin(&format!("volume create {name} --size 64MiB --redundancy replica:1 {flags}"))?;
    let all = site.until("volume list", "listed the volumes", |_| true)?;
    let found = items(&all).find(|volume| volume["name"] == name);
    found.and_then(|volume| volume["id"].as_u64()).with_context(|| format!("no volume {name} in {all}"))
}

/// The command that mounts a volume on `/mnt/VOLUME`.
fn up(volume: &str, flags: &str) -> String {
    format!(
        "mkdir -p /mnt/{volume}; exec holdfast up --data /var/lib/client --mount {volume}=/mnt/{volume} {flags}"
    )
}

fn mount(site: &Site, volume: &str, flags: &str) -> anyhow::Result<Job> {
    let mut job = site.on(NODE).spawn(&up(volume, flags))?;
    job.wait_ready()?;
    Ok(job)
}

fn restart_metadata(site: &mut Site) -> anyhow::Result<()> {
    site.stop(1, "metadata")?;
    site.start(1, "metadata", "")
}

/// Restarts the metadata server, and waits until it serves every partition.
fn change_leader(site: &mut Site) -> anyhow::Result<()> {
    restart_metadata(site)?;
    site.until("volume list", "served again", |_| true).map(drop)
}

fn limited_token(dir: &Path) -> anyhow::Result<()> {
    const REFUSED: &str = "does not allow volume";
    let mut site = start(dir)?;
    for name in ["mine", "other"] {
        create(&site, name, "")?;
    }
    let token = |flags: &str| format!("holdfast token create {flags} --data /var/lib/metadata");
    site.refuses(1, &token("--volume mine"), "single role client")?;
    site.refuses(1, &token("--role client --volume absent"), "volume absent does not exist")?;
    site.admin("metadata backup /run/test/backup")?;
    site.token("--role client --volume mine")?;
    ensure!(site.admin("token list")?.contains("mine"), "the list does not show the token's volume");

    // The limit outlasts the leader, and a renewal after the node was made to need one.
    let job = mount(&site, "mine", JOIN)?;
    site.on(NODE).run("echo kept > /mnt/mine/file")?;
    site.on(NODE).stop(job)?;
    restart_metadata(&mut site)?;
    site.on(NODE).run(
        "cd /var/lib/client/membership
         holdfast cert create . --ca /run/test/node-1/var/lib/metadata/membership --role client --node node-2 --days 1",
    )?;
    let file = site.on(NODE).path("/var/lib/client/membership/tls.crt");
    let short_lived = std::fs::read(&file)?;
    let job = mount(&site, "mine", "")?;
    wait::until(DEADLINE, "renewed the certificate", || Ok(std::fs::read(&file)? != short_lived))?;
    site.on(NODE).run("grep kept /mnt/mine/file")?;
    site.on(NODE).stop(job)?;
    site.refuses(NODE, &up("other", ""), REFUSED)?;
    reported(&site, "other", "open")?;

    // The backup is older than the node, so only its certificate still has the limit.
    site.stop(1, "metadata")?;
    site.on(1).run("mkdir ca; cp /var/lib/metadata/membership/ca.* ca; rm -r /var/lib/metadata")?;
    site.admin("metadata restore /run/test/backup")?;
    site.start(1, "metadata", &format!("{INIT} --ca ca"))?;
    let limited = |status: &Value| status["metadata"]["node_access"]["limited"] == json!(["node-2"]);
    site.until("status", "had no limit", |status| status["metadata"].is_object() && !limited(status))?;
    // With copied files, a client does not check in.
    site.on(NODE)
        .run("mkdir /var/lib/copied; cd /var/lib/client/membership; cp ca.crt tls.* /var/lib/copied")?;
    let copied = "--certs /var/lib/copied --metadata 10.0.0.1:7400";
    site.refuses(NODE, &up("other", copied).replace("/var/lib/client", "/var/lib/second"), REFUSED)?;
    let _job = mount(&site, "mine", "")?;
    site.until("status", "had the limit again", limited).map(drop)
}

/// Waits until the status shows that the client has tried this.
fn reported(site: &Site, volume: &str, attempt: &str) -> anyhow::Result<()> {
    let is_it = |one: &Value| one["node"] == "node-2" && one["volume"] == volume && one["attempt"] == attempt;
    let shows = |status: &Value| items(&status["metadata"]["node_access"]["refusals"]).any(is_it);
    site.until("status", &format!("showed the refusal {attempt}"), shows).map(drop)
}

/// Sends what the operator would: the mode, and the client's volumes.
fn grant(site: &Site, mode: Option<&str>, volumes: &Value) -> anyhow::Result<()> {
    let request = json!({"type": "access", "action": "grant", "mode": mode, "nodes": {"node-2": volumes}});
    let call = json!({"by": "test", "request": request}).to_string();
    let answer: Value = http::admin(&site.on(1).path("/var/lib/metadata"), "POST /admin", &call)?.json()?;
    ensure!(answer["type"] == "done", "the grants were not taken: {answer}");
    Ok(())
}

/// One mount of a node waits for a grant while the engine is replaced.
fn waiting_mount(dir: &Path) -> anyhow::Result<()> {
    let site = start(dir)?;
    let [held, free, stale] = ["held", "free", "stale"];
    let ids = [create(&site, held, "")?, create(&site, free, "")?, create(&site, stale, "")?];
    site.token("--role client")?;
    site.on(NODE).run("mkdir -p /mnt/free /mnt/stale")?;
    let _job = mount(&site, held, &format!("{JOIN} --mount free=/mnt/free --mount stale=/mnt/stale"))?;

    // A mount from before enforcement gets time to store its writes.
    grant(&site, Some("enforce"), &json!({"read": [ids[0]], "write": [ids[1]]}))?;
    site.on(NODE).run("timeout 30 sh -c 'echo spared > /mnt/stale/file; sync /mnt/stale/file'")?;

    let mut writer = site.on(NODE).spawn("echo kept > /mnt/held/file; sync /mnt/held/file")?;
    reported(&site, held, "write")?;
    site.on(NODE).run(&format!(
        "{KILL_ENGINE}; timeout 30 sh -c 'echo served > /mnt/free/file; sync /mnt/free/file'
         until holdfast status --data /var/lib/client | grep 'volume held is waiting'; do sleep 0.2; done"
    ))?;
    ensure!(writer.is_running()?, "a node that may only read has written: {}", writer.printed());
    // A record that is too large must not fail the request, which also sets the mode.
    grant(&site, Some("enforce"), &json!({"write": Vec::from_iter(1_000_000..1_006_000)}))?;
    grant(&site, Some("enforce"), &json!({"write": ids}))?;
    writer.finish()?;
    site.on(NODE).run("grep kept /mnt/held/file").map(drop)
}

fn grants(dir: &Path, partitions: u8) -> anyhow::Result<()> {
    let mut site = start(dir)?;
    if partitions > 1 {
        site.admin(&format!("metadata partitions --count {partitions}"))?;
    }
    let id = create(&site, "data", &format!("--partition {}", partitions - 1))?;
    let (none, read, write) = (json!({}), json!({"read": [id]}), json!({"write": ["data"]}));
    let flags = if partitions > 1 { "--shared --consistency cached" } else { "" };
    site.token("--role client")?;

    // A cluster that has volumes before it gets grants is one that was upgraded.
    change_leader(&mut site)?;
    grant(&site, None, &none)?;
    let job = mount(&site, "data", &format!("{JOIN} {flags}"))?;
    reported(&site, "data", "use")?;
    ensure!(site.admin("status")?.contains("would refuse"), "the status does not show the audit");

    // The node dies with synced writes in the intent log. A mount that may only read must replay them.
    site.on(NODE).run("cd /mnt/data; head -c 100000 /dev/urandom > log; sync log")?;
    let script = "exec 3>> /mnt/data/log; printf logged >&3; sync /mnt/data/log; echo ready; sleep 1000";
    let mut logger = site.on(NODE).spawn(script)?;
    logger.wait_ready()?;
    site.on(NODE).crash()?;
    drop((job, logger));
    // A session that has never had a grant would get a grace period, in which its node may write.
    grant(&site, None, &read)?;
    grant(&site, Some("enforce"), &none)?;
    if partitions > 1 {
        // Another partition gets the grants with its next briefing. A new leader waits for that.
        change_leader(&mut site)?;
    }
    site.refuses(NODE, &up("data", flags), "may not open volume")?;
    grant(&site, Some("enforce"), &read)?;
    let _job = mount(&site, "data", flags)?;
    site.on(NODE).run("[ \"$(tail -c 6 /mnt/data/log)\" = logged ]")?;

    let mut writer = site.on(NODE).spawn("echo late > /mnt/data/late; sync /mnt/data/late")?;
    reported(&site, "data", "write")?;
    ensure!(writer.is_running()?, "a node that may only read has written: {}", writer.printed());
    grant(&site, Some("enforce"), &write)?;
    writer.finish()?;

    // No operator is needed for a new leader and a new engine.
    restart_metadata(&mut site)?;
    site.on(NODE).run(&format!(
        "echo before > /mnt/data/a; {KILL_ENGINE}; echo after >> /mnt/data/a; sync /mnt/data/a"
    ))?;

    // The last pod is gone, but its mount stays, with writes that nobody syncs.
    grant(&site, Some("enforce"), &none)?;
    let _unsynced = site.on(NODE).spawn("exec 3> /mnt/data/unsynced; echo buffered >&3; sleep 1000")?;
    wait::pausing(Duration::from_secs(5)).until(ENDED_MAX, "was the session closed", || {
        grant(&site, Some("enforce"), &none)?;
        Ok(items(&site.until("session list", "listed the sessions", |_| true)?).count() == 0)
    })?;
    site.refuses(NODE, "echo more > /mnt/data/more; sync /mnt/data/more", "/mnt/data/more")?;
    site.on(NODE).crash()?;
    grant(&site, Some("enforce"), &read)?;
    let _job = mount(&site, "data", flags)?;
    let found = site.on(NODE).run("cd /mnt/data; cat late a unsynced")?;
    ensure!(found.split_whitespace().eq(["late", "before", "after", "buffered"]), "the volume has {found:?}");
    Ok(())
}
