//! How things are named in a cluster that has recovered from a lost quorum, where snapshot numbers exceed 2^53.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tooling::{shell, tree};

use super::{Run, Tally};
use crate::harness::child::OwnedChild;
use crate::harness::{http, net, wait};

const PATIENCE: Duration = Duration::from_secs(120);

const COMMANDS: [&str; 8] = [
    "status --json",
    "snapshot list --json",
    "volume list --json",
    "volume describe photos --json",
    "disk list --json",
    "node list --json",
    "job list --json",
    "metadata replicas --json",
];

const ROUTES: [&str; 6] =
    ["/status", "/api/v1/overview", "/api/v1/claims", "/api/v1/nodes", "/api/v1/jobs", "/api/v1/snapshots"];

/// Runs the tests on one metadata replica and one agent.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let [address, listen] = net::free_addresses()?;
    let site = Site { dir: run.scratch("identifiers")?, leader: address };
    site.holdfast("cert create-ca ca")?;
    site.holdfast("cert create m.certs --ca ca --role metadata --node m")?;
    site.holdfast("cert create a.certs --ca ca --role agent --node a")?;
    let leader = site.lead()?;
    let agent = site.start(
        "a",
        &format!("agent --metadata {address} --listen {listen} --capacity 256MiB --disk bay-one"),
    )?;
    site.eventually("volume create photos --size 8388607TiB")?;
    drop(leader);
    site.ask("metadata recover --give-up-others")?;
    let identity: Value = serde_json::from_str(&site.holdfast("dump --data m cluster")?)?;
    let leader = site.lead()?;
    for name in ["monday", "tuesday", "wednesday"] {
        site.eventually(&format!("snapshot create {name} photos"))?;
    }
    site.eventually("policy set photos --compression lz4")?;

    tally.test("identifiers", "every large integer has its exact form", || {
        let mut large = count_large(&identity)?;
        for command in COMMANDS {
            large += count_large(&site.json(command)?).context(command)?;
        }
        for route in ROUTES {
            large += count_large(&site.call("GET", route, &Value::Null)?.1).context(route)?;
        }
        ensure!(large >= 6, "only {large} integers were large");
        Ok(())
    });
    tally.test("identifiers", "a request destroys only what it names", || requests(&site));
    tally.test("identifiers", "the device of a dead agent outlasts the leader", || {
        let device = site.dir.canonicalize()?.join("bay-one");
        let is_named =
            || Ok(site.ask("disk list").is_ok_and(|list| list.contains(&*device.to_string_lossy())));
        wait::until(PATIENCE, "the device in the list", is_named)?;
        wait::until(PATIENCE, "the record of the device", || site.has_logged("m", "recorded the device"))?;
        drop((agent, leader));
        let _leader = site.lead()?;
        wait::until(PATIENCE, "the device in the list of the next leader", is_named)?;
        // Another node may have a device with the same path.
        super::volumes::refused(site.ask(&format!("disk fail {}", device.display())), "not found")
    });
    Ok(())
}

fn requests(site: &Site) -> anyhow::Result<()> {
    let send = |request: Value| site.call("POST", "/api/v1/admin", &request);
    let delete = |field: &str, number: &Value, name: Option<&str>| {
        send(json!({"type": "snapshot", "action": "delete", "volume": "photos", field: number, "name": name,
            "bypass_kubernetes": false}))
    };
    let (listed, job) = (site.json("snapshot list --json")?, site.json("job list --json")?[0].take());
    // What the console of release 0.2 sends for tuesday.
    let rounded = serde_json::from_str(&listed[1]["number"].as_f64().context("no number")?.to_string())?;
    for (status, answer) in [
        delete("number", &rounded, None)?,
        delete("number", &listed[0]["number"], None)?,
        delete("number_exact", &listed[0]["number_exact"], Some("tuesday"))?,
    ] {
        ensure!(status == 409, "expected a refusal, got {status}: {answer}");
    }
    let expected = json!({"kind": job["kind"], "target": "videos"});
    let (_, answer) = send(json!({"type": "cancel-job", "id_exact": job["id_exact"], "expected": expected}))?;
    ensure!(answer.to_string().contains("is not the job"), "expected a mismatch, got {answer}");

    let (status, answer) = delete("number_exact", &listed[1]["number_exact"], Some("tuesday"))?;
    ensure!(status == 200, "cannot delete tuesday: {answer}");
    site.ask("snapshot delete photos@monday")?;
    let left = site.json("snapshot list --json")?;
    let left = left.as_array().into_iter().flatten().filter(|one| one["deleted"] == false);
    let left: Vec<&Value> = left.map(|one| &one["name"]).collect();
    ensure!(left == [&json!("wednesday")], "these snapshots are left: {left:?}");
    Ok(())
}

/// Counts the integers that a double cannot hold. Fails if one lacks its exact form.
fn count_large(document: &Value) -> anyhow::Result<usize> {
    let mut large = 0;
    for (name, value) in document.as_object().into_iter().flatten() {
        if let Some(number) = value.as_u64().filter(|number| *number >= 1 << 53) {
            let exact = &document[format!("{name}_exact")];
            ensure!(exact.as_str() == Some(&number.to_string()), "{name} has no exact form in {document}");
            large += 1;
        }
        large += count_large(value)?;
    }
    for entry in document.as_array().into_iter().flatten() {
        large += count_large(entry)?;
    }
    Ok(large)
}

/// The directory of all processes, and the address of the metadata replica `m`.
struct Site {
    dir: PathBuf,
    leader: SocketAddr,
}

impl Site {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(tree::holdfast());
        command.args(line.split(' ')).current_dir(&self.dir);
        command
    }

    fn holdfast(&self, line: &str) -> anyhow::Result<String> {
        shell::read(&mut self.command(line))
    }

    fn ask(&self, line: &str) -> anyhow::Result<String> {
        self.holdfast(&format!("{line} --data m"))
    }

    fn json(&self, line: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.ask(line)?)?)
    }

    /// Repeats a command until the leader has its disk and its feature level.
    fn eventually(&self, line: &str) -> anyhow::Result<()> {
        wait::OFTEN.until_ok(PATIENCE, || self.ask(line)).map(drop)
    }

    fn lead(&self) -> anyhow::Result<OwnedChild> {
        self.start("m", &format!("metadata serve --listen {}", self.leader))
    }

    fn start(&self, name: &str, line: &str) -> anyhow::Result<OwnedChild> {
        let mut command = self.command(&format!("{line} --data {name} --certs {name}.certs"));
        OwnedChild::spawn_logged(&mut command, &self.dir.join(format!("{name}.log")))
    }

    fn has_logged(&self, name: &str, text: &str) -> anyhow::Result<bool> {
        Ok(fs::read_to_string(self.dir.join(format!("{name}.log")))?.contains(text))
    }

    /// Sends a request to the admin socket. Returns the status and the document.
    fn call(&self, method: &str, route: &str, body: &Value) -> anyhow::Result<(u16, Value)> {
        let response = http::admin(&self.dir.join("m"), &format!("{method} {route}"), &body.to_string())?;
        Ok((response.status, response.json()?))
    }
}
