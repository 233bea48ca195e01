//! The online check: asks a running server which files and snapshots cannot be read in full.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use doctor::fsck::{Findings, for_people, online};
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest, CheckPage, FaultyFile};
use uuid::Uuid;

use crate::args::FsckArgs;
use crate::output::print;
use crate::progress::StatusLine;
use crate::server::{Server, print_json};

/// How long the server may take to name files that it knows already.
const KNOWN_PATIENCE: Duration = Duration::from_secs(5);

/// `holdfast fsck` of a running server.
pub fn fsck(args: &FsckArgs) -> anyhow::Result<ExitCode> {
    let checked = on_this_thread()?.block_on(all(&Server::of(&args.server)?, None))?;
    report(&online::findings(checked), args.json)
}

/// Prints the result of `holdfast fsck`. The exit code is 0 if all is well, and 1 if not.
pub fn report(findings: &Findings, json: bool) -> anyhow::Result<ExitCode> {
    if json { print_json(findings) } else { print(for_people(findings)) }?;
    Ok(if findings.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks everything, and returns the sum of all pages. With `without_disk`, it predicts the result of retiring that disk.
pub async fn all(server: &Server, without_disk: Option<Uuid>) -> anyhow::Result<CheckPage> {
    let (mut sum, line) = (CheckPage { is_extended: true, ..CheckPage::default() }, StatusLine::start());
    let mut cursor = None;
    loop {
        let answer = server.ask(AdminRequest::Check { cursor, extended: true, without_disk }).await;
        let AdminAnswer::Checked(page) = answer.context("cannot check the files")? else {
            bail!("cannot check the files: unexpected answer from the server");
        };
        sum.extents += page.extents;
        sum.degraded += page.degraded;
        sum.unreadable += page.unreadable;
        sum.offloaded += page.offloaded;
        sum.blobs += page.blobs;
        sum.damaged_blobs += page.damaged_blobs;
        sum.is_bucket_checked |= page.is_bucket_checked && sum.skipped.is_empty();
        sum.is_extended &= page.is_extended;
        sum.may_have_unknown_disks |= page.may_have_unknown_disks;
        sum.files.extend(page.files);
        sum.snapshots.extend(page.snapshots);
        sum.backups.extend(page.backups);
        sum.may_return.extend(page.may_return);
        sum.skipped.extend(page.skipped);
        cursor = page.next;
        if cursor.is_none() {
            return Ok(sum);
        }
        line.show(&match sum.extents {
            0 => format!("checking the bucket: {} blobs so far", sum.blobs),
            extents => format!("checking files: {extents} extents so far"),
        });
    }
}

/// The first few files that the leader knows to be unreadable. Empty if the server is older, or does not show them to this user.
pub async fn known_files(server: &Server) -> Vec<FaultyFile> {
    match tokio::time::timeout(KNOWN_PATIENCE, server.ask(AdminRequest::DamagedFiles)).await {
        Ok(Ok(AdminAnswer::Checked(page))) => page.files,
        _ => Vec::new(),
    }
}
