//! `holdfast policy`: shows and changes the storage policy of a volume.

pub(crate) mod single_copy;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::bail;
use local_server::runtime::on_this_thread;
use serde::Serialize;
use status::admin::{AdminAnswer, AdminRequest, JobKind, JobReport, PathRule, Policy};
use status::damage::StoredData;
use status::growth::Growth;
use status::modify::ModifyVolume;
use types::{OptionStorage, VolumeOption, VolumeOptions};

use crate::args::{PolicyArgs, PolicyWhat};
use crate::job::{follow, job_table};
use crate::location;
use crate::output::{print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, time};
use crate::volume::modify::{readable, send};

/// The output of `policy get --json`.
#[derive(Serialize)]
struct Shown<'a> {
    volume: &'a str,
    #[serde(flatten)]
    policy: Policy,
    /// The directories and files with a policy of their own.
    paths: Vec<PathRule>,
    /// The job that is converting existing data.
    job: Option<JobReport>,
}

/// Runs a subcommand of `policy`.
pub fn run(args: &PolicyArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        match &args.what {
            PolicyWhat::Get { volume, json } => get(&server, volume, *json).await,
            PolicyWhat::Set { volume, path: Some(path), options, yes, wait } => {
                single_copy::confirm(&server, volume, Some(path), &options.values, *yes).await?;
                set_path(&server, volume, path, options.values.clone(), *wait).await
            }
            PolicyWhat::Set { volume, path: None, options, yes, wait } => {
                single_copy::confirm(&server, volume, None, &options.values, *yes).await?;
                set(&server, volume, &options.values, *wait).await
            }
            PolicyWhat::Unset { volume, path, yes, wait } => {
                single_copy::confirm(&server, volume, Some(path), &BTreeMap::new(), *yes).await?;
                set_path(&server, volume, path, BTreeMap::new(), *wait).await
            }
            PolicyWhat::History { volume, json } => {
                let jobs = changes(&server, volume).await?;
                if jobs.is_empty() {
                    // Fails for a misspelled name.
                    policy(&server, volume).await?;
                }
                if *json { print_json(&jobs) } else { print(history(&jobs)) }
            }
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// The storage policy of a volume.
pub(crate) async fn policy(server: &Server, volume: &str) -> anyhow::Result<Policy> {
    match server.ask(AdminRequest::Policy { volume: volume.to_string() }).await? {
        AdminAnswer::Policy(policy) => Ok(*policy),
        _ => bail!(UNEXPECTED),
    }
}

async fn paths(server: &Server, volume: &str) -> anyhow::Result<Vec<PathRule>> {
    match server.ask(AdminRequest::PathPolicies { volume: volume.to_string() }).await? {
        AdminAnswer::PathPolicies { rules } => Ok(rules),
        _ => bail!(UNEXPECTED),
    }
}

async fn set(
    server: &Server,
    volume: &str,
    changes: &BTreeMap<String, String>,
    wait: bool,
) -> anyhow::Result<()> {
    let job = send(server, ModifyVolume::new(volume, changes.clone())).await?;
    let (policy, volume) = (policy(server, volume).await?, escaped(volume));
    let has = |names: &[&str]| names.iter().any(|name| changes.contains_key(*name));
    if has(&[VolumeOptions::COMPRESSION, VolumeOptions::DEDUPE]) {
        let Policy { compression, dedupe, .. } = &policy;
        print_line(format_args!("{volume}: new data gets compression {compression} and dedupe {dedupe}"))?;
    }
    if has(&[VolumeOptions::TIER, VolumeOptions::COLD_REDUNDANCY]) {
        let cold = policy
            .cold_redundancy
            .as_ref()
            .map(|cold| format!(", cold redundancy {cold}"))
            .unwrap_or_default();
        let heat = server.command("heat");
        print_line(format_args!("{volume}: tier {}{cold}; {heat} shows where its data is", policy.tier))?;
    }
    for option in other_options().filter(|option| has(&[option.name])) {
        print_line(format_args!("{volume}: {}", option_text(option, &policy)))?;
    }
    match job {
        Some(job) => follow(server, job, wait).await,
        None if has(&[VolumeOptions::REDUNDANCY]) => {
            print_line(format_args!("{volume}: already {}", policy.redundancy))
        }
        None => Ok(()),
    }
}

/// The options that have no column in `policy get`.
fn other_options() -> impl Iterator<Item = &'static VolumeOption> {
    VolumeOption::stored_in(OptionStorage::Volume)
        .filter(|option| !VolumeOptions::NAMES.contains(&option.name))
}

fn option_text(option: &VolumeOption, policy: &Policy) -> String {
    escaped(&format!("{} {}", option.label(), readable(option, policy.value(option))))
}

async fn set_path(
    server: &Server,
    volume: &str,
    path: &str,
    changes: BTreeMap<String, String>,
    wait: bool,
) -> anyhow::Result<()> {
    match send(server, ModifyVolume { path: Some(path.to_owned()), ..ModifyVolume::new(volume, changes) })
        .await?
    {
        Some(job) => follow(server, job, wait).await,
        None => match paths(server, volume).await? {
            rules if rules.is_empty() => {
                print_line(format_args!("{}: no path has a policy", escaped(volume)))
            }
            rules => print(path_table(rules)),
        },
    }
}

fn path_table(rules: Vec<PathRule>) -> Table {
    let mut table = Table::new(&["PATH", "REDUNDANCY", "COMPRESSION", "DEDUPE", "DEVICE CLASS"]);
    for PathRule { path, redundancy, compression, dedupe, device_class } in rules {
        let options = [redundancy, compression, dedupe.map(|dedupe| dedupe.to_string()), device_class];
        table.row(
            [path].into_iter().chain(options.map(|option| option.unwrap_or_else(|| "inherited".into()))),
        );
    }
    table
}

/// The jobs that changed the volume's policy, oldest first.
async fn changes(server: &Server, volume: &str) -> anyhow::Result<Vec<JobReport>> {
    let (volume, (mut jobs, _)) = (server.volume(volume).await?, server.jobs().await?);
    jobs.retain(|job| {
        matches!(
            job.kind,
            JobKind::Redundancy | JobKind::Reduction | JobKind::Tier | JobKind::Options | JobKind::Placement
        ) && job.target == volume
    });
    Ok(jobs)
}

async fn get(server: &Server, volume: &str, json: bool) -> anyhow::Result<()> {
    let (policy, paths) = (policy(server, volume).await?, paths(server, volume).await?);
    let job = changes(server, volume).await?.into_iter().rfind(|job| job.state.is_active());
    if json {
        return print_json(&Shown { volume, policy, paths, job });
    }
    let actual = stored_text(policy.stored.as_ref());
    let others = other_options().filter(|option| policy.value(option) != option.when_unset());
    let others: Vec<_> = others.map(|option| option_text(option, &policy)).collect();
    let Policy {
        redundancy,
        growth,
        compression,
        encryption,
        has_plaintext_attributes,
        dedupe,
        tier,
        cold_redundancy,
        key_version,
        wrapped_by,
        rotation_blocker,
        data_size,
        ..
    } = policy;
    let redundancy = cold_redundancy.map_or(redundancy.clone(), |cold| format!("{redundancy}, cold {cold}"));
    let encryption = crate::key::master_key(key_version, wrapped_by.as_deref())
        .map_or(encryption.clone(), |key| format!("{encryption}, key {key}"));
    let mut table = Table::new(&[
        "VOLUME",
        "REDUNDANCY",
        "COMPRESSION",
        "DEDUPE",
        "ENCRYPTION",
        "TIER",
        "DATA",
        "STORED",
    ]);
    let sizes = data_size
        .map(|size| [size.logical_bytes, size.stored_bytes].map(|bytes| types::ByteSize(bytes).to_string()));
    let [data, stored] = sizes.unwrap_or_else(|| ["-".into(), "-".into()]);
    table.row([
        volume.to_string(),
        redundancy,
        compression,
        dedupe.to_string(),
        encryption,
        tier,
        data,
        stored,
    ]);
    print(table)?;
    if !others.is_empty() {
        print_line(format_args!("\n{}", others.join(", ")))?;
    }
    match growth {
        Some(Growth::Automatic { obstacle: Some(why), .. }) => {
            print_line(format_args!("\nit cannot get the copies that the nodes allow: {why}"))?;
        }
        Some(Growth::Automatic { .. }) => {
            print_line(format_args!(
                "\nnobody chose its redundancy, so it gets more copies as the cluster grows"
            ))?;
        }
        _ => {}
    }
    if has_plaintext_attributes {
        print_line(format_args!(
            "\nits symlink targets and extended attributes are not encrypted, because it predates that feature; copy the files \
             to a new volume to encrypt them"
        ))?;
    }
    if let Some(blocker) = rotation_blocker {
        print_line(format_args!("\n{}", blocker.message))?;
    }
    print(format_args!("\n{actual}"))?;
    if !paths.is_empty() {
        print(format_args!("\n{}", path_table(paths)))?;
    }
    job.map_or(Ok(()), |job| print(format_args!("\n{}", job_table(&[job]))))
}

/// How and where a volume's data is actually stored, beside what its policies want.
fn stored_text(stored: Option<&StoredData>) -> String {
    let Some(stored) = stored else { return "not checked: how the existing data is stored\n".to_owned() };
    let mut table = Table::new(&["STORED AS", "FEWEST COPIES", "WANTED", "CHECKED"]);
    let places =
        stored.redundancies.iter().map(String::as_str).chain(stored.has_offloaded.then_some("bucket"));
    let places = places.collect::<Vec<_>>().join(", ");
    table.row([
        if places.is_empty() { "-".to_owned() } else { places },
        stored.fewest_copies.map_or("-".to_owned(), |copies| copies.to_string()),
        stored.wanted_copies.to_string(),
        time(stored.checked_at),
    ]);
    let notes = [
        stored.damage.as_ref().map(|damage| escaped(&format!("{damage}; `holdfast fsck` lists the files"))),
        stored.is_below_policy.then(|| {
            "some data has a lower redundancy than the policy, and no job is converting it".to_owned()
        }),
        (!stored.is_current).then(|| "the disks have changed since that check".to_owned()),
    ];
    let mut text = notes.into_iter().flatten().fold(table.to_string(), |text, note| text + &note + "\n");
    if let Some(location) = stored.location.as_ref().filter(|location| location.stored_bytes > 0) {
        text += &format!("\n{}", location::table(location));
    }
    location::notes(stored).iter().fold(text, |text, note| text + &escaped(note) + "\n")
}

fn history(jobs: &[JobReport]) -> Table {
    let mut table = Table::new(&["TIME", "JOB", "BY", "ACTION"]);
    for job in jobs {
        for event in &job.history {
            table.row([time(event.at), job.id.to_string(), event.by.clone(), event.action.clone()]);
        }
    }
    table
}
