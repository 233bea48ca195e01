//! Checks that alerts, runbooks and the dashboard refer only to metrics, pages and commands that exist.
//!
//! Unit tests keep the reference page equal to what the processes export, so that page serves as the list of metrics.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::RULE_TESTS;

const RULES: &str = "charts/holdfast/monitoring/alerts.yaml";
const DASHBOARD: &str = "charts/holdfast/monitoring/dashboard.json";
const RUNBOOKS: &str = "docs/operate/runbooks.md";

pub fn check() -> anyhow::Result<()> {
    let file: Value = serde_yaml::from_str(&read(RULES)?)?;
    let rules: Vec<&Value> = items(&file["groups"]).flat_map(|group| items(&group["rules"])).collect();
    let reference = read("docs/reference/metrics.md")?;
    let mut known: BTreeSet<&str> =
        reference.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
    // The dashboard must work without the recording rules.
    check_metrics(DASHBOARD, &dashboard_queries(&read(DASHBOARD)?)?.join("\n"), &known)?;
    known.extend(rules.iter().filter_map(|rule| rule["record"].as_str()));
    for file in [RULES, RULE_TESTS, RUNBOOKS, "docs/operate/monitoring.md"] {
        check_metrics(file, &read(file)?, &known)?;
    }

    let runbooks = read(RUNBOOKS)?;
    let alerts: Vec<_> = rules.iter().filter_map(|rule| Some((rule["alert"].as_str()?, rule))).collect();
    for (name, rule) in &alerts {
        check_alert(name, rule, &runbooks).with_context(|| format!("alert {name}"))?;
    }
    ensure!(runbooks.matches("\n## Holdfast").count() == alerts.len(), "a runbook has no alert");
    check_commands(&runbooks)
}

/// The queries of all panels of a dashboard.
pub fn dashboard_queries(json: &str) -> anyhow::Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(json).context("parse the dashboard")?;
    let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
    let queries: Vec<String> =
        targets.filter_map(|target| target["expr"].as_str().map(str::to_owned)).collect();
    ensure!(!queries.is_empty(), "the dashboard has no queries");
    Ok(queries)
}

fn check_metrics(file: &str, text: &str, known: &BTreeSet<&str>) -> anyhow::Result<()> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':');
    for name in words.filter(|word| word.starts_with("holdfast_") || word.starts_with("holdfast:")) {
        let histogram = ["_bucket", "_count", "_sum"].into_iter().find_map(|end| name.strip_suffix(end));
        ensure!(known.contains(histogram.unwrap_or(name)), "{file} uses the unknown metric {name}");
    }
    Ok(())
}

/// Checks that an alert has a test and a runbook, and that alert and runbook name the same check of `holdfast doctor`.
fn check_alert(name: &str, rule: &Value, runbooks: &str) -> anyhow::Result<()> {
    let fired = format!("exp_samples: [{{labels: '{{alertname=\"{name}\"");
    ensure!(read(RULE_TESTS)?.contains(&fired), "it never fires in {RULE_TESTS}");
    let link = format!("{RUNBOOKS}#{}", name.to_lowercase());
    ensure!(rule["annotations"]["runbook_url"] == link, "its runbook_url is not {link}");
    let runbook = runbooks.split("\n## ").find(|section| section.lines().next() == Some(name));
    let runbook = runbook.context("it has no runbook")?;
    let description = rule["annotations"]["description"].as_str().unwrap_or_default();
    let check = description.split_once("--check ").and_then(|(_, rest)| rest.split('`').next());
    let command = format!("`kubectl holdfast doctor --check {}`", check.context("it names no check")?);
    ensure!(runbook.contains(&command), "its runbook lacks {command}");
    Ok(())
}

/// Parses each command without running it. Words in capitals are placeholders.
fn check_commands(runbooks: &str) -> anyhow::Result<()> {
    let commands: BTreeSet<&str> =
        runbooks.split('`').filter_map(|code| code.strip_prefix("kubectl holdfast ")).collect();
    for command in commands {
        let words = command.split(' ').take_while(|word| !word.starts_with(char::is_uppercase));
        shell::read(Command::new(tree::holdfast()).args(words).arg("--help"))?;
    }
    Ok(())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn read(file: &str) -> anyhow::Result<String> {
    fs::read_to_string(tree::root().join(file)).with_context(|| format!("read {file}"))
}
