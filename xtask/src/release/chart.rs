//! The Helm chart of a release, whose default image is the released one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use tooling::image::{REPOSITORY, VERSION};
use tooling::{shell, tree};

use super::binary::Binary;

/// Writes the chart's package into `output`, and returns its path.
pub fn package(
    helm: &Path,
    registry: &str,
    binaries: &[Binary],
    work: &Path,
    output: &Path,
) -> anyhow::Result<PathBuf> {
    let chart = work.join("chart");
    shell::read(shell::program("cp").args(["--recursive", tree::CHART]).arg(&chart))?;
    fs::copy(tree::root().join("LICENSE"), chart.join("LICENSE"))?;
    let architectures: Vec<&str> = binaries.iter().map(|binary| binary.architecture.name()).collect();
    let values = chart.join("values.yaml");
    fs::write(&values, released_values(&fs::read_to_string(&values)?, registry, &architectures)?)?;
    let mut package = Command::new(helm);
    package.args(["package", "--version", VERSION, "--app-version", VERSION]);
    shell::read(package.arg(&chart).arg("--destination").arg(output))?;
    Ok(output.join(format!("holdfast-{VERSION}.tgz")))
}

/// Changes the defaults in the text, which keeps the comments for `helm show values`.
///
/// The tag stays empty, without a digest, so that it follows the chart's `appVersion`.
fn released_values(values: &str, registry: &str, architectures: &[&str]) -> anyhow::Result<String> {
    let mut values = values.to_owned();
    for (old, new) in [
        (format!("repository: {REPOSITORY}\n"), format!("repository: {registry}/holdfast\n")),
        ("architectures: [amd64]\n".to_owned(), format!("architectures: [{}]\n", architectures.join(", "))),
    ] {
        ensure!(
            values.matches(&old).count() == 1,
            "the chart's values must have one line `{}`",
            old.trim_end()
        );
        values = values.replace(&old, &new);
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use tooling::tree;

    use super::released_values;

    #[test]
    fn the_released_chart_names_the_released_image() {
        let values =
            std::fs::read_to_string(tree::root().join(tree::CHART).join("values.yaml")).expect("values");
        let released = released_values(&values, "example.com/team", &["amd64", "arm64"]).expect("new values");
        assert!(released.contains("\n  repository: example.com/team/holdfast\n"));
        assert!(released.contains("\n  architectures: [amd64, arm64]\n"));
        assert!(!released.contains("holdfast.test"));
        assert!(released_values("image: {}\n", "example.com", &["amd64"]).is_err());
    }
}
