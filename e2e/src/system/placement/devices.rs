//! A pattern of devices takes the blank ones and leaves the others as they are.
//!
//! The devices are loop devices. Their names below `/dev/disk` exist only on a simulated machine, which has its own `/dev`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use crate::harness::machines::{DEADLINE, Machine, Machines};
use crate::harness::wait::until_some;
use crate::system::{Run, Tally};

const DEVICE_BYTES: u64 = 260 << 20;

const FLAGS: &str = "--data /var/lib/agent --device '/dev/disk/by-id/model-*' --disk-class ssd";

/// A loop device, which is detached when it is dropped.
struct Loop {
    device: String,
    file: PathBuf,
}

impl Loop {
    /// Creates `file` if it is missing.
    fn attach(file: &Path) -> anyhow::Result<Loop> {
        File::options().create(true).append(true).open(file)?.set_len(DEVICE_BYTES)?;
        let device = shell::read(Command::new("losetup").args(["--find", "--show", "--partscan"]).arg(file))?;
        Ok(Loop { device: device.trim().to_owned(), file: file.to_owned() })
    }

    fn checksum(&self) -> anyhow::Result<String> {
        shell::read(Command::new("cksum").arg(&self.file))
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        if let Err(error) = shell::read(Command::new("losetup").args(["--detach", &self.device])) {
            println!("{error:#}");
        }
    }
}

/// The suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let dir = run.scratch("devices")?;
    tally.test("placement", "a pattern takes two blank devices and leaves a formatted one", || pattern(&dir));
    Ok(())
}

fn pattern(dir: &Path) -> anyhow::Result<()> {
    let attach = |name: &str| Loop::attach(&dir.join(name));
    let (one, two, ext4, parted) = (attach("one")?, attach("two")?, attach("ext4")?, attach("parted")?);
    let second_path = attach("two")?;
    shell::read(Command::new("mkfs.ext4").args(["-q", &ext4.device]))?;
    // Only the kernel knows this partition, so the content of the device is blank.
    shell::read(Command::new("addpart").args([&parted.device, "1", "2048", "526336"]))?;
    let partition = format!("{}p1", parted.device);
    let machines = Machines::start(dir, 1, &tree::holdfast())?;
    let machine = &machines.all[0];
    let names = [
        ("1", &one.device),
        ("1-alias", &one.device),
        ("2", &two.device),
        ("2-path", &second_path.device),
        ("ext4", &ext4.device),
        ("parted", &parted.device),
        ("parted-part1", &partition),
    ];
    replace_dev(machine, &names)?;
    let checksums =
        |devices: &[&Loop]| devices.iter().map(|one| one.checksum()).collect::<anyhow::Result<Vec<_>>>();
    let (blank, foreign) = (checksums(&[&one, &two])?, checksums(&[&ext4, &parted])?);

    let skipped = [
        "ext4 skip: it contains an ext2",
        "parted skip: it has partitions",
        "parted-part1 skip: it is a partition",
    ];
    expect_list(machine, &[["1 format", "2 format", "2-path format"], skipped].concat())?;
    ensure!(checksums(&[&one, &two])? == blank, "the dry run has written to a device");

    machine.run(
        "holdfast cert create-ca /etc/ca
        for role in metadata agent; do holdfast cert create /etc/$role --ca /etc/ca --role $role --node node-1; done",
    )?;
    let serve =
        "exec holdfast metadata serve --data /var/lib/metadata --certs /etc/metadata --listen 10.0.0.1:7400";
    let mut metadata = machine.spawn(serve)?;
    metadata.wait_ready()?;
    let start = || {
        let cluster = "--certs /etc/agent --metadata 10.0.0.1:7400 --listen 10.0.0.1:7401";
        let mut agent = machine.spawn(&format!("exec holdfast agent {FLAGS} {cluster}"))?;
        agent.wait_ready().map(|()| agent)
    };
    let agent = start()?;
    let before = disks(machine, ["1", "2"])?;
    expect_list(machine, &[["1 keep", "2 keep", "2-path skip: it is the same disk"], skipped].concat())?;
    machine.stop(agent)?;

    machine.run("cd /dev/disk/by-id; rm model-1-alias; mv model-1 model-3")?;
    let agent = start()?;
    ensure!(disks(machine, ["3", "2"])? == before, "the renamed device has become another disk");
    machine.stop(agent)?;
    machine.stop(metadata)?;
    ensure!(checksums(&[&ext4, &parted])? == foreign, "the agent has written to a device with other data");
    Ok(())
}

/// Gives the machine a `/dev` of its own, in which each device has the name `/dev/disk/by-id/model-NAME`.
fn replace_dev(machine: &Machine, names: &[(&str, &String)]) -> anyhow::Result<()> {
    let mut script = "mkdir /run/dev; mount -n -t tmpfs tmpfs /run/dev; cd /run/dev; mkdir -p disk/by-id
        cp -a /dev/{null,zero,urandom,fd} .\n"
        .to_owned();
    for (name, device) in names {
        script += &format!("cp -a --remove-destination {device} .; ln -s {device} disk/by-id/model-{name}\n");
    }
    machine.run(&(script + "mount -n --bind /run/dev /dev")).map(drop)
}

/// Checks the start of each line `NAME ACTION: REASON` of a dry run.
fn expect_list(machine: &Machine, expected: &[&str]) -> anyhow::Result<()> {
    let rows: Vec<Value> =
        serde_json::from_str(&machine.run(&format!("holdfast agent {FLAGS} --list-devices --json"))?)?;
    let line = |row: &Value| {
        let [path, action, reason] =
            ["path", "action", "reason"].map(|field| row[field].as_str().unwrap_or_default());
        format!("{} {action}: {reason}", path.trim_start_matches("/dev/disk/by-id/model-"))
    };
    let lines: Vec<String> = rows.iter().map(line).collect();
    let is_expected = lines.len() == expected.len()
        && lines.iter().zip(expected).all(|(line, start)| line.starts_with(start));
    ensure!(is_expected, "the dry run says {lines:#?}");
    Ok(())
}

/// Waits until the cluster has exactly the disks with these names, with their stated class. Returns their IDs.
fn disks(machine: &Machine, names: [&str; 2]) -> anyhow::Result<[Value; 2]> {
    let mut status = Value::Null;
    let found = until_some(DEADLINE, "the two disks", || {
        status =
            serde_json::from_str(&machine.run("holdfast status --json --data /var/lib/metadata || true")?)?;
        let disks = status["disks"].as_array().map_or(&[][..], Vec::as_slice);
        let [first, second] = names.map(|name| {
            let device = format!("/dev/disk/by-id/model-{name}");
            let is_it =
                |disk: &&Value| disk["device"] == device && disk["class"] == "ssd" && disk["state"] == "ok";
            disks.iter().find(is_it).map(|disk| disk["uuid"].clone())
        });
        Ok(first.zip(second).filter(|_| disks.len() == 2).map(<[Value; 2]>::from))
    });
    let found = found.with_context(|| format!("the status is {status}"))?;
    let mut problems = status["problems"].as_array().into_iter().flatten();
    ensure!(
        problems.all(|problem| problem["code"] != "disk-refused"),
        "skipped devices are a warning: {status}"
    );
    Ok(found)
}
