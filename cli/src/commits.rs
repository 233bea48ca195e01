//! `holdfast bench-commits`: durable commands a second of a cluster's metadata, for `cargo xtask bench --commits`.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use daemon::member::Member;
use daemon::runtime::on_workers;
use meta_client::Session;
use namespace::{Command, Cred, Envelope, Reply, XattrMode};
use serde::Serialize;
use types::{Ino, VolumeOptions};
use volumes::make_volume;

use crate::args::BenchCommitsArgs;
use crate::output::print_line;
use crate::serve::cluster_options;

/// Bytes of each value.
const VALUE: usize = 256;

/// What a run measured.
#[derive(Serialize)]
struct CommitStats {
    /// Commands a second, all clients together.
    per_second: f64,
    /// The median latency, in µs.
    p50_us: f64,
    /// The 99th percentile latency, in µs.
    p99_us: f64,
}

/// Measures, and prints one line of JSON.
pub fn run(args: &BenchCommitsArgs) -> anyhow::Result<ExitCode> {
    let took = on_workers()?.block_on(measure(args))?;
    let place = |percent: usize| took[(took.len() - 1) * percent / 100].as_secs_f64() * 1e6;
    let stats = CommitStats {
        per_second: took.len() as f64 / f64::from(args.seconds),
        p50_us: place(50),
        p99_us: place(99),
    };
    print_line(admin_api::exact::to_string(&stats).context("cannot encode the results")?)?;
    Ok(ExitCode::SUCCESS)
}

/// How long each command took, in order.
async fn measure(args: &BenchCommitsArgs) -> anyhow::Result<Vec<Duration>> {
    let member = Member::load(&cluster_options(&args.cluster)).await?;
    member.meet().await?;
    let service = member.service();
    let volume =
        make_volume(service.as_ref(), "bench-commits", 1 << 30, VolumeOptions::default(), Default::default())
            .await?;
    let (node, since) = (member.node(), SystemTime::now().duration_since(UNIX_EPOCH));
    let incarnation = since.context("cannot read the clock")?.as_millis() as u64;
    let register = Envelope { slot: None, command: Command::RegisterNode { node, incarnation } };
    let registered = service.call(register).await.context("cannot register this node")?;
    registered.ensure_done("the registration of this node")?;
    let session = Arc::new(Session::open(service, volume, node, incarnation).await?);
    let until = Instant::now() + Duration::from_secs(args.seconds.into());
    let clients: Vec<_> =
        (0..args.clients).map(|number| tokio::spawn(client(Arc::clone(&session), number, until))).collect();
    let mut all = Vec::new();
    for client in clients {
        all.extend(client.await.context("a client panicked")??);
    }
    session.close().await?;
    all.sort_unstable();
    Ok(all)
}

/// Sets one extended attribute repeatedly, waiting each time until the change is durable.
async fn client(session: Arc<Session>, number: u16, until: Instant) -> anyhow::Result<Vec<Duration>> {
    let (name, cred) = (format!("user.{number}").into_bytes(), Cred { uid: 0, gid: 0 });
    let mut all = Vec::new();
    let mut began = Instant::now();
    while began < until {
        let value = vec![all.len() as u8; VALUE];
        let set = Command::SetXattr { ino: Ino::ROOT, name: name.clone(), value, mode: XattrMode::Set, cred };
        if let Reply::Failed(errno) = session.call(set).await? {
            anyhow::bail!("cannot set an extended attribute: {errno}");
        }
        let now = Instant::now();
        all.push(now - began);
        began = now;
    }
    Ok(all)
}
