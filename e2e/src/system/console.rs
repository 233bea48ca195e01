//! `holdfast console`: the requests that it refuses, and its pages in Chromium.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use status::overview::Overview;
use tooling::{shell, tree};

use super::bucket::write_synced;
use super::shared::nodes::target;
use super::volumes::refused;
use super::{Run, Tally};
use crate::harness::child::OwnedChild;
use crate::harness::cluster::{Lab, Shape};
use crate::harness::doctor::Doctor;
use crate::harness::http::{self, Response};
use crate::harness::served::Up;
use crate::harness::wait;

const READ: &str = "GET /api/v1/claims";
const CHANGE: &str = "POST /api/v1/admin";
const SIGN_IN: &str = "POST /sign-in";
const PAUSE_SCRUB: &str = r#"{"type":"scrub","action":"pause"}"#;

/// Neither has dependencies, so these versions pin everything.
const NPM_PACKAGES: [&str; 2] = ["playwright-core@1.65.2", "axe-core@4.14.1"];

/// Runs the tests that need no browser.
pub fn guards(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let up = Up::in_folder(&run.scratch("console")?, "256MiB");
    let served = up.start()?;
    let (mut console, code) = Console::start(&up)?;
    let token = console.sign_in(&code)?;
    let own = console.headers(&token);

    tally.test("console", "a link works once", || {
        console.expect(401, SIGN_IN, &console.headers(&code))?;
        let next = console.read_link()?;
        console.expect(401, READ, &console.headers(&next))?;
        console.expect(200, READ, &console.headers(&console.sign_in(&next)?)).map(drop)
    });
    tally.test("console", "wrong tokens, origins and hosts are refused", || {
        let (other, other_code) = Console::start(&up)?;
        for (status, headers) in [
            (401, format!("Host: {}", console.address)),
            (401, console.headers(&other.sign_in(&other_code)?)),
            (403, format!("{own}\r\nOrigin: http://elsewhere.example")),
            (403, format!("{own}\r\nOrigin: http://{}", other.address)),
            (403, own.replace("127.0.0.1", "elsewhere.example")),
        ] {
            console.expect(status, READ, &headers)?;
            console.expect(status, CHANGE, &headers)?;
        }
        let is_paused = || up.ask("scrub status --json").map(|text| text.contains(r#""state":"paused""#));
        ensure!(!is_paused()?, "a refused request took effect");
        console.expect(200, CHANGE, &format!("{own}\r\nOrigin: http://{}", console.address))?;
        ensure!(is_paused()?, "the accepted request had no effect");
        Ok(())
    });
    tally.test("console", "only the pages and the API are served", || {
        let page = console.expect(200, "GET /", "Host: localhost")?.head;
        ensure!(page.contains("content-security-policy: default-src 'none'"), "no policy in: {page}");
        console.expect(404, "GET /backup", &own)?;
        console.expect(404, "GET /api/v1/../../backup", &own).map(drop)
    });
    served.stop()?;
    tally.test("console", "the console outlives a restart of the server", || {
        console.expect(502, READ, &own)?;
        refused(up.ask("console"), &up.data.display().to_string())?;
        let served = up.start()?;
        console.expect(200, READ, &own)?;
        served.stop().map(drop)
    });
    Ok(())
}

/// Installs the packages of the scripts, and returns their directory.
fn install_packages() -> anyhow::Result<PathBuf> {
    tooling::setup::require("npm")?;
    let packages = tree::target().join("tools/browser");
    let mut npm = shell::program("npm");
    npm.args([
        "install",
        "--engine-strict",
        "--ignore-scripts",
        "--no-audit",
        "--prefer-offline",
        "--prefix",
    ]);
    shell::read(npm.arg(&packages).args(NPM_PACKAGES))
        .context("the browser tests need npm and Node.js 20 or newer")?;
    Ok(packages)
}

/// Runs the scripts in `e2e/browser`, which leave screenshots in `target/console`.
pub fn browser(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let packages = install_packages()?;
    // Each script has a server of its own.
    let server = |name: &str, disks: u8| {
        let scratch = run.scratch(&format!("console-{name}"))?;
        let mut up = Up::in_folder(&scratch, "256MiB");
        up.args.push("--redundancy=replica:2".into());
        up.args.extend((1..=disks).map(|n| format!("--disk={}/<b>disk-{n}", scratch.display())));
        anyhow::Ok(up)
    };
    tally.test("console", "the pages work in Chromium", || {
        let mut up = server("pages", 4)?;
        // A second mount makes both shared, so that their locks reach the metadata service.
        up.also_mount("default")?;
        let _served = up.start()?;
        run_script("console", &up, &packages)
    });
    tally.test("console", "the daily work changes the cluster", || {
        daily_work(&server("changes", 2)?, &packages)
    });
    for (script, title) in
        [("kubernetes", "claims change through Kubernetes"), ("many", "a thousand claims load")]
    {
        tally.test("console", title, || {
            let up = server(script, 2)?;
            let _served = up.start()?;
            run_script(script, &up, &packages)
        });
    }
    tally.test("console", "a node that is off is one finding", || {
        outage(&run.scratch("console-outage")?, &packages)
    });
    Ok(())
}

/// Turns off the node of the metadata leader, because its successor knows least about it.
fn outage(dir: &Path, packages: &Path) -> anyhow::Result<()> {
    let shape = Shape {
        metadata: 3,
        clients: 0,
        capacity: 256 << 20,
        redundancy: "replica:3".into(),
        plain_disks: true,
        ..Shape::for_tests()
    };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    let number: u8 = lab.leader()?.trim_start_matches("metadata-").parse()?;
    let node = format!("node-{number}");
    let create =
        ["volume", "create", "local", "--redundancy=replica:1", "--locality=strict", "--node", &node];
    // Placement options wait for the feature level.
    wait::every(Duration::from_millis(500)).until_ok(Duration::from_secs(60), || lab.ask_leader(&create))?;
    let replicated = lab.add_client(number % 3 + 1, "volume-1")?;
    let local = lab.add_client_as("client", number, "local", "replica:1")?;
    for mount in [replicated, local] {
        write_synced(&mount.join("file"), &random::content(1, 2 << 20))?;
    }
    let replicas = [lab.data("metadata-1")?, lab.data("metadata-2")?, lab.data("metadata-3")?];
    let doctor = Doctor::of_leader(dir, &replicas)?;
    doctor.passes("")?;
    // A clock's offset needs several reports. By then, the leader has recorded the names that its successor needs.
    wait::until(Duration::from_secs(60), "several reports of each process", || {
        let overview: Overview =
            http::admin(lab.data(&lab.leader()?)?, "GET /api/v1/overview", "")?.json()?;
        Ok(overview
            .members()
            .filter(|member| member.node == node && member.clock_offset_ms.is_some())
            .count()
            == 3)
    })?;

    lab.stop(&target(&node)?)?;
    doctor.names("readability", "only on unavailable disks", &["local"])?;
    let mut script = script("outage", &tree::holdfast(), packages);
    shell::run(script.env("DATA", lab.data(&lab.leader()?)?).env("NODE", &node))?;
    lab.resume(&target(&node)?)?;
    doctor.passes("quorum,copies,disks,nodes")?;
    lab.down()
}

fn script(name: &str, program: &Path, packages: &Path) -> Command {
    let mut node = shell::program("node");
    node.args(["--test-reporter=spec", &format!("e2e/browser/{name}.mjs")]);
    node.env("NODE_PATH", packages.join("node_modules")).env(tree::BINARY_VARIABLE, program);
    node.env("SCREENSHOTS", tree::target().join("console"));
    node
}

fn run_script(name: &str, up: &Up, packages: &Path) -> anyhow::Result<()> {
    let scratch = up.data.parent().context("the data directory has no parent")?;
    shell::run(script(name, &up.program, packages).env("SCRATCH", scratch))
}

/// Prepares the volumes of `changes.mjs`, and afterwards reads those that the console has cloned, rolled back and recovered.
fn daily_work(up: &Up, packages: &Path) -> anyhow::Result<()> {
    let mounting = |volumes: &[&str]| {
        let mut up = up.clone();
        volumes.iter().try_for_each(|volume| up.also_mount(volume).map(drop))?;
        up.start()
    };
    let file = |volume: &str| up.mount.with_file_name(volume).join("file");
    let served = up.start()?;
    up.ask("volume create notes --size 1GiB")?;
    up.ask("volume create old --size 1GiB")?;
    served.stop()?;
    let served = mounting(&["notes", "old"])?;
    fs::write(file("old"), "kept")?;
    fs::write(file("notes"), "first")?;
    up.ask("snapshot create first notes")?;
    fs::write(file("notes"), "second")?;
    served.stop()?;

    let served = up.start()?;
    up.ask("volume delete old --yes")?;
    run_script("changes", up, packages)?;
    served.stop()?;

    let expected =
        [("notes", "first"), ("of-first", "first"), ("of-present", "second"), ("recovered", "kept")];
    let served = mounting(&expected.map(|(volume, _)| volume))?;
    for (volume, content) in expected {
        let found = fs::read_to_string(file(volume)).with_context(|| format!("read the file in {volume}"))?;
        ensure!(found == content, "the file in {volume} contains {found:?}, not {content:?}");
    }
    served.stop().map(drop)
}

/// A running `holdfast console`, which is killed when dropped.
struct Console {
    _child: OwnedChild,
    links: BufReader<ChildStdout>,
    address: String,
}

impl Console {
    /// Also returns the code of the first link.
    fn start(up: &Up) -> anyhow::Result<(Console, String)> {
        let mut command = Command::new(&up.program);
        let mut child =
            OwnedChild::spawn(command.args(["console", "--data"]).arg(&up.data).stdout(Stdio::piped()))?;
        let links = BufReader::new(child.stdout.take().context("the console has no output")?);
        let mut console = Console { _child: child, links, address: String::new() };
        let code = console.read_link()?;
        Ok((console, code))
    }

    /// Waits for the next link, and returns its code.
    fn read_link(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.links.read_line(&mut line)?;
        let parts = line.trim().strip_prefix("http://127.0.0.1:").and_then(|rest| rest.split_once("/#code="));
        let (port, code) = parts.with_context(|| format!("expected a link to loopback, got {line:?}"))?;
        self.address = format!("127.0.0.1:{port}");
        Ok(code.to_owned())
    }

    fn headers(&self, secret: &str) -> String {
        format!("Host: {}\r\nAuthorization: Bearer {secret}", self.address)
    }

    /// Exchanges a code for the token.
    fn sign_in(&self, code: &str) -> anyhow::Result<String> {
        let body: Value = self.expect(200, SIGN_IN, &self.headers(code))?.json()?;
        Ok(body["token"].as_str().context("the answer has no token")?.to_owned())
    }

    /// Sends a request, checks the status, and returns the whole response.
    fn expect(&self, status: u16, request: &str, headers: &str) -> anyhow::Result<Response> {
        let body = if request == CHANGE { PAUSE_SCRUB } else { "" };
        let response = http::send_with(http::connect(&self.address)?, request, headers, body)?;
        ensure!(response.status == status, "expected {status} for {request} with {headers:?}: {response:?}");
        Ok(response)
    }
}
