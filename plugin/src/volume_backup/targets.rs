//! `holdfast backup target` and `create-key`.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use status::volume_backup::{
    Operation, Outcome, TargetReport, TargetSpec, VolumeBackupAnswer, VolumeBackupRequest,
};
use types::ByteSize;

use super::source::on_worker;
use super::{ask, print_fields, report, warn};
use crate::args::{AddTargetArgs, Lock, TargetWhat};
use crate::confirm::Question;
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{count, escaped, span, time};

const KEEP_THE_KEY: &str = "keep a copy of the backup key outside this cluster, for example in a password manager: \
                            without it, no backup can be restored";

/// Writes a new key. It is durable on return.
pub(super) fn create_key(path: &Path) -> anyhow::Result<()> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).context("cannot generate a key")?;
    let text: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("cannot create {}", path.display()))?;
    let written = writeln!(file, "{text}")
        .and_then(|()| file.sync_all())
        .and_then(|()| File::open(std::path::absolute(path)?.parent().unwrap_or(Path::new("/")))?.sync_all());
    if written.is_err() {
        let _ = std::fs::remove_file(path);
    }
    written.with_context(|| format!("cannot write {}", path.display()))?;
    print_line(format_args!("created {}", escaped(&path.to_string_lossy())))?;
    warn(KEEP_THE_KEY);
    Ok(())
}

pub(super) async fn run(server: &Server, what: &TargetWhat) -> anyhow::Result<()> {
    ensure!(
        server.kubernetes().is_none() || matches!(what, TargetWhat::List { .. } | TargetWhat::Show { .. }),
        "on Kubernetes, the chart value cluster.backupTargets lists the targets; change it with `helm upgrade`"
    );
    match what {
        TargetWhat::Add(args) => add(server, args).await,
        TargetWhat::List { json } => {
            let targets = report(server).await?.targets;
            if *json { print_json(&targets) } else { print(table(&targets)) }
        }
        TargetWhat::Show { name, json } => show(&find(server, name).await?, *json),
        TargetWhat::Set { name, lock, bandwidth, read_only, yes, json } => {
            let mut spec = find(server, name).await?.spec;
            spec.read_only = read_only.unwrap_or(spec.read_only);
            spec.bandwidth_bytes = bandwidth.map_or(spec.bandwidth_bytes, |rate| rate.0);
            if let Some(Lock(seconds)) = *lock {
                if seconds > spec.lock_seconds {
                    confirm_lock(seconds, *yes)?;
                }
                spec.lock_seconds = seconds;
            }
            probe(server, &spec).await?;
            show(&put(server, spec, true).await?, *json)
        }
        TargetWhat::Remove { name } => {
            let spec = find(server, name).await?.spec;
            ask(server, VolumeBackupRequest::RemoveTarget { name: name.clone() }).await?;
            let locks = spec.lock_seconds.map_or("", |_| ", but their locks are no longer renewed");
            print_line(escaped(&format!("{name}: removed; its backups stay in {}{locks}", spec.store.bucket)))
        }
    }
}

async fn add(server: &Server, args: &AddTargetArgs) -> anyhow::Result<()> {
    let mut store = crate::bucket::store_spec(&args.store)?.context("give --bucket")?;
    for path in [&mut store.credentials, &mut store.ca, &mut store.proxy_credentials].into_iter().flatten() {
        *path = absolute(path)?;
    }
    let spec = TargetSpec {
        name: args.name.clone(),
        store,
        key_file: absolute(&args.backup_key)?,
        lock_seconds: args.lock.and_then(|Lock(seconds)| seconds),
        bandwidth_bytes: args.bandwidth.and_then(|rate| rate.0),
        read_only: args.read_only,
        owner: None,
    };
    // The test writes to the bucket, so a request that would be refused afterwards is refused first.
    let is_taken = |target: &TargetReport| target.spec.name == spec.name && target.spec != spec;
    ensure!(
        args.replace || !report(server).await?.targets.iter().any(is_taken),
        "target {} exists with other settings; add --replace to change them",
        spec.name
    );
    confirm_lock(spec.lock_seconds, args.yes)?;
    let existed = probe(server, &spec).await?;
    let target = put(server, spec, args.replace).await?;
    target.problems.iter().for_each(warn);
    if !existed {
        warn(KEEP_THE_KEY);
    }
    if args.json {
        return print_json(&target);
    }
    let next = match existed {
        true => format!("{} shows its backups", server.command("backup list")),
        false => format!("next, run {}", server.command("backup plan create NAME --volume VOLUME")),
    };
    print_line(escaped(&format!("{}: {} works; {next}", args.name, target.spec.store.bucket)))
}

fn confirm_lock(seconds: Option<u64>, yes: bool) -> anyhow::Result<()> {
    let Some(seconds) = seconds else { return Ok(()) };
    let text = format!(
        "With this lock, nobody can delete a backup from the bucket for up to {}, not even the bucket's owner. Continue?",
        span(2 * seconds)
    );
    Question::new(text).ask(yes)
}

/// Has the worker test the settings. Returns whether the prefix was in use for backups already.
async fn probe(server: &Server, spec: &TargetSpec) -> anyhow::Result<bool> {
    let operation = Operation::Probe { spec: Box::new(spec.clone()) };
    let Outcome::Probed(probed) = on_worker(server, "testing the bucket", operation).await? else {
        bail!(UNEXPECTED)
    };
    probed.warnings.iter().for_each(warn);
    Ok(probed.existed)
}

async fn put(server: &Server, spec: TargetSpec, replace: bool) -> anyhow::Result<TargetReport> {
    let bandwidth = spec.bandwidth_bytes;
    match ask(server, VolumeBackupRequest::PutTarget { spec: Box::new(spec), replace }).await? {
        VolumeBackupAnswer::Target(target) if target.spec.bandwidth_bytes != bandwidth => {
            bail!(
                "the target is stored without its bandwidth, because the server is too old; upgrade it, and set that again"
            )
        }
        VolumeBackupAnswer::Target(target) => Ok(*target),
        _ => bail!(UNEXPECTED),
    }
}

/// The target with this name.
pub async fn find(server: &Server, name: &str) -> anyhow::Result<TargetReport> {
    report(server).await?.targets.into_iter().find(|target| target.spec.name == name).with_context(|| {
        format!("target {name} does not exist; {} shows the targets", server.command("backup target list"))
    })
}

fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(path).with_context(|| format!("invalid path {path:?}"))
}

fn lock_text(spec: &TargetSpec) -> String {
    match spec.lock_seconds {
        _ if spec.read_only => "read-only".to_owned(),
        Some(seconds) => span(seconds),
        None => "none".to_owned(),
    }
}

fn size_text(target: &TargetReport) -> String {
    match (target.stored_bytes.map(ByteSize), target.expired_bytes) {
        (None, _) => String::new(),
        (Some(size), 0) => size.to_string(),
        (Some(size), expired) => {
            format!("{size}, of which {} has expired and cannot be removed yet", ByteSize(expired))
        }
    }
}

fn table(targets: &[TargetReport]) -> Table {
    let mut table = Table::new(&["TARGET", "BUCKET", "LOCK", "STATE", "VERIFIED", "SIZE", "NOTE"]);
    for target in targets {
        let damage = (target.damaged_backups > 0).then(|| count(target.damaged_backups, "damaged backup"));
        let risk = target.is_at_risk().then(|| "at risk; `target show` says why".to_owned());
        table.row([
            target.spec.name.clone(),
            target.spec.store.bucket.clone(),
            lock_text(&target.spec),
            target.state.to_string(),
            target.last_verified.map_or("-".to_owned(), time),
            target.stored_bytes.map_or("-".to_owned(), |bytes| ByteSize(bytes).to_string()),
            target.message.clone().or(damage).or(risk).unwrap_or("-".to_owned()),
        ]);
    }
    table
}

fn show(target: &TargetReport, json: bool) -> anyhow::Result<()> {
    if json {
        return print_json(target);
    }
    let (spec, store) = (&target.spec, &target.spec.store);
    let path = |path: &PathBuf| path.display().to_string();
    let fields = [
        ("target", spec.name.clone()),
        (
            "state",
            target.message.iter().fold(target.state.to_string(), |state, why| format!("{state}: {why}")),
        ),
        ("bucket", store.bucket.clone()),
        ("endpoint", store.endpoint.clone().unwrap_or_default()),
        ("region", store.region.clone().unwrap_or_default()),
        ("credentials", store.credentials.as_ref().map_or("web identity".to_owned(), path)),
        ("CA", store.ca.as_ref().map(path).unwrap_or_default()),
        ("proxy", store.proxy.clone().unwrap_or_default()),
        ("backup key", path(&spec.key_file)),
        ("size", size_text(target)),
        ("bandwidth", spec.bandwidth_bytes.map(|rate| format!("{}/s", ByteSize(rate))).unwrap_or_default()),
        ("lock", lock_text(spec)),
        ("locked until", target.locked_until.map(time).unwrap_or_default()),
        ("last verified", target.last_verified.map(time).unwrap_or_default()),
        ("managed by", spec.owner.clone().unwrap_or_default()),
    ];
    let problems = target.problems.iter().map(|problem| ("warning", problem.to_string()));
    print_fields(
        fields.into_iter().chain(problems).chain(target.warnings.iter().map(|note| ("note", note.clone()))),
    )
}
