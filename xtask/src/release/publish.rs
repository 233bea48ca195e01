//! Signs and pushes a release. skopeo, Helm and cosign all read Docker's credentials and the system's certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::image::VERSION;
use tooling::{conda, kubernetes, shell};

use super::ImageFile;

/// The machine's Helm, or else that of the tests.
pub fn helm() -> anyhow::Result<PathBuf> {
    installed("helm").map_or_else(kubernetes::helm, Ok).context("a release needs Helm: install it")
}

fn installed(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(name)).find(|file| file.is_file())
}

/// cosign with a key. It contacts no Sigstore service, so it works offline and reveals nothing of a private release.
pub struct Signer {
    cosign: PathBuf,
    key: String,
    options: Vec<String>,
}

impl Signer {
    /// Checks that cosign can use the key.
    pub fn new(key: &str, work: &Path) -> anyhow::Result<Signer> {
        let cosign = installed("cosign").map_or_else(conda::cosign, Ok)?;
        let mut options = vec!["--yes".to_owned(), format!("--key={key}")];
        // Without these two empty files, it would use the public transparency log.
        for name in ["signing-config", "trusted-root"] {
            let file = work.join(format!("{name}.json"));
            shell::read(Command::new(&cosign).args([name, "create", "--out"]).arg(&file))
                .context("signing needs cosign 3 or newer")?;
            options.push(format!("--{name}={}", file.display()));
        }
        shell::read(Command::new(&cosign).args(["public-key", "--key", key])).with_context(|| {
            format!("cannot sign with {key}: check it, and its password in COSIGN_PASSWORD")
        })?;
        Ok(Signer { cosign, key: key.to_owned(), options })
    }

    /// Writes `FILE.sigstore.json`.
    pub fn sign_file(&self, file: &Path) -> anyhow::Result<()> {
        let bundle = format!("{}.sigstore.json", file.display());
        let mut sign = Command::new(&self.cosign);
        shell::read(sign.arg("sign-blob").args(&self.options).args(["--bundle", &bundle]).arg(file))?;
        // cosign lets only the owner read it.
        fs::set_permissions(&bundle, fs::metadata(file)?.permissions()).context("make the signature readable")
    }

    /// Signs in both formats, because some admission controllers look only for the `.sig` tag of the older one.
    fn sign_pushed(&self, reference: &str) -> anyhow::Result<()> {
        const OLDER_FORMAT: [&str; 4] =
            ["--yes", "--new-bundle-format=false", "--use-signing-config=false", "--tlog-upload=false"];
        shell::read(Command::new(&self.cosign).arg("sign").args(&self.options).arg(reference))?;
        let mut sign = Command::new(&self.cosign);
        shell::read(sign.args(["sign", "--key", &self.key]).args(OLDER_FORMAT).arg(reference)).map(drop)
    }
}

/// A registry with the path below which a release goes.
pub struct Registry<'a> {
    name: &'a str,
    helm: &'a Path,
    may_replace: bool,
}

impl<'a> Registry<'a> {
    /// Checks that the release can be pushed.
    pub fn open(name: &'a str, helm: &'a Path, may_replace: bool) -> anyhow::Result<Registry<'a>> {
        ensure!(installed("skopeo").is_some(), "--push needs skopeo: run `apt-get install skopeo`");
        let registry = Registry { name, helm, may_replace };
        registry.check_unpublished()?;
        Ok(registry)
    }

    /// The chart is pushed last, so it marks a version as published.
    fn check_unpublished(&self) -> anyhow::Result<()> {
        let name = self.name;
        let chart = format!("docker://{name}/charts/holdfast:{VERSION}");
        let output =
            shell::output(Command::new("skopeo").args(["inspect", "--raw", "--retry-times=3", &chart]))?;
        if output.status.success() {
            ensure!(
                self.may_replace,
                "{name} already has Holdfast {VERSION}: raise the version, or pass --replace if nobody has installed it"
            );
        } else {
            let printed = shell::printed(&output);
            ensure!(self.may_replace || is_absent(&printed), "{}: {printed}", self.advice());
        }
        Ok(())
    }

    fn advice(&self) -> String {
        let host = self.name.split('/').next().unwrap_or(self.name);
        format!("cannot push to {}: check that it answers, and log in with `cosign login {host}`", self.name)
    }

    /// Pushes the images and the chart, and signs each by its digest.
    pub(super) fn push(
        &self,
        images: &[ImageFile],
        chart: &Path,
        signer: Option<&Signer>,
        work: &Path,
    ) -> anyhow::Result<()> {
        // The builds may have taken an hour.
        self.check_unpublished()?;
        let advice = || self.advice();
        let pushed = |repository: &str, digest: &str| {
            let reference = format!("{repository}@{}", digest.trim());
            println!("pushed {reference}");
            signer.map_or(Ok(()), |signer| signer.sign_pushed(&reference))
        };
        for image in images {
            let digest = work.join("digest");
            let mut copy = Command::new("skopeo");
            copy.args(["copy", "--all", "--quiet", "--retry-times=3", "--digestfile"]).arg(&digest);
            // A path with a colon would be split.
            copy.current_dir(image.archive.parent().context("an archive has no directory")?);
            copy.arg(format!("oci-archive:{}", image.archive.file_name().unwrap_or_default().display()));
            shell::read(copy.arg(format!("docker://{}", image.name()))).with_context(advice)?;
            pushed(&image.repository, &fs::read_to_string(&digest)?)?;
        }
        let charts = format!("{}/charts", self.name);
        let output =
            shell::output(Command::new(self.helm).arg("push").arg(chart).arg(format!("oci://{charts}")))?;
        let printed = shell::printed(&output);
        ensure!(output.status.success(), "{}: {printed}", advice());
        let digest = printed.lines().find_map(|line| line.strip_prefix("Digest: "));
        pushed(
            &format!("{charts}/holdfast"),
            digest.with_context(|| format!("Helm printed no digest: {printed}"))?,
        )
    }
}

/// Whether skopeo's error means that the registry lacks a name. Its exit code does not tell. Some registries deny access to a
/// repository that does not exist yet.
fn is_absent(error: &str) -> bool {
    let error = error.to_lowercase();
    ["manifest unknown", "name unknown", "not found", "denied"].iter().any(|answer| error.contains(answer))
}

#[cfg(test)]
mod tests {
    use super::is_absent;

    #[test]
    fn a_failing_registry_is_not_taken_for_an_empty_one() {
        assert!(is_absent("reading manifest 1 in example.com/a: manifest unknown"));
        for error in ["503 Service Unavailable", "i/o timeout", "unauthorized: authentication required"] {
            assert!(!is_absent(error), "{error}");
        }
    }
}
