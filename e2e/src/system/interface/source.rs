//! Names that only a Kubernetes cluster could show at run time, found as string literals in the source instead.

use std::fs;
use std::path::Path;

use anyhow::Context;

use super::facts::Facts;
use super::output::read_metrics;

/// The directories with the product's source.
const PRODUCT: [&str; 10] = [
    "cli",
    "client",
    "crates",
    "csi-driver",
    "metadata",
    "node-agent",
    "operator",
    "plugin",
    "recovery",
    "replicator",
];

/// Crates in those directories that are not part of the product.
const TOOLS: [&str; 2] = ["sim", "tooling"];

/// The parameters of a StorageClass for volume options, backups and partitions. Each must be the value of a constant.
const PARAMETERS: [&str; 23] = [
    "redundancy",
    "consistency",
    "compression",
    "encryption",
    "dedupe",
    "tier",
    "coldRedundancy",
    "locality",
    "node",
    "spread",
    "deviceClass",
    "coldDeviceClass",
    "readCache",
    "maxBytesPerSecond",
    "maxIops",
    "maxMetadataOps",
    "backupTarget",
    "backupSchedule",
    "backupAt",
    "backupTimeZone",
    "backupKeepAfterDeletion",
    "kmsKey",
    "spreadMetadata",
];

/// The other parameters. Each must be in the constant `NAMES` of the settings.
const SETTINGS: [&str; 3] = ["snapshotSchedule", "snapshotLimit", "trashRetention"];

/// Collects the operator's metrics and routes, the StorageClass parameters, and the environment variables.
pub fn collect(source: &Path) -> anyhow::Result<Facts> {
    let mut facts = Facts::default();
    // Older releases have fewer of them.
    for dir in PRODUCT.into_iter().filter(|dir| source.join(dir).exists()) {
        read_code(dir, &code(&source.join(dir))?, &mut facts);
    }
    Ok(facts)
}

/// The Rust code below `dir`, without tests and comments.
fn code(dir: &Path) -> anyhow::Result<String> {
    let mut all = String::new();
    for entry in fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.contains("tests") || TOOLS.contains(&name.as_str()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            all += &code(&entry.path())?;
        } else if name.ends_with(".rs") {
            let text = fs::read_to_string(entry.path())?;
            let lines = text.lines().map(str::trim).take_while(|line| *line != "mod tests {");
            all.extend(lines.filter(|line| !line.starts_with("//")).flat_map(|line| [line, "\n"]));
        }
    }
    Ok(all)
}

fn read_code(dir: &str, code: &str, facts: &mut Facts) {
    for literal in code.split('"') {
        let is_upper = literal.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        if is_upper && (literal.starts_with("HOLDFAST_") || literal.starts_with("POD_")) {
            facts.add(format_args!("environment variable {literal}"), "exists");
        }
        if dir == "operator" && ["/metrics", "/healthz", "/readyz"].contains(&literal) {
            facts.add(format_args!("operator GET {literal}"), "exists");
        }
    }
    let names = code.lines().filter(|line| line.starts_with("pub const NAMES: ")).collect::<String>();
    let options = PARAMETERS.iter().filter(|name| code.contains(&format!(": &str = \"{name}\";")));
    for name in options.chain(SETTINGS.iter().filter(|name| names.contains(&format!("\"{name}\"")))) {
        facts.add(format_args!("StorageClass parameter {name}"), "exists");
    }
    if dir == "operator" {
        let lines = code.lines().map(|line| line.trim_start_matches('"').trim_end_matches("\\n\\"));
        let is_metric = |line: &&str| line.trim_start_matches("# TYPE ").starts_with("holdfast_operator_");
        read_metrics("operator", &lines.filter(is_metric).collect::<Vec<_>>().join("\n"), facts);
    }
}

#[cfg(test)]
mod tests {
    use super::super::facts::{Facts, check_edits};
    use super::read_code;

    #[test]
    fn a_renamed_literal_is_reported() {
        let collect = |code: &str| {
            let mut facts = Facts::default();
            read_code("operator", code, &mut facts);
            facts
        };
        let code = "get(\"HOLDFAST_IMAGE\"); \"/readyz\"; const R: &str = \"redundancy\";\n\
                    # TYPE holdfast_operator_runs counter\\n\\\n\
                    holdfast_operator_runs_total {runs}\\n\\\n";
        let cases = [
            ("_IMAGE", "_IMG", "environment variable HOLDFAST_IMAGE"),
            ("/readyz", "/ready", "operator GET /readyz"),
            ("redundancy", "copies", "StorageClass parameter redundancy"),
            ("counter", "gauge", "holdfast_operator_runs: type counter"),
            ("_total", "", "holdfast_operator_runs_total: has samples"),
            ("{runs}", "{count}", ""),
        ];
        check_edits(collect, code, &cases);
    }
}
