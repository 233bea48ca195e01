//! The interface of running processes: JSON output, metrics and HTTP routes.
//!
//! Optional fields and labeled metrics appear only when there is something to report, so the installation is given a quota, a
//! backup, a lock, a failed request and a refused connection first.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use super::facts::Facts;
use super::output::{read_json, read_metrics};
use crate::harness::http::{self, Response};
use crate::harness::installation::{Installation, Layout, MOUNT, REPLICAS, Role, json};
use crate::harness::machines::{DEADLINE, Machine};
use crate::harness::wait;

/// Method, path and body of a harmless request to each route. The IDs in the paths do not exist.
const ROUTES: &[(&str, &str, &str)] = &[
    ("GET", "/metrics", ""),
    ("GET", "/healthz", ""),
    ("GET", "/readyz", ""),
    ("GET", "/status", ""),
    ("GET", "/locks", ""),
    ("GET", "/sessions", ""),
    ("GET", "/backup", ""),
    ("POST", "/quota", r#"{"volume":"default","order":"list"}"#),
    ("POST", "/settle", ""),
    ("POST", "/disks/fail/ID", ""),
    ("POST", "/sessions/evict/ID", ""),
    ("POST", "/metadata/leave/ID", ""),
    ("GET", "/api/v1/whoami", ""),
    ("GET", "/api/v1/overview", ""),
    ("GET", "/api/v1/findings", ""),
    ("GET", "/api/v1/causes", ""),
    ("GET", "/api/v1/claims", ""),
    ("GET", "/api/v1/claims/source", ""),
    ("GET", "/api/v1/nodes", ""),
    ("GET", "/api/v1/jobs", ""),
    ("GET", "/api/v1/snapshots", ""),
    ("GET", "/api/v1/sessions", ""),
    ("GET", "/api/v1/locks", ""),
    ("GET", "/api/v1/volume-options", ""),
    ("GET", "/api/v1/quotas?volume=source", ""),
    ("GET", "/api/v1/backups", ""),
    ("GET", "/api/v1/backup-targets", ""),
    ("GET", "/api/v1/backup-plans", ""),
    ("GET", "/api/v1/restores", ""),
    ("GET", "/api/v1/volume-backups", ""),
    ("POST", "/api/v1/admin", r#"{"type":"volume","action":"find","name":"source"}"#),
    ("POST", "/api/v1/sessions/evict", r#"{"id":"ID/1"}"#),
];

/// Gives the metadata leader a snapshot, a clone, a job, a volume in the trash and an encrypted one to report.
const PREPARATIONS: [&str; 7] = [
    "volume create source --size 64MiB --redundancy replica:1",
    "policy set source --compression lz4 --wait",
    "snapshot create first source",
    "volume clone source@first clone",
    "volume create deleted --size 64MiB --redundancy replica:1",
    "volume delete deleted --yes",
    "volume create secret --size 64MiB --redundancy replica:1 --encryption aes-256-gcm",
];

/// Commands with `--json` that only the metadata leader answers, and their arguments.
const LEADER_COMMANDS: [(&str, &str); 20] = [
    ("volume list", ""),
    ("volume describe", "clone"),
    ("volume set", "source"),
    ("snapshot list", ""),
    ("snapshot show", "source@first"),
    ("backup target list", ""),
    ("backup plan list", ""),
    ("backup restores", ""),
    ("node list", ""),
    ("node revoked", ""),
    ("job list", ""),
    ("policy get", "source"),
    ("policy history", "source"),
    ("scrub status", ""),
    ("heat", ""),
    ("top", ""),
    ("fsck", ""),
    ("metadata partitions", ""),
    ("metadata servers", ""),
    ("key list", "secret"),
];

/// An installation under observation.
pub struct Observed {
    /// Declared first, so that it is closed while its mount still exists.
    _lock: Option<File>,
    installation: Installation,
    layout: Layout,
}

impl Observed {
    /// Starts an installation and gives it something to report.
    pub fn start(scratch: &Path, layout: Layout, binary: &Path) -> anyhow::Result<Observed> {
        let mut installation = Installation::prepare(scratch, layout, binary)?;
        installation.start()?;
        if layout == Layout::OneMachine {
            // An encrypted volume needs a key. The mounted one exists already, and stays unencrypted.
            installation.stop()?;
            installation.machines.all[0]
                .run(&format!("echo 1:{} > /var/lib/holdfast/keys", "k".repeat(32)))?;
            installation.flags = " --key-file /var/lib/holdfast/keys";
            installation.start()?;
        }
        let machines = &installation.machines.all;
        for machine in machines {
            machine.run(&format!(
                "cd {MOUNT}; mkdir {0}; holdfast quota set {0} --bytes 1MiB --inodes 100
                 seq 20000 > {0}/file; holdfast sync .",
                machine.name
            ))?;
        }
        for command in PREPARATIONS {
            let command = format!("holdfast {command} --data {}", installation.roles()[0].data());
            let is_done = || machines.iter().any(|machine| machine.run(&command).is_ok());
            wait::until(DEADLINE, &format!("a leader that accepts `{command}`"), || Ok(is_done()))?;
        }
        let mut lock = None;
        if layout == Layout::Cluster {
            // Only the locks of a shared volume are listed.
            lock = Some(lock_range(&machines[1].path(MOUNT).join("node-2/file"))?);
            for (machine, port) in machines.iter().flat_map(|machine| [(machine, 7400), (machine, 7401)]) {
                let connect = || Ok(TcpStream::connect((machine.address.as_str(), port))?);
                machine.in_network(connect)?.write_all(b"this is not a TLS handshake\n")?;
            }
        }
        Ok(Observed { _lock: lock, installation, layout })
    }

    /// Collects the interface. An election or a slow heartbeat can hide a field for a moment, so the processes are asked again
    /// until they have shown all that is `expected`, or until the deadline.
    pub fn collect(mut self, expected: &Facts) -> anyhow::Result<Facts> {
        let (mut facts, began) = (Facts::default(), Instant::now());
        self.settle()?;
        self.tools(&mut facts)?;
        loop {
            self.observe(&mut facts)?;
            if expected.broken_by(&facts).is_empty() || began.elapsed() > DEADLINE {
                return Ok(facts);
            }
        }
    }

    /// Adds what the processes show now. The processes of one role are merged, because only the leader reports some fields.
    fn observe(&self, facts: &mut Facts) -> anyhow::Result<()> {
        for machine in &self.installation.machines.all {
            for &role in self.installation.roles() {
                routes(machine, role, facts)
                    .with_context(|| format!("{} on {}", role.name(), machine.name))?;
                commands(machine, role, facts);
            }
        }
        Ok(())
    }

    /// Adds the output of the benchmarks, and of the commands that need a stopped data directory.
    fn tools(&mut self, facts: &mut Facts) -> anyhow::Result<()> {
        let mut read = |installation: &Installation, command: &str, args: &str| -> anyhow::Result<()> {
            let document = json(&installation.machines.all[0], &format!("{command} {args}"))?;
            read_json(&format!("json {command} $"), &document, facts);
            Ok(())
        };
        if self.layout == Layout::Cluster {
            let args = format!("--metadata {REPLICAS} --certs /etc/holdfast/client --clients 1 --seconds 1");
            return read(&self.installation, "bench-commits", &args);
        }
        let args = format!("--json --quick --only stat --dir /var/lib --mount {MOUNT}");
        read(&self.installation, "bench", &args)?;
        self.installation.stop()?;
        let data = Role::Up.data();
        read(&self.installation, "fsck", &format!("--json --data {data}"))?;
        read(&self.installation, "dump --map", &format!("--json --data {data}"))?;
        read(&self.installation, "dump", &format!("--data {data} cluster"))?;
        self.installation.start()
    }

    /// Waits until a cluster has settled, so that a recording contains no passing state.
    fn settle(&self) -> anyhow::Result<()> {
        let args = format!("status --json --data {}", self.installation.roles()[0].data());
        wait::until(DEADLINE, "all disks in the state ok", || {
            let mut states = Vec::new();
            for machine in &self.installation.machines.all {
                let disks = json(machine, &args)?["disks"].as_array().cloned().unwrap_or_default();
                states.extend(disks.iter().map(|disk| disk["state"] == "ok"));
            }
            Ok(states == vec![true; self.installation.machines.all.len()])
        })
    }
}

fn lock_range(path: &Path) -> anyhow::Result<File> {
    let file = fs::OpenOptions::new().write(true).open(path).context("open the file to lock")?;
    let range = libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 10, l_pid: 0 };
    fcntl(&file, FcntlArg::F_OFD_SETLK(&range)).context("lock a range")?;
    Ok(file)
}

fn commands(machine: &Machine, role: Role, facts: &mut Facts) {
    let data = format!("--data {}", role.data());
    let commands = [
        ("status", format!("status {data}")),
        ("disk list", format!("disk {data} list")),
        ("session list", format!("session list {data}")),
        ("lock list", format!("lock {data} list")),
        ("metadata replicas", format!("metadata replicas {data}")),
        ("quota list", format!("quota {data} list")),
        ("quota get", format!("quota {data} get {MOUNT}/{}", machine.name)),
    ];
    let of_leader = LEADER_COMMANDS.map(|(name, args)| (name, format!("{name} {args} {data}")));
    let of_leader = of_leader.into_iter().filter(|_| matches!(role, Role::Up | Role::Metadata));
    for (name, args) in commands.into_iter().chain(of_leader) {
        // Not every process supports every command. The comparison reports a command that has stopped working.
        if let Ok(document) = json(machine, &format!("{args} --json")) {
            read_json(&format!("json {name} ({}) $", role.name()), &document, facts);
        }
    }
}

fn routes(machine: &Machine, role: Role, facts: &mut Facts) -> anyhow::Result<()> {
    // Give the process a failed request and a backup to report. Processes without metadata refuse the backup.
    let _ = fs::remove_dir(machine.path(MOUNT).join(&machine.name));
    let _ = machine.run(&format!("holdfast metadata backup backup --data {}", role.data()));
    for &(method, path, body) in ROUTES {
        let request = format!("{method} {path}");
        let socket = http::admin(&machine.path(&role.data()), &request, body)?;
        let port = machine.in_network(|| http::send(http::connect(role.metrics())?, &request, body))?;
        for (listener, response) in [("socket", socket), ("port", port)] {
            let subject = format!("route {method} {path} ({} {listener})", role.name());
            read_response(&subject, &response, facts)?;
            if (listener, path) == ("port", "/metrics") {
                read_metrics(&format!("metric ({})", role.name()), &response.body, facts);
            }
        }
    }
    Ok(())
}

fn read_response(subject: &str, response: &Response, facts: &mut Facts) -> anyhow::Result<()> {
    if ![404, 405].contains(&response.status) {
        facts.add(subject, "exists");
    }
    if response.status == 200 {
        facts.add(subject, "succeeds");
        if let Some(kind) = response.head.lines().find_map(|line| line.strip_prefix("content-type: ")) {
            facts.add(subject, format_args!("content type {kind}"));
            if kind == "application/json" {
                read_json(&format!("{subject} $"), &response.json()?, facts);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::facts::{Facts, check_edits};
    use super::{Response, read_response};

    #[test]
    fn a_route_keeps_answering_in_its_format() {
        let collect = |response: &str| {
            let mut facts = Facts::default();
            let response = Response::parse(response).expect("HTTP");
            read_response("GET /status", &response, &mut facts).expect("a valid response");
            facts
        };
        let cases = [
            ("200 OK", "404 Not Found", "GET /status: exists"),
            ("200 OK", "409 Conflict", "GET /status: succeeds"),
            ("application/json", "text/plain", "content type application/json"),
            ("pid", "process", "GET /status $.pid: exists"),
            ("7", "8", ""),
        ];
        check_edits(collect, "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\r\n{\"pid\":7}", &cases);
    }
}
