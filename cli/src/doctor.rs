//! `holdfast doctor`: gathers the facts, runs the checks of the crate `doctor`, and prints their findings.

#[cfg(test)]
mod tests;

use std::process::ExitCode;
use std::time::Duration;

use ::doctor::kubernetes::Kubernetes;
use ::doctor::{CHECKS, Facts, INCOMPLETE, examine};
use clock::{Clock, SystemClock};
use daemon::routes::SESSIONS;
use daemon::runtime::on_this_thread;
use status::SessionReport;
use status::api::List;
use status::finding::{Finding, Severity};
use status::overview::{Overview, Platform};
use status::problem::Code;
use status::text::{count, listed, shell_word};

use crate::advice::{keep_context, keep_context_in_text};
use crate::args::DoctorArgs;
use crate::output::{note, print};
use crate::server::{Server, print_json};
use crate::text::escaped;
use crate::text::sentence;

/// How long the server may take for one answer.
const PATIENCE: Duration = Duration::from_secs(25);

/// The exit code for failures. An error gets it too, because 1 stands for mere warnings.
const FAILURES: u8 = 2;

/// The most stalled files that a finding names. `session list` has more.
const STALLED_MAX: usize = 5;

/// The result of all checks.
pub(crate) struct Diagnosis {
    /// The overview, or an empty one that says why there is none.
    pub overview: Overview,
    /// Why the server did not answer at all, if so.
    pub unreachable: Option<String>,
    pub findings: Vec<Finding>,
}

/// Prints the findings. The exit code is 0 without any, 1 for warnings, and 2 for failures.
pub fn run(args: &DoctorArgs) -> ExitCode {
    ExitCode::from(match report(args) {
        Ok(None) => 0,
        Ok(Some(Severity::Warning)) => 1,
        Ok(Some(Severity::Failure)) => FAILURES,
        Err(error) => {
            note(sentence(&error));
            FAILURES
        }
    })
}

fn report(args: &DoctorArgs) -> anyhow::Result<Option<Severity>> {
    let server = Server::of(&args.server)?;
    let mut checks = applicable(&server);
    if let Some(name) = args.check.iter().find(|name| !checks.contains(&name.as_str())) {
        anyhow::bail!("the check {name} applies only on Kubernetes; run it without --data");
    }
    checks.retain(|check| args.check.is_empty() || args.check.iter().any(|name| name == check));
    let runtime = on_this_thread()?;
    let Diagnosis { overview, mut findings, .. } = runtime.block_on(diagnose(&server));
    runtime.block_on(name_files(&server, &overview, &mut findings));
    runtime.block_on(name_stalled_files(&server, &overview, &mut findings));
    let not_checked = checks.contains(&"readability").then(|| readability_gap(&overview)).flatten();
    findings.retain(|found| {
        args.check.is_empty() || args.check.contains(&found.check) || found.check == INCOMPLETE
    });
    let mut notes = if checks.contains(&"mounts") { ::doctor::notes(&overview) } else { Vec::new() };
    if checks.contains(&"replica-lag") {
        notes.extend(::doctor::replica_notes(&overview));
    }
    match args.json {
        true => print_json(&serde_json::json!({
            "checks": checks, "findings": findings, "not_checked": not_checked, "notes": notes,
        }))?,
        false => {
            let gap = not_checked.map(|what| format!("not checked: {what}\n")).unwrap_or_default();
            let notes: String = notes.iter().map(|note| format!("note: {}\n", escaped(note))).collect();
            print(gap + &notes + &for_people(&checks, &findings))?;
        }
    }
    Ok(findings.iter().map(|finding| finding.severity).max())
}

/// Adds the first few files to each finding about a damaged volume. A support bundle does without them.
async fn name_files(server: &Server, overview: &Overview, findings: &mut [Finding]) {
    let all = overview.report.as_ref().and_then(|report| report.data.readability.as_ref());
    let Some(all) = all.filter(|all| !all.volumes.is_empty()) else { return };
    let files = crate::check::known_files(server).await;
    for damage in &all.volumes {
        let summary = damage.to_string();
        let paths =
            files.iter().filter(|file| file.volume == damage.volume).filter_map(|file| file.path.as_ref());
        let paths = listed(paths);
        if let Some(finding) =
            findings.iter_mut().find(|finding| finding.summary == summary && !paths.is_empty())
        {
            finding.cause = format!("{}; among the files: {paths}", finding.cause);
        }
    }
}

/// Adds the first few stalled files of each mount to the findings about late holders of its claim.
async fn name_stalled_files(server: &Server, overview: &Overview, findings: &mut [Finding]) {
    if findings.iter().all(|finding| finding.code != Code::LateLeaseHolder) {
        return;
    }
    let sessions: Vec<SessionReport> = answer(server.fetch(SESSIONS)).await.unwrap_or_default();
    for holder in crate::session::late_holders(&sessions) {
        let paths: Vec<&str> =
            holder.stalled.iter().filter_map(|file| file.path.as_deref()).take(STALLED_MAX).collect();
        let claim = overview.claims.iter().find(|claim| claim.volume == holder.volume);
        let Some(claim) = claim.filter(|_| !paths.is_empty()) else { continue };
        for finding in findings.iter_mut() {
            if finding.code == Code::LateLeaseHolder && finding.claims.contains(&claim.title()) {
                finding.cause +=
                    &format!("; among the files of session {}: {}", holder.session, paths.join(", "));
            }
        }
    }
}

/// What the check `readability` could not see. A leader's check takes a moment after each change of the disks, so it is no finding.
fn readability_gap(overview: &Overview) -> Option<String> {
    match overview.report.as_ref().and_then(|report| report.data.readability.as_ref()) {
        Some(all) => all.gap(),
        None => Some(
            "whether all files and snapshots can be read, because no leader of this release has answered"
                .into(),
        ),
    }
}

/// The names of the checks that apply to an installation.
pub(crate) fn applicable(server: &Server) -> Vec<&'static str> {
    let checks = CHECKS.iter().filter(|check| !check.needs_kubernetes || server.kubernetes().is_some());
    checks.map(|check| check.name).collect()
}

/// Awaits an answer of the server, and describes its failure in one line.
pub(crate) async fn answer<T>(request: impl Future<Output = anyhow::Result<T>>) -> Result<T, String> {
    match tokio::time::timeout(PATIENCE, request).await {
        Ok(answer) => answer.map_err(|error| sentence(&error)),
        Err(_) => Err(format!("the server did not answer within {PATIENCE:?}")),
    }
}

/// Runs the checks on whatever can be reached.
pub(crate) async fn diagnose(server: &Server) -> Diagnosis {
    let answered = answer(overview(server)).await;
    let unreachable = answered.as_ref().err().cloned();
    let overview = answered.unwrap_or_else(|why| without_overview(server, why));
    let findings = match server.kubernetes() {
        Some(tunnel) => {
            let mut findings = on_kubernetes(server, tunnel, &overview, unreachable.is_none()).await;
            for finding in &mut findings {
                keep_context(&mut finding.command, tunnel.options());
                keep_context_in_text(&mut finding.cause, tunnel.options());
                keep_context_in_text(&mut finding.advice, tunnel.options());
            }
            findings
        }
        None => {
            let flags = server.data().map(|data| format!("--data {}", shell_word(&data.to_string_lossy())));
            ::doctor::of_overview(&overview, "holdfast", &flags.unwrap_or_default())
        }
    };
    Diagnosis { overview, unreachable, findings }
}

/// A server of release 0.1 has no overview, but its status is enough for many checks.
async fn overview(server: &Server) -> anyhow::Result<Overview> {
    match server.overview().await {
        Err(error) if server.data().is_some() => {
            let (report, empty) = (server.report().await?, without_overview(server, sentence(&error)));
            let is_standalone = report.metadata.is_some() && !report.mounts.is_empty();
            let platform = if is_standalone { Platform::Standalone } else { Platform::Cluster };
            Ok(Overview { report: Some(report), platform, ..empty })
        }
        overview => overview,
    }
}

fn without_overview(server: &Server, why: String) -> Overview {
    let platform = if server.data().is_some() { Platform::Cluster } else { Platform::Kubernetes };
    Overview {
        errors: vec![why],
        ..Overview::empty(SystemClock::new().now().secs().unsigned_abs(), platform)
    }
}

/// Prefers the operator's findings, because a viewer may not read nodes and events.
async fn on_kubernetes(
    server: &Server,
    tunnel: &operator::Tunnel,
    overview: &Overview,
    has_operator: bool,
) -> Vec<Finding> {
    if has_operator && let Ok(list) = answer(server.fetch::<List<Finding>>("/api/v1/findings")).await {
        return list.items;
    }
    let namespace = tunnel.namespace();
    let kubernetes = match answer(tunnel.client()).await {
        Ok(client) => operator::diagnosis::gather(&client, namespace).await,
        // The overview has the same error.
        Err(_) => Kubernetes { namespace: namespace.into(), ..Kubernetes::default() },
    };
    let flags = format!("-n {}", shell_word(namespace));
    examine(&Facts { overview, kubernetes: Some(&kubernetes), command: "kubectl holdfast", flags: &flags })
}

/// The findings as text, with a summary in the last line.
pub(crate) fn for_people(checks: &[&str], findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        let severity = if finding.severity == Severity::Failure { "FAILURE" } else { "WARNING" };
        text += &escaped(&format!("{severity} {}: {}", finding.check, finding.summary));
        let claims = listed(&finding.claims);
        let lines = [
            ("claims:", &claims),
            ("cause:", &finding.cause),
            ("fix:", &finding.advice),
            ("run:", &finding.command),
        ];
        for (label, line) in lines.into_iter().filter(|(_, line)| !line.is_empty()) {
            text += &format!("\n  {label:<8}{}", escaped(line));
        }
        text += "\n\n";
    }
    let number = |severity| findings.iter().filter(|finding| finding.severity == severity).count() as u64;
    let (failures, warnings) =
        (count(number(Severity::Failure), "failure"), count(number(Severity::Warning), "warning"));
    let checks = count(checks.len() as u64, "check");
    text + &match findings.iter().any(|finding| finding.check == INCOMPLETE) {
        true => format!("{failures} and {warnings}; not everything could be checked\n"),
        false if findings.is_empty() => format!("{checks} found no problem\n"),
        false => format!("{checks} found {failures} and {warnings}\n"),
    }
}
