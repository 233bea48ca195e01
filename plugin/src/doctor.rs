//! `holdfast doctor`: gathers the facts, runs the checks of the crate `doctor`, and prints their findings.

#[cfg(test)]
mod tests;

use std::process::ExitCode;
use std::time::Duration;

use ::doctor::kubernetes::Kubernetes;
use ::doctor::{CHECKS, Facts, INCOMPLETE, examine};
use admin_api::routes::SESSIONS;
use clock::{Clock, SystemClock};
use local_server::runtime::on_this_thread;
use status::SessionReport;
use status::api::List;
use status::finding::{Finding, Listing, Severity};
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
    /// The findings of each check, for programs.
    pub findings: Vec<Finding>,
    /// The same grouped by cause, for people.
    pub causes: Vec<Finding>,
}

/// Prints the findings. The exit code is 0 without any or for hints, 1 for warnings, and 2 for failures.
pub fn run(args: &DoctorArgs) -> ExitCode {
    ExitCode::from(match report(args) {
        Ok(None | Some(Severity::Hint)) => 0,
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
    let Diagnosis { overview, mut findings, mut causes, .. } = runtime.block_on(diagnose(&server));
    let mut all: Vec<&mut Finding> = findings.iter_mut().chain(&mut causes).collect();
    runtime.block_on(name_files(&server, &overview, &mut all));
    runtime.block_on(name_stalled_files(&server, &overview, &mut all));
    let not_checked = checks.contains(&"readability").then(|| readability_gap(&overview)).flatten();
    let is_wanted =
        |check: &String| args.check.is_empty() || args.check.contains(check) || check == INCOMPLETE;
    findings.retain(|found| is_wanted(&found.check));
    causes.retain(|found| match found.symptoms.is_empty() {
        true => is_wanted(&found.check),
        false => found.symptoms.iter().any(|symptom| is_wanted(&symptom.check)),
    });
    let mut notes = if checks.contains(&"mounts") { ::doctor::notes(&overview) } else { Vec::new() };
    if checks.contains(&"replica-lag") {
        notes.extend(::doctor::replica_notes(&overview));
    }
    match args.json {
        true => print_json(&serde_json::json!({
            "checks": checks, "findings": findings, "causes": causes, "not_checked": not_checked, "notes": notes,
        }))?,
        false => {
            let gap = not_checked.map(|what| format!("not checked: {what}\n")).unwrap_or_default();
            let notes: String = notes.iter().map(|note| format!("note: {}\n", escaped(note))).collect();
            let text = match args.check.is_empty() {
                true => for_people(&checks, &causes),
                false => other_causes(&causes, &findings) + &for_people(&checks, &findings),
            };
            print(gap + &notes + &text)?;
        }
    }
    Ok(findings.iter().map(|finding| finding.severity).max())
}

/// Adds the first few files to each finding about a damaged volume. A support bundle does without them.
async fn name_files(server: &Server, overview: &Overview, findings: &mut [&mut Finding]) {
    let all = overview.report.as_ref().and_then(|report| report.data.readability.as_ref());
    let Some(all) = all.filter(|all| !all.volumes.is_empty()) else { return };
    let files = crate::check::known_files(server).await;
    for damage in &all.volumes {
        let summary = damage.to_string();
        let paths =
            files.iter().filter(|file| file.volume == damage.volume).filter_map(|file| file.path.as_ref());
        let paths = listed(paths);
        for finding in findings.iter_mut().filter(|finding| finding.summary == summary && !paths.is_empty()) {
            finding.cause = format!("{}; among the files: {paths}", finding.cause);
        }
    }
}

/// Adds the first few stalled files of each mount to the findings about late holders of its claim.
async fn name_stalled_files(server: &Server, overview: &Overview, findings: &mut [&mut Finding]) {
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
    let mut lists = match server.kubernetes() {
        Some(tunnel) => on_kubernetes(server, tunnel, &overview, unreachable.is_none()).await,
        None => {
            let flags = server.data().map(|data| format!("--data {}", shell_word(&data.to_string_lossy())));
            let flags = flags.unwrap_or_default();
            both_listings(&Facts {
                overview: &overview,
                kubernetes: None,
                command: "holdfast",
                flags: &flags,
            })
        }
    };
    if let Some(tunnel) = server.kubernetes() {
        for finding in lists.iter_mut().flatten() {
            keep_context(&mut finding.command, tunnel.options());
            keep_context_in_text(&mut finding.cause, tunnel.options());
            keep_context_in_text(&mut finding.advice, tunnel.options());
        }
    }
    let [findings, causes] = lists;
    Diagnosis { overview, unreachable, findings, causes }
}

/// The findings by check, and by cause.
fn both_listings(facts: &Facts<'_>) -> [Vec<Finding>; 2] {
    [Listing::ByCheck, Listing::ByCause].map(|listing| examine(facts, listing))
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
) -> [Vec<Finding>; 2] {
    if has_operator && let Ok(list) = answer(server.fetch::<List<Finding>>("/api/v1/findings")).await {
        // An operator of release 0.3 does not group them.
        let causes = answer(server.fetch::<List<Finding>>("/api/v1/causes")).await;
        let causes = causes.map_or_else(|_| list.items.clone(), |causes| causes.items);
        // Only the causes include the hints.
        let hints = causes.iter().filter(|found| found.severity == Severity::Hint).cloned();
        let findings = list.items.into_iter().chain(hints).collect();
        return [findings, causes];
    }
    let namespace = tunnel.namespace();
    let kubernetes = match answer(tunnel.client()).await {
        Ok(client) => operator::diagnosis::gather(&client, namespace).await,
        // The overview has the same error.
        Err(_) => Kubernetes { namespace: namespace.into(), ..Kubernetes::default() },
    };
    let flags = format!("-n {}", shell_word(namespace));
    both_listings(&Facts {
        overview,
        kubernetes: Some(&kubernetes),
        command: "kubectl holdfast",
        flags: &flags,
    })
}

/// A finding as a paragraph: what is wrong and why, what it affects, and what to do.
fn paragraph(label: &str, finding: &Finding) -> String {
    let claims = listed(&finding.claims);
    let effects = finding.effects.iter().map(|effect| ("effect:", effect));
    let lines = [("cause:", &finding.cause)].into_iter().chain(effects);
    let lines = lines.chain([("claims:", &claims), ("fix:", &finding.advice), ("run:", &finding.command)]);
    let mut text = escaped(&format!("{label} {}: {}", finding.check, finding.summary));
    for (label, line) in lines.filter(|(_, line)| !line.is_empty()) {
        text += &format!("\n  {label:<8}{}", escaped(line));
    }
    text + "\n\n"
}

/// A paragraph for each finding.
pub(crate) fn paragraphs(findings: &[Finding]) -> String {
    let label = |finding: &Finding| match finding.severity {
        Severity::Failure => "FAILURE",
        Severity::Warning => "WARNING",
        Severity::Hint => "HINT",
    };
    findings.iter().map(|finding| paragraph(label(finding), finding)).collect()
}

/// The causes of the findings of some checks, unless those state them.
fn other_causes(causes: &[Finding], findings: &[Finding]) -> String {
    let is_new = |one: &&Finding| {
        !one.symptoms.is_empty() && findings.iter().all(|found| found.summary != one.summary)
    };
    causes.iter().filter(is_new).map(|one| paragraph("CAUSE", one)).collect()
}

/// The findings as text, with a summary in the last line.
pub(crate) fn for_people(checks: &[&str], findings: &[Finding]) -> String {
    let text = paragraphs(findings);
    let number = |severity| findings.iter().filter(|finding| finding.severity == severity).count() as u64;
    let (failures, warnings) =
        (count(number(Severity::Failure), "failure"), count(number(Severity::Warning), "warning"));
    let checks = count(checks.len() as u64, "check");
    text + &match findings.iter().any(|finding| finding.check == INCOMPLETE) {
        true => format!("{failures} and {warnings}; not everything could be checked\n"),
        false if findings.iter().all(|finding| finding.severity == Severity::Hint) => {
            format!("{checks} found no problem\n")
        }
        false => format!("{checks} found {failures} and {warnings}\n"),
    }
}
