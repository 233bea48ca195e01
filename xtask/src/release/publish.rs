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
        Ok(Signer { cosign, options })
    }

    /// Writes `FILE.sigstore.json`.
    pub fn sign_file(&self, file: &Path) -> anyhow::Result<()> {
        let bundle = format!("--bundle={}.sigstore.json", file.display());
        shell::read(Command::new(&self.cosign).arg("sign-blob").args(&self.options).arg(bundle).arg(file))
            .map(drop)
    }

    fn sign_pushed(&self, reference: &str) -> anyhow::Result<()> {
        shell::read(Command::new(&self.cosign).arg("sign").args(&self.options).arg(reference)).map(drop)
    }
}

/// A registry with the path below which a release goes.
pub struct Registry<'a> {
    name: &'a str,
    helm: &'a Path,
}

impl<'a> Registry<'a> {
    /// Checks that the release can be pushed. The chart is pushed last, so it marks a version as published.
    pub fn open(name: &'a str, helm: &'a Path, may_replace: bool) -> anyhow::Result<Registry<'a>> {
        ensure!(installed("skopeo").is_some(), "--push needs skopeo: run `apt-get install skopeo`");
        let chart = format!("docker://{name}/charts/holdfast:{VERSION}");
        // Registries answer differently for a repository that does not exist. Other errors also stop the push.
        let exists =
            shell::output(Command::new("skopeo").args(["inspect", "--raw", &chart]))?.status.success();
        ensure!(
            may_replace || !exists,
            "{name} already has Holdfast {VERSION}: raise the version, or pass --replace if nobody has installed it"
        );
        Ok(Registry { name, helm })
    }

    /// Pushes the images and the chart, and signs each by its digest.
    pub(super) fn push(
        &self,
        images: &[ImageFile],
        chart: &Path,
        signer: Option<&Signer>,
        work: &Path,
    ) -> anyhow::Result<()> {
        let host = self.name.split('/').next().unwrap_or(self.name);
        let advice = || {
            format!(
                "cannot push to {}: check that it answers, and log in with `cosign login {host}`",
                self.name
            )
        };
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
