//! What Holdfast and its platform may do to each other: directories in memory, a shared filesystem, a rollback.

use anyhow::ensure;
use tooling::tree;

use super::{Run, Tally};
use crate::harness::machines::{DEADLINE, Job, Machine, Machines};
use crate::harness::wait;

const STAGE: &str = "host";

const CERTIFICATES: &str = "holdfast cert create-ca ca
    for role in metadata agent operator; do holdfast cert create $role --ca ca --role $role --node node-1; done
    mkdir /mnt/v";

const METADATA: &str = "holdfast metadata serve --certs metadata --listen 127.0.0.1:7400";
const AGENT: &str = "holdfast agent --certs agent --metadata 127.0.0.1:7400 --listen 127.0.0.1:7401";
const CLIENT: &str = "holdfast up --data c --certs operator --metadata 127.0.0.1:7400 --mount v=/mnt/v";

/// Runs the tests of the gate.
pub fn filesystems(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "memory is refused or reported", || on_machine(run, "memory", in_memory));
    tally.test(STAGE, "a disk file leaves space to its node", || on_machine(run, "space", shared_space));
    Ok(())
}

/// Upgrades from the last release, rolls back, and upgrades again while the agent is gone.
pub fn rollback(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let old = super::nodes::upgrade::old_binary(run)?;
    tally.test(STAGE, "an upgrade can be rolled back within its window", || {
        on_machine(run, "rollback", |machine| {
            machine.run(&format!("ln -s '{}' /run/bin/old-holdfast", old.display()))?;
            roll_back(machine)
        })
    });
    Ok(())
}

fn on_machine(
    run: &Run,
    name: &str,
    test: impl FnOnce(&Machine) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let machines = Machines::start(&run.scratch(name)?, 1, &tree::holdfast())?;
    machines.all[0].run(CERTIFICATES)?;
    test(&machines.all[0])
}

fn start(machine: &Machine, command: &str) -> anyhow::Result<Job> {
    let mut job = machine.spawn(&format!("unset HOLDFAST_KEEP_FREE; exec {command}"))?;
    job.wait_ready().map(|()| job)
}

fn says(machine: &Machine, command: &str, text: &str) -> anyhow::Result<()> {
    wait::until(DEADLINE, &format!("`{command}` says {text:?}"), || {
        Ok(machine.run(&format!("{command} 2>&1 || true"))?.contains(text))
    })
}

fn in_memory(machine: &Machine) -> anyhow::Result<()> {
    // As in a container, the upper layers cannot be reached.
    machine.run(
        r#"truncate -s 1G image; mkfs.ext4 -q -E lazy_journal_init=1 image; mkdir ram lower upper
           overlay() {
               mkdir upper/files upper/work $1
               mount -t overlay -o lowerdir=lower,upperdir=upper/files,workdir=upper/work none $1; umount upper
           }
           mount -t tmpfs none ram
           mount -t tmpfs none upper; overlay over-ram
           mount -o loop,noinit_itable image upper; overlay over-disk"#,
    )?;
    let metadata = start(machine, &format!("{METADATA} --data over-disk/m"))?;
    let agent = format!("{AGENT} --data ram/a --capacity 256MiB");
    says(machine, &agent, "--allow-volatile")?;
    let allowed = start(machine, &format!("{agent} --allow-volatile"))?;
    let status = machine.run("holdfast status --data ram/a; holdfast status --data over-disk/m || true")?;
    ensure!(!status.contains("in memory"), "{status}");
    machine.stop(allowed)?;

    let existing = start(machine, &agent)?;
    says(machine, "holdfast status --data over-disk/m", "on node-1 is stored in memory")?;
    says(machine, "holdfast doctor --data over-disk/m", "a reboot of node-1 erases")?;
    [existing, metadata].into_iter().try_for_each(|job| machine.stop(job))?;
    for data in ["ram/m", "over-ram/m"] {
        says(machine, &format!("{METADATA} --data {data}"), "--allow-volatile")?;
    }

    let alone = |paths: &str| format!("holdfast up {paths} --capacity 256MiB --mount /mnt/v");
    for paths in ["--data ram/up", "--data over-disk/up --disk ram/disk"] {
        says(machine, &format!("timeout 30 {}", alone(paths)), "--allow-volatile")?;
    }
    machine.stop(start(machine, &alone("--data ram/up --allow-volatile"))?)?;
    let up = start(machine, &alone("--data ram/up"))?;
    says(machine, "holdfast status --data ram/up", "ram/up is stored in memory")?;
    says(machine, "holdfast doctor --data ram/up", "a reboot of")?;
    machine.stop(up)
}

fn shared_space(machine: &Machine) -> anyhow::Result<()> {
    // 15.5% are about 1,240 MiB. The disk file gets about 240 MiB beside that.
    machine.run(
        "truncate -s 8G image; mkfs.ext4 -q -m 0 -E lazy_journal_init=1 image; mkdir node
         mount -o loop,noinit_itable image node
         fallocate -l $(($(stat -fc '(%a - %b * 185 / 1000) * %S' node))) node/system",
    )?;
    let free_per_mille =
        || anyhow::Ok(machine.run("echo $(($(stat -fc '%a * 1000 / %b' node)))")?.trim().parse::<u32>()?);
    let agent = format!("{AGENT} --data node/a");
    let _metadata = start(machine, &format!("{METADATA} --data m"))?;
    let (first, client) = (start(machine, &agent)?, start(machine, CLIENT)?);
    machine.run("head -c 2M /dev/urandom > kept; dd if=kept of=/mnt/v/kept bs=1M conv=fsync")?;
    let report: status::Report =
        serde_json::from_str(&machine.run("holdfast status --json --data m || true")?)?;
    let is_nearly_empty = matches!(&report.disks[..], [disk] if disk.free_bytes > disk.data_bytes / 2);
    ensure!(is_nearly_empty, "the node's other files count as data: {:?}", report.disks);
    let filled = machine.run("! dd if=/dev/zero of=/mnt/v/large bs=1M count=400 2>&1; sync /mnt/v/large")?;
    // In this range, kubelet removes unused images and evicts no pod.
    ensure!(filled.contains("No space left") && (152..160).contains(&free_per_mille()?), "{filled}");
    says(machine, "holdfast doctor --data m", "the disk file on node-1 cannot grow")?;

    machine.run("fallocate -l 60M node/images")?;
    ensure!(free_per_mille()? < 152, "the images have taken no space");
    machine.run("rm /mnt/v/large")?;
    wait::until(DEADLINE, "the space returned", || Ok(free_per_mille()? >= 152))?;
    machine.stop(client)?;
    machine.kill(first)?;
    let (_agent, client) = (start(machine, &agent)?, start(machine, CLIENT)?);
    ensure!(free_per_mille()? >= 152, "the restart has filled the holes");
    // The killed agent may not have reported the deletion, and the report of the new one takes up to two seconds.
    says(machine, "[ $(($(stat -fc '%a * %S' /mnt/v))) -gt 8000000 ] && echo has room", "has room")?;
    machine.run("cmp kept /mnt/v/kept; dd if=kept of=/mnt/v/new bs=1M conv=fsync")?;
    machine.stop(client)
}

fn roll_back(machine: &Machine) -> anyhow::Result<()> {
    let servers = |prefix: &str| {
        let metadata = start(machine, &format!("{prefix}{METADATA} --data m"))?;
        anyhow::Ok([start(machine, &format!("{prefix}{AGENT} --data a --capacity 256MiB"))?, metadata])
    };
    let stop = |jobs: [Job; 2]| jobs.into_iter().try_for_each(|job| machine.stop(job));
    let write = |name: &str| machine.run(&format!("dd if=kept of=/mnt/v/{name} bs=1M conv=fsync"));
    machine.run("head -c 2M /dev/urandom > kept")?;
    let (old, client) = (servers("old-")?, start(machine, &format!("old-{CLIENT}"))?);
    write("before")?;
    stop(old)?;

    // The window of one machine must not apply to a cluster, even if it is over.
    let new = servers("env HOLDFAST_ROLLBACK_WINDOW=1h HOLDFAST_TEST_TUNING=rollback_ms=0 ")?;
    machine.run("holdfast client upgrade --data c")?;
    says(machine, "holdfast status --data m", "a rollback stays possible for 59 min")?;
    write("during")?;
    stop(new)?;

    let old = servers("old-")?;
    machine.run("old-holdfast client upgrade --data c")?;
    write("after")?;
    machine.run("for name in before during after; do cmp kept /mnt/v/$name; done")?;
    machine.stop(client)?;
    stop(old)?;

    let [agent, metadata] = servers("env HOLDFAST_ROLLBACK_WINDOW=5s ")?;
    says(machine, "holdfast node list --json --data m", "\"online\":true")?;
    machine.kill(agent)?;
    says(machine, "holdfast status --json --data m", &format!("\"feature_level\":{}", types::FEATURE_LEVEL))?;
    machine.stop(metadata)
}
