//! `holdfast agent`: the disks of a node, for a cluster.

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use clock::{Clock, SystemClock};
use identity::Role;
use node_agent::NodeAgent;
use remote::{AgentServer, announce};
use rpc::Limits;
use tokio::sync::RwLock;
use uuid::Uuid;

use crate::args::{AgentArgs, UpArgs};
use crate::backend::report::open_disk;
use crate::data_dir::{DataDir, SetupState, admin_socket, reachable};
use crate::http::{self, Live, Pages};
use crate::member::Member;
use crate::output::tell;
use crate::quota::{Order, Page};
use crate::report::{DiskReport, DiskState, Report, UpState};
use crate::serve::refusals::Refusals;
use crate::serve::{QUOTAS_ELSEWHERE, devices, directory, listen, must_have_role};
use crate::stream::Streamed;
use crate::tuning::Tuning;
use crate::up::plan::{self, DiskPlan};
use crate::up::{bind, disks, stop::Signals};

/// A disk that cannot be opened is left out: that others hold what is on it is the placement driver's care.
const OTHERS_HAVE_COPIES: u8 = 2;

/// A certificate that is not taken shows within this.
const MET_WITHIN: Duration = Duration::from_secs(2);

/// Serves until a signal.
pub fn run(args: &AgentArgs) -> anyhow::Result<ExitCode> {
    super::run(serve(args))
}

async fn serve(args: &AgentArgs) -> anyhow::Result<()> {
    let (began, mut signals, tuning) = (Instant::now(), Signals::take()?, Tuning::from_env()?);
    must_have_no_metadata(&args.data)?;
    let member = Member::load(&args.cluster).await?;
    must_have_role(member.name(), Role::Agent)?;
    // A metadata service that is not there yet comes later.
    if let Ok(met) = tokio::time::timeout(MET_WITHIN, member.meet()).await {
        met?;
    }
    let (listener, at) = listen(args.listen).await?;
    let metrics = args.metrics.map(bind).transpose()?;
    let mut dir = directory(&args.data, member.name(), member.node())?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let (plans, refused) = plans(args, &dir, &tuning).await?;
    let agent = disks::open(&mut dir, OTHERS_HAVE_COPIES, &plans, &clock, &tuning).await?;
    if dir.identity().state == SetupState::Creating {
        dir.update(|identity| identity.state = SetupState::Ready)?;
    }
    let refusals = Arc::new(Refusals::default());
    let counted = Arc::clone(&refusals);
    let who = Arc::clone(member.credentials());
    let stores =
        AgentServer::new(agent.stores(), Arc::clone(&who), Limits::default(), move |why| counted.count(why));
    let serving = tokio::spawn(rpc::serve(listener, who, Limits::default(), stores.clone()));
    let announcing =
        tokio::spawn(announce(Arc::clone(member.metadata()), args.advertise.unwrap_or(at), stores, refused));
    let identity = dir.identity();
    let (cluster, starts, count) = (identity.cluster, identity.starts, agent.disks().len());
    let agent = RwLock::new(Some(agent));
    let pages = Arc::new(AgentPages { agent, refusals, cluster, starts, since: began });
    let socket = reachable(admin_socket(&args.data));
    let servers = http::serve_all(&socket, metrics, pages.clone())?;
    let (node, took) = (member.name().node.clone(), began.elapsed().as_secs_f64());
    tell(&format!("ready: {count} disks of {node} on {at} (started in {took:.1} s)"));
    let signal = signals.next().await;
    tracing::info!(signal, "stopping");
    for task in servers.iter().chain([&announcing, &serving]) {
        task.abort();
    }
    let closed = match pages.agent.write().await.take() {
        Some(agent) => agent.close().await.context("close the disks"),
        None => Ok(()),
    };
    // It may never have been made.
    let _ = std::fs::remove_file(&socket);
    closed
}

/// The disks to open, and a sentence for each device that is left out.
async fn plans(
    args: &AgentArgs,
    dir: &DataDir,
    tuning: &Tuning,
) -> anyhow::Result<(Vec<DiskPlan>, Vec<String>)> {
    let mut as_up = as_up(args);
    if args.devices.is_empty() {
        return Ok((plan::agent_disks(&as_up, dir)?, Vec::new()));
    }
    let (disks, refused) = devices::choose(&args.devices, &args.disks, dir, tuning).await;
    // Without any, a start would make a file.
    let plans = match disks.is_empty() {
        true => Vec::new(),
        false => {
            as_up.disks = disks;
            plan::agent_disks(&as_up, dir)?
        }
    };
    Ok((plans, refused))
}

/// The directory of an `up`, or of `metadata serve`: its disks can be served, but not from there.
fn must_have_no_metadata(data: &Path) -> anyhow::Result<()> {
    ensure!(
        !metadata::Service::exists(data),
        "{} holds metadata, which `holdfast metadata serve` takes; give --data another directory, and each disk with --disk (`up` keeps its own in {})",
        data.display(),
        data.join("disks/disk-0").display()
    );
    Ok(())
}

/// What `up` would be asked for the same disks.
fn as_up(args: &AgentArgs) -> UpArgs {
    UpArgs {
        data: args.data.clone(),
        mounts: Vec::new(),
        run: None,
        shared: false,
        cluster: None,
        capacity: args.capacity,
        disks: args.disks.clone(),
        redundancy: None,
        scrub_days: 1,
        metrics: None,
    }
}

struct AgentPages {
    agent: RwLock<Option<NodeAgent>>,
    refusals: Arc<Refusals>,
    cluster: Uuid,
    starts: u64,
    since: Instant,
}

type Later<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What can only be asked of the process that has the metadata.
fn elsewhere<T>() -> Result<T, String> {
    Err("this process has disks only; ask with the --data of `holdfast metadata serve`".to_string())
}

impl Pages for AgentPages {
    fn gather(&self) -> Later<'_, Option<Live>> {
        Box::pin(async {
            let agent = self.agent.read().await;
            let disks = agent.as_ref()?.disks().iter();
            let disks: Vec<DiskReport> =
                disks.map(|one| open_disk(Uuid::from_bytes(one.store().disk().0), one.status())).collect();
            let failed = disks.iter().find(|disk| disk.state == DiskState::Failed);
            let report = Report {
                state: if failed.is_some() { UpState::Failed } else { UpState::Ready },
                why: failed.map(|disk| format!("the disk {} failed", disk.path.display())),
                disks,
                refused: self.refusals.counts(),
                ..Report::of_process(self.cluster, self.starts, self.since)
            };
            Some(Live { report, operations: Vec::new() })
        })
    }

    fn obey(&self, _: Order) -> Later<'_, Option<anyhow::Result<Page>>> {
        Box::pin(std::future::ready(Some(Err(anyhow!(QUOTAS_ELSEWHERE)))))
    }

    fn fail_disk(&self, _: Uuid) -> Later<'_, Result<(), String>> {
        Box::pin(std::future::ready(elsewhere()))
    }

    fn checkpoint(&self) -> Later<'_, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn backup(&self) -> Later<'_, Result<Streamed, String>> {
        Box::pin(std::future::ready(elsewhere()))
    }
}
