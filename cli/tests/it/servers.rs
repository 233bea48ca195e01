//! Runs the real binary in a scratch directory.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};

use anyhow::{Context, ensure};
use daemon::member::{ClusterOptions, Member};
use namespace::{Command, Envelope, Reply};

pub fn holdfast(dir: &Path, args: &str) -> Process {
    // `cargo xtask` names a link that no other build replaces.
    let binary = std::env::var_os("CARGO_BIN_EXE_holdfast");
    let mut process = Process::new(binary.unwrap_or_else(|| env!("CARGO_BIN_EXE_holdfast").into()));
    process.current_dir(dir).args(args.split(' ')).stdin(Stdio::null());
    process
}

pub fn run(dir: &Path, args: &str) -> anyhow::Result<String> {
    let output = holdfast(dir, args).output()?;
    ensure!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// A server process, which is killed when this is dropped.
pub struct Server(Child);

impl Server {
    /// Returns the server and its address, once it is ready.
    pub fn start(dir: &Path, args: &str) -> anyhow::Result<(Server, String)> {
        Server::start_at(dir, args, "127.0.0.1:0")
    }

    /// The same at a given address.
    pub fn start_at(dir: &Path, args: &str, at: &str) -> anyhow::Result<(Server, String)> {
        let mut server = Server(holdfast(dir, args).args(["--listen", at]).stdout(Stdio::piped()).spawn()?);
        let mut lines = BufReader::new(server.0.stdout.as_mut().context("no output")?).lines();
        let ready = lines.find_map(|line| line.ok().filter(|line| line.starts_with("ready")));
        let ready = ready.with_context(|| format!("{args} has ended"))?;
        let address = ready.split(' ').find(|word| word.starts_with("127.0.0.1:")).context("no address")?;
        Ok((server, address.to_owned()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub async fn member(dir: &Path, role: &str, metadata: &str) -> anyhow::Result<Member> {
    Member::load(&ClusterOptions::Given {
        metadata: vec![metadata.to_owned()],
        certs: dir.join(role),
        enroll: None,
    })
    .await
}

pub async fn call(member: &Member, command: Command) -> anyhow::Result<Reply> {
    Ok(member.service().call(Envelope { slot: None, command }).await?)
}
