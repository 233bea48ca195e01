//! `holdfast cert status`, `rotate-ca` and `forget`.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use status::admin::{AdminAnswer, AdminRequest};
use status::ca::{CaReport, CaRequest};

use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, span, time};

const POLL: Duration = Duration::from_millis(500);

/// How long the command follows a rotation while no leader answers.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// How long a rotation makes no progress before the command names the way out.
const HINT_AFTER: Duration = Duration::from_secs(15);

async fn send(server: &Server, request: CaRequest) -> anyhow::Result<CaReport> {
    match server.ask(AdminRequest::Ca(request)).await? {
        AdminAnswer::Ca(report) => Ok(report),
        _ => bail!(UNEXPECTED),
    }
}

/// The beginning of a fingerprint.
fn short(fingerprint: Option<&String>) -> String {
    fingerprint.map_or("-".to_owned(), |text| text.chars().take(16).collect())
}

/// Prints the CA and the certificate of each member.
pub async fn status(server: &Server, json: bool) -> anyhow::Result<()> {
    let report = send(server, CaRequest::Status).await?;
    if json {
        return print_json(&report);
    }
    if !report.state.authorities.is_empty() {
        let rotation = report.progress().unwrap_or_else(|| "no rotation is running".to_owned());
        print_line(escaped(&format!("CA {}; {rotation}", short(report.state.authorities.first()))))?;
    }
    let mut table = Table::new(&["NODE", "ROLE", "RENEWAL", "CA", "EXPIRES", "HEARD"]);
    for member in report.members {
        let certificate = member.certificate.filter(|certificate| certificate.expires > 0);
        table.row([
            member.node,
            member.role,
            if member.automatic { "automatic" } else { "manual" }.to_owned(),
            short(certificate.as_ref().and_then(|certificate| certificate.signed_by.as_ref())),
            certificate.map_or("-".to_owned(), |certificate| time(certificate.expires)),
            member.age_seconds.map_or("-".to_owned(), |age| format!("{} ago", span(age))),
        ]);
    }
    print(table)
}

/// Starts a rotation unless one is running, and follows it to its end if `wait` is set.
pub async fn rotate(server: &Server, wait: bool) -> anyhow::Result<()> {
    let mut report = send(server, CaRequest::Rotate).await?;
    let continues =
        format!("the rotation continues in the background; {} shows it", server.command("cert status"));
    if !wait {
        return print_line(continues);
    }
    let (mut shown, mut hint_at, mut answered) = (String::new(), None, Instant::now());
    while let Some(progress) = report.progress() {
        if progress != shown {
            print_line(escaped(&progress))?;
            (shown, hint_at) = (progress, Some(Instant::now() + HINT_AFTER));
        }
        if let Some(away) = report.unconfirmed().find(|member| member.is_away())
            && hint_at.take_if(|at| *at <= Instant::now()).is_some()
        {
            let forget = server.command(&format!("cert forget {}", away.node));
            note(escaped(&format!(
                "start the processes of {}, or continue without them: {forget}",
                away.node
            )));
        }
        tokio::time::sleep(POLL).await;
        match send(server, CaRequest::Status).await {
            Ok(now) => (report, answered) = (now, Instant::now()),
            Err(_) if answered.elapsed() < OUTAGE_MAX => {}
            Err(error) => return Err(error).context(continues),
        }
    }
    let signer = short(report.state.authorities.first());
    print_line(format_args!("rotated: all members trust only CA {signer}; replace your backup of the CA"))
}

/// Forgets the absent processes of a node.
pub async fn forget(server: &Server, node: &str) -> anyhow::Result<()> {
    send(server, CaRequest::Forget { node: node.to_owned() }).await?;
    print_line(format_args!("forgot the processes of {node} that are not running"))
}
