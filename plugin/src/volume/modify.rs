//! `holdfast volume set` and `volume resize`, which are spellings of one request, as is `policy set`.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use serde::Serialize;
use status::admin::{AdminAnswer, JobReport};
use status::modify::ModifyVolume;
use status::volume::VolumeReport;
use types::{ByteSize, NewSize, OptionKind, VOLUME_OPTIONS, VolumeChanges, VolumeOption, block};

use super::claims::Expansion;
use super::find;
use crate::args::VolumeTarget;
use crate::job::follow;
use crate::output::{note, print_line};
use crate::policy::policy;
use crate::server::{Server, UNEXPECTED, print_json};
use crate::text::escaped;

/// The output of `volume set --json`.
#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    volume: VolumeReport,
    /// The values of all options.
    options: BTreeMap<&'static str, String>,
    /// The job that converts existing data, if the request has started one.
    job: Option<JobReport>,
}

/// Sends the request, and returns the job that converts existing data, if there is one.
pub(crate) async fn send(server: &Server, request: ModifyVolume) -> anyhow::Result<Option<JobReport>> {
    match status::modify::send(request, |request| server.ask(request)).await? {
        AdminAnswer::Job(job) => Ok(Some(job)),
        AdminAnswer::Done => Ok(None),
        _ => bail!(UNEXPECTED),
    }
}

/// Makes the changes, if there are any. Returns the volume as it is afterward, and the job that converts its data.
pub(super) async fn modify(
    server: &Server,
    target: &VolumeTarget,
    mut changes: BTreeMap<String, String>,
    size: Option<NewSize>,
) -> anyhow::Result<(VolumeReport, Option<JobReport>)> {
    let mut expansion = None;
    if let Some(size) = size {
        expansion = Expansion::check(server, target, size).await?;
        if expansion.is_none() {
            changes.insert(VolumeChanges::SIZE.to_owned(), size.text());
        }
    }
    let mut job = None;
    if !changes.is_empty() {
        let request = ModifyVolume::new(&target.name, changes);
        job = send(server, ModifyVolume { bypass_kubernetes: target.bypass_kubernetes, ..request }).await?;
    }
    if let Some(expansion) = expansion {
        return Ok((expansion.run().await?, job));
    }
    let name = server.volume(&target.name).await?;
    let missing =
        || format!("volume {name} does not exist; {} shows the volumes", server.command("volume list"));
    let volume = find(server, &name).await?.with_context(missing)?;
    if volume.block && size.is_some() && server.kubernetes().is_none() {
        explain_growth(&volume);
    }
    Ok((volume, job))
}

/// Says how the device follows a new size. On Kubernetes, the CSI driver takes these steps.
fn explain_growth(volume: &VolumeReport) {
    note(format_args!(
        "to grow the device, run `truncate --size '>{}' MOUNT/{}` where the volume is mounted, and then \
         `losetup --set-capacity DEVICE` on each node that has one",
        block::device_size(volume.size_bytes),
        block::FILE_NAME
    ));
}

/// Prints the size and the changeable options of a volume, and follows its job.
pub(super) async fn show_settings(
    server: &Server,
    (volume, job): (VolumeReport, Option<JobReport>),
    wait: bool,
    json: bool,
) -> anyhow::Result<()> {
    let policy = policy(server, &volume.name).await?;
    let value = |option| status::options::value(option, &volume, &policy);
    if json {
        let options = VOLUME_OPTIONS.iter().map(|option| (option.name, value(option))).collect();
        return print_json(&Shown { volume, options, job });
    }
    print_line(format_args!("{:<20} {}", "size", ByteSize(volume.size_bytes)))?;
    for option in VOLUME_OPTIONS.iter().filter(|option| option.fixed.is_none()) {
        print_line(format_args!("{:<20} {}", option.label(), escaped(&readable(option, value(option)))))?;
    }
    match job {
        Some(job) => follow(server, job, wait).await,
        None => Ok(()),
    }
}

/// A value for people: sizes and rates are rounded.
pub(crate) fn readable(option: &VolumeOption, value: String) -> String {
    match (option.kind, value.parse::<ByteSize>()) {
        (OptionKind::Size, Ok(size)) => size.to_string(),
        (OptionKind::Rate, Ok(size)) => format!("{size}/s"),
        _ => value,
    }
}
