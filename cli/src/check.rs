//! The online check: asks a running server which files and snapshots cannot be read in full.

use anyhow::{Context, bail};
use status::admin::{AdminAnswer, AdminRequest, CheckPage};
use uuid::Uuid;

use crate::progress::StatusLine;
use crate::server::Server;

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
        line.show(&format!("checking files: {} extents so far", sum.extents));
    }
}
