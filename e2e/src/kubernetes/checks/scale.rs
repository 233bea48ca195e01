//! The operator with 500 more Nodes and 5,000 volumes: its memory, its requests while idle, and the cost of binding and
//! deleting claims.
//!
//! The objects stay, because removing them takes longer than starting another lab.

mod audit;
mod deletion;
mod objects;

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::shell;

use self::audit::Audit;
use super::ours::{self, Part};
use super::{Outcome, namespace_of};
use crate::harness::wait;
use crate::kubernetes::NAMESPACE;
use crate::kubernetes::cluster::Cluster;

const NODES: usize = 500;
const VOLUMES: usize = 5_000;

/// The objects that one `kubectl` creates.
const BATCH: usize = 250;

const MEMORY_MAX_MIB: u64 = 256;

/// The limit for the median of [`CLAIMS`] claims.
const BIND_MAX: Duration = Duration::from_secs(5);
const CLAIMS: usize = 5;

/// Longer than the interval at which the operator refreshes the status of Volumes.
const IDLE: Duration = Duration::from_secs(320);

/// Without a request about a Volume for this long, the operator has caught up.
const QUIET: Duration = Duration::from_secs(45);

/// The deadline of each step.
const STEP_MAX: Duration = Duration::from_secs(900);

/// How often the Leases of the simulated nodes are renewed. Kubernetes marks a node NotReady after 40 s.
const HEARTBEAT: Duration = Duration::from_secs(20);

pub fn run(cluster: &Cluster, _: &str) -> anyhow::Result<Outcome> {
    let Some(lab) = cluster.lab() else { return Ok(Outcome::Skipped("it needs a lab".into())) };
    if let Some(need) = super::missing_class(cluster)? {
        return Ok(Outcome::Skipped(need));
    }
    let began = Instant::now();
    create_volumes(cluster)?;
    println!("scale: {VOLUMES} Volumes and PersistentVolumes after {:.0} s", began.elapsed().as_secs_f64());
    create(cluster, (0..NODES).map(objects::node))?;
    std::thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel();
        let heartbeats = scope.spawn(move || renew_leases(cluster, &stopped));
        let measured = create_pods(cluster).and_then(|()| measure(cluster, Audit::of(&lab)));
        drop(stop);
        measured.and(heartbeats.join().expect("renewing Leases does not panic"))
    })?;
    Ok(Outcome::Passed)
}

fn measure(cluster: &Cluster, audit: Audit) -> anyhow::Result<()> {
    let grown = peak_memory(cluster)?;
    // New operators have to list everything.
    let operators = "--selector=app.kubernetes.io/component=operator";
    cluster.wait(STEP_MAX, &["delete", "pods", "--namespace", NAMESPACE, operators])?;
    wait::pausing(Duration::from_secs(1)).until(STEP_MAX, "did a new operator lead", || {
        Ok(ours::pods(cluster, Part::Operator)?.len() == 2 && ours::leading_operator(cluster)?.is_some())
    })?;
    wait::until(STEP_MAX, "did the operator leave the Volumes alone", || {
        Ok(audit.during(QUIET)?.iter().all(|request| !request.concerns_volumes()))
    })?;

    let before = reconciles(cluster)?;
    let idle = audit.during(IDLE)?;
    let reconciles = reconciles(cluster)? - before;
    println!("scale: {} requests and {reconciles} reconciles in {IDLE:?} idle:", idle.len());
    println!("{}", audit::summary(&idle));
    let mut times = (0..CLAIMS).map(|number| bind(cluster, number)).collect::<anyhow::Result<Vec<_>>>()?;
    times.sort();
    println!("scale: claims bound after {times:.1?}");
    let restarted = peak_memory(cluster)?;
    println!(
        "scale: peak memory {grown} MiB while the objects were created, {restarted} MiB after a restart"
    );

    ensure!(idle.iter().any(|request| request.is_watch_of("nodes")), "the audit log shows no watch of Nodes");
    let costly: Vec<_> =
        idle.into_iter().filter(|one| one.is_large_list() || one.concerns_volumes()).collect();
    ensure!(costly.is_empty(), "an idle cluster causes these requests:\n{}", audit::summary(&costly));
    ensure!(reconciles < VOLUMES as u64 / 10, "idle Volumes are reconciled");
    ensure!(grown.max(restarted) <= MEMORY_MAX_MIB, "the operator needs more than {MEMORY_MAX_MIB} MiB");
    ensure!(times[CLAIMS / 2] <= BIND_MAX, "a claim takes more than {BIND_MAX:?} to bind");

    // While the Leases are still renewed. Afterwards, Kubernetes is busy with 500 failed nodes and their pods.
    let namespace = namespace_of("scale");
    deletion::check(cluster, &audit, &namespace)?;
    cluster.wait(STEP_MAX, &["delete", "namespace", &namespace])
}

fn create(cluster: &Cluster, objects: impl Iterator<Item = Value>) -> anyhow::Result<()> {
    let documents: Vec<String> = objects.map(|object| object.to_string()).collect();
    let command = ["create", "--validate=false", "--filename=-"];
    documents.chunks(BATCH).try_for_each(|batch| cluster.feed(&command, batch.join("\n").as_bytes()))
}

/// The lines that kubectl prints for objects, once `is_done` accepts them.
fn poll(cluster: &Cluster, args: &[&str], is_done: impl Fn(&[&str]) -> bool) -> anyhow::Result<String> {
    wait::pausing(Duration::from_secs(2)).until_some(
        STEP_MAX,
        &format!("did `kubectl {}` show the result", args.join(" ")),
        || {
            let text = shell::read(&mut cluster.kubectl(STEP_MAX, args))?;
            Ok(is_done(&Vec::from_iter(text.lines())).then_some(text))
        },
    )
}

/// Creates real volumes, and a PersistentVolume for each.
fn create_volumes(cluster: &Cluster) -> anyhow::Result<()> {
    let selector = |batch: usize| format!("--selector={}={batch}", objects::BATCH_LABEL);
    for batch in 0..VOLUMES / BATCH {
        let numbers = batch * BATCH..(batch + 1) * BATCH;
        create(cluster, numbers.clone().map(|number| objects::volume(number, batch)))?;
        let handles = r#"--output=jsonpath={range .items[*]}{.status.volumeHandle}{"\n"}{end}"#;
        let get = ["get", "volumes.holdfast.io", "--namespace", NAMESPACE, &selector(batch), handles];
        let is_ready = |lines: &[&str]| lines.iter().filter(|handle| !handle.is_empty()).count() == BATCH;
        let handles = poll(cluster, &get, is_ready)?;
        let pairs = numbers.zip(handles.lines());
        create(cluster, pairs.map(|(number, handle)| objects::persistent_volume(number, batch, handle)))?;
    }
    // Kubernetes works through them in order, and binds no claim before it is done.
    let phases = r#"--output=jsonpath={range .items[*]}{.status.phase}{"\n"}{end}"#;
    let get = ["get", "persistentvolumes", &selector(VOLUMES / BATCH - 1), phases];
    poll(cluster, &get, |lines| lines.iter().all(|phase| *phase == "Available")).map(drop)
}

/// Gives each simulated node a copy of the pods that a real one has.
fn create_pods(cluster: &Cluster) -> anyhow::Result<()> {
    for part in [Part::Agent, Part::Client, Part::Driver] {
        let name = ours::pod(cluster, part)?.name;
        let real = cluster.ask(&["get", "pod", &name, "--namespace", NAMESPACE, "--output=json"])?;
        let real: Value = serde_json::from_str(&real)?;
        create(cluster, (0..NODES).map(|node| objects::pod(&real, part.component(), node)))?;
    }
    Ok(())
}

/// Keeps the simulated nodes Ready until the sender is dropped.
fn renew_leases(cluster: &Cluster, stopped: &Receiver<()>) -> anyhow::Result<()> {
    loop {
        let (began, now) =
            (Instant::now(), shell::read(shell::program("date").args(["--utc", "+%FT%T.%6NZ"]))?);
        let leases: String =
            (0..NODES).map(|node| format!("{}\n", objects::lease(node, now.trim()))).collect();
        cluster.feed(&["apply", "--server-side", "--validate=false", "--filename=-"], leases.as_bytes())?;
        if stopped.recv_timeout(HEARTBEAT.saturating_sub(began.elapsed())) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

/// The time from creating a claim until it is bound, including two starts of kubectl.
fn bind(cluster: &Cluster, number: usize) -> anyhow::Result<Duration> {
    let (namespace, name, began) = (namespace_of("scale"), format!("data-{number}"), Instant::now());
    create(cluster, std::iter::once(objects::claim(&namespace, &name)))?;
    let bound = ["wait", "pvc", &name, "--namespace", &namespace, "--for=jsonpath={.status.phase}=Bound"];
    cluster.wait(STEP_MAX, &bound).map(|()| began.elapsed())
}

/// The largest resident size that either operator has had, in MiB.
fn peak_memory(cluster: &Cluster) -> anyhow::Result<u64> {
    let peak = |pod: &ours::Pod| -> anyhow::Result<u64> {
        let status = ours::run_in(cluster, Part::Operator, pod, "cat /proc/1/status")?;
        ensure!(status.starts_with("Name:\tholdfast"), "process 1 of {} is not the operator", pod.name);
        Ok(number_after(&status, "VmHWM:")?.div_ceil(1024))
    };
    let peaks = ours::pods(cluster, Part::Operator)?.iter().map(peak).collect::<anyhow::Result<Vec<_>>>()?;
    peaks.into_iter().max().context("no operator is ready")
}

/// The number of reconciles since the leading operator started.
fn reconciles(cluster: &Cluster) -> anyhow::Result<u64> {
    let leader = ours::leading_operator(cluster)?.context("no operator leads")?;
    let url = format!("/api/v1/namespaces/{NAMESPACE}/pods/{}:7490/proxy/metrics", leader.name);
    number_after(&cluster.ask(&["get", "--raw", &url])?, "holdfast_operator_reconciles_total")
}

fn number_after(text: &str, name: &str) -> anyhow::Result<u64> {
    let word = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(word.with_context(|| format!("{name} is missing"))?.parse()?)
}
