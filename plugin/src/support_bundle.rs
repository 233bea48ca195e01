//! `holdfast support-bundle`: one archive with everything that is needed to diagnose an installation.
//!
//! It reads only the sources that are named here and in `operator::bundle`. It never walks the data directory, which contains
//! private keys and file data.

mod archive;

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use admin_api::routes;
use anyhow::{Context, ensure};
use clock::{Clock, SystemClock};
use local_server::data_dir::{Found, inspect};
use local_server::runtime::on_this_thread;
use operator::bundle::{Content, LOG_BYTES_MAX, LOG_LINES_MAX};
use serde_json::json;
use types::ByteSize;

use self::archive::Archive;
use crate::args::SupportBundleArgs;
use crate::doctor::{Diagnosis, answer, applicable, diagnose, for_people};
use crate::output::print_line;
use crate::server::Server;
use crate::text::sentence;
use crate::text::{count, escaped};

/// The lists of the API that a bundle contains.
const LISTS: [&str; 4] = ["jobs", "sessions", "snapshots", "history"];

/// The log files of docs/install/several-machines.md.
const USUAL_LOGS: [&str; 3] =
    ["/var/log/holdfast/metadata.log", "/var/log/holdfast/agent.log", "/var/log/holdfast/client.log"];

/// The command prints this many of the missing sources.
const PRINTED_MAX: usize = 10;

/// Writes the archive. A source that cannot be read is listed, and is no error.
pub fn run(args: &SupportBundleArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    let now = SystemClock::new().now().secs().unsigned_abs();
    let [year, month, day, hour, minute, second] = types::calendar(now);
    let name = format!("holdfast-support-{year}{month:02}{day:02}-{hour:02}{minute:02}{second:02}");
    let file = args.file.clone().unwrap_or_else(|| format!("{name}.tar.zst").into());
    let mut archive = Archive::create(&file, name, now)?;
    on_this_thread()?.block_on(collect(&server, args, &mut archive))?;
    let written = archive.finish()?;
    let (files, size) = (count(written.files, "file"), ByteSize(written.bytes));
    print_line(escaped(&format!("{}: {files}, {size}", file.display())))?;
    for line in written.missing.iter().take(PRINTED_MAX) {
        print_line(format_args!("missing: {line}"))?;
    }
    if written.missing.len() > PRINTED_MAX {
        print_line(format_args!(
            "missing: {} more; see missing.txt in the archive",
            written.missing.len() - PRINTED_MAX
        ))?;
    }
    print_line(
        "The bundle has no Secrets, keys or file contents, but it names nodes, claims and some files. Review it before you share it.",
    )?;
    Ok(ExitCode::SUCCESS)
}

async fn collect(server: &Server, args: &SupportBundleArgs, archive: &mut Archive) -> anyhow::Result<()> {
    let Diagnosis { overview, unreachable, findings, causes } = diagnose(server).await;
    archive.add("version.txt", Ok(Content::Text(format!("holdfast {}\n", env!("CARGO_PKG_VERSION")))))?;
    archive.add("findings.txt", Ok(Content::Text(for_people(&applicable(server), &causes))))?;
    archive.add("findings.json", Ok(Content::Document(json!(findings))))?;
    if let Some(why) = unreachable {
        archive.add("status/", Err(why))?;
    } else {
        archive.add("status/overview.json", Ok(Content::Document(json!(overview))))?;
        let lists = LISTS
            .map(|list| async move { answer(server.fetch(&format!("/api/v1/{list}?limit=5000"))).await });
        for (list, read) in LISTS.iter().zip(futures_util::future::join_all(lists).await) {
            archive.add(&format!("status/{list}.json"), read.map(Content::Document))?;
        }
        if server.data().is_some() {
            archive
                .add("metrics/process.txt", answer(server.get(routes::METRICS)).await.map(Content::Text))?;
        }
    }
    if let Some(tunnel) = server.kubernetes() {
        match answer(tunnel.client()).await {
            Ok(client) => {
                operator::bundle::collect(&client, tunnel.namespace(), &mut |path, read| {
                    archive.add(path, read)
                })
                .await?
            }
            Err(why) => archive.add("resources/, logs/ and metrics/", Err(why))?,
        }
    }
    let mut add =
        |path: &str, read: anyhow::Result<Content>| archive.add(path, read.map_err(|error| sentence(&error)));
    let mut logs = args.log.clone();
    if let Some(data) = server.data() {
        add("cluster.json", identity(data))?;
        if logs.is_empty() {
            logs.extend(USUAL_LOGS.iter().map(PathBuf::from).filter(|log| log.exists()));
            add("logs/journal.log", journal().context("cannot read the journal; name log files with --log"))?;
        }
    }
    for (number, log) in (1..).zip(&logs) {
        let path = format!("logs/{number}-{}", log.file_name().unwrap_or_default().to_string_lossy());
        add(&path, tail(log).with_context(|| format!("cannot read {}", log.display())))?;
    }
    Ok(())
}

fn identity(data: &Path) -> anyhow::Result<Content> {
    match inspect(data)? {
        Found::Ours(identity) => Ok(Content::Document(serde_json::to_value(identity)?)),
        Found::Blank => anyhow::bail!("the data directory is empty"),
    }
}

fn journal() -> anyhow::Result<Content> {
    let mut command = Command::new("journalctl");
    command.args(["--quiet", "--unit=holdfast*", "--output=short-iso", &format!("--lines={LOG_LINES_MAX}")]);
    let output = command.output().context("cannot run journalctl")?;
    ensure!(!output.stdout.is_empty(), "it has no entries of the units holdfast* that this user may read");
    Ok(Content::Text(String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// The last whole lines of a log. A disk file or a backup that is named by mistake is refused.
fn tail(log: &Path) -> anyhow::Result<Content> {
    let metadata = std::fs::metadata(log)?;
    ensure!(metadata.is_file(), "it is not a regular file");
    let (mut file, mut bytes) = (File::open(log)?, Vec::new());
    let start = file.seek(SeekFrom::Start(metadata.len().saturating_sub(LOG_BYTES_MAX)))?;
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    ensure!(!bytes.contains(&0), "it is not a text file");
    Ok(Content::Text(
        String::from_utf8_lossy(&bytes).split_inclusive('\n').skip(usize::from(start > 0)).collect(),
    ))
}
