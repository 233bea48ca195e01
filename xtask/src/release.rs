//! `cargo xtask release`: writes all files of a release, and can sign them and push the images and the chart.
//!
//! | module | has |
//! |---|---|
//! | `source`, `binary` | the checks of the checkout, and of each architecture's binary |
//! | `chart`, `plugin`, `sbom` | the Helm chart; the kubectl plugin with its krew manifest; the bill of materials |
//! | `publish` | pushing and signing, with skopeo, Helm and cosign |

mod binary;
mod chart;
mod plugin;
mod publish;
mod sbom;
mod source;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::image::{self, Apt, Architecture, Package, Released, VERSION};
use tooling::{shell, tree};

use self::binary::Binary;
pub use self::binary::check_version;
use self::publish::{Registry, Signer};
pub use self::source::Source;
use crate::test::results::Results;
use crate::{book, dist, licenses};

/// The file with the checksums of all others.
const CHECKSUMS: &str = "SHA256SUMS";

/// Arguments of `release`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Use this binary, built from this checkout. Repeat it for each architecture. [default: build amd64 and arm64]
    #[arg(long, value_name = "FILE")]
    binary: Vec<PathBuf>,
    /// Use this kubectl plugin, built from this checkout. Repeat it for each platform. Without --binary, those for Linux are built.
    #[arg(long, value_name = "FILE")]
    plugin: Vec<PathBuf>,
    /// A new or empty directory for the files. [default: target/holdfast-VERSION, which is replaced]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// The registry from which users pull, such as registry.example.com/team.
    #[arg(long, value_name = "HOST/PATH", default_value = "holdfast.test", value_parser = parse_registry)]
    registry: String,
    /// The directory from which users download the files. The krew manifest refers to it.
    #[arg(long, default_value = "https://holdfast.test", value_parser = parse_url)]
    url: String,
    /// Push the images and the chart to the registry, with the credentials of `docker login` or `cosign login`.
    #[arg(long, requires_all = ["registry", "url"])]
    push: bool,
    /// Push even if the registry already has this version.
    #[arg(long, requires = "push")]
    replace: bool,
    /// Sign the checksums and all that is pushed with this cosign key. `COSIGN_PASSWORD` holds its password.
    #[arg(long, value_name = "FILE_OR_URI")]
    key: Option<String>,
    /// Leave out the source code of the images' Debian packages. You need it to give the images to others.
    #[arg(long)]
    no_sources: bool,
    /// Sign or push even if the checkout has uncommitted files, a binary is older than the last commit, or the full tier has not passed.
    #[arg(long)]
    trial: bool,
}

/// An image in the output directory.
struct ImageFile {
    /// Its name without the tag.
    repository: String,
    archive: PathBuf,
    packages: Vec<Package>,
}

/// Makes the release.
pub fn run(args: &Args) -> anyhow::Result<()> {
    // Everything that can be refused comes before the builds, which take an hour.
    image::check_busybox()?;
    let source = Source::of(tree::root())?;
    if (args.push || args.key.is_some()) && !args.trial {
        source.check(&[&args.binary[..], &args.plugin].concat())?;
        Results::of(&source.revision()).check().context(
            "this commit has not passed the full tier without skips; run `cargo xtask test --full`, or pass --trial",
        )?;
    }
    let revision = source.revision();
    let helm = publish::helm()?;
    fs::create_dir_all(tree::target())?;
    let work = tempfile::Builder::new().prefix("release-").tempdir_in(fs::canonicalize(tree::target())?)?;
    let work = work.path();
    let signer = args.key.as_deref().map(|key| Signer::new(key, work)).transpose()?;
    let registry = args.push.then(|| Registry::open(&args.registry, &helm, args.replace)).transpose()?;
    let output = empty_output(args.output.as_deref())?;
    let manual = format!("holdfast-{VERSION}-manual");
    book::write(&work.join(&manual))?;
    dist::pack(work, &manual, &output)?;

    let programs = image::programs(&args.binary, &[Architecture::Amd64, Architecture::Arm64])?;
    let binaries = binary::prepare(&programs, work)?;
    let (crates, documents) = (licenses::crates()?, work.join("licenses"));
    licenses::write(&documents, &crates)?;
    fs::copy(documents.join(licenses::NOTICES), output.join(licenses::NOTICES))?;

    println!("== archives");
    for binary in &binaries {
        dist::write(&output, &dist::name(binary.architecture.triplet()), &binary.file, &documents)?;
    }
    let built = programs
        .iter()
        .filter(|_| args.binary.is_empty())
        .map(|program| program.with_file_name(plugin::PROGRAM));
    let plugins: Vec<PathBuf> = built.chain(args.plugin.iter().cloned()).collect();
    plugin::write(&output, &plugins, &documents, &args.url, work)?;
    let chart = chart::package(&helm, &args.registry, &binaries, work, &output)?;
    println!("== images");
    let images = write_images(&args.registry, &binaries, &documents, &revision, work, &output)?;
    sbom::write(&output.join(format!("holdfast-{VERSION}.cdx.json")), &revision, &crates, &images)?;
    if !args.no_sources {
        println!("== source code of the images' Debian packages");
        write_sources(&images, work, &output)?;
    }
    write_checksums(&output)?;

    if let Some(signer) = &signer {
        signer.sign_file(&output.join(CHECKSUMS))?;
    }
    if let Some(registry) = &registry {
        registry.push(&images, &chart, signer.as_ref(), work)?;
    }
    println!("Holdfast {VERSION} is in {}", output.display());
    Ok(())
}

fn parse_registry(text: &str) -> anyhow::Result<String> {
    let name = text.trim_end_matches('/');
    let (host, path) = name.split_once('/').unwrap_or((name, ""));
    let has_only = |text: &str, marks: &str| {
        text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || marks.contains(c))
    };
    // Without a dot or a port, the first part would be a user of Docker Hub.
    let is_host = (host.contains(['.', ':']) || host == "localhost") && has_only(host, ".-:");
    ensure!(
        is_host && has_only(path, "._-/") && !name.contains("//"),
        "expected a host and an optional path in lower case, such as registry.example.com/team"
    );
    Ok(name.to_owned())
}

fn parse_url(text: &str) -> anyhow::Result<String> {
    let has_scheme = text.starts_with("https://") || text.starts_with("http://");
    ensure!(
        has_scheme && !text.contains(char::is_whitespace),
        "expected a URL such as https://example.com/holdfast/{VERSION}"
    );
    Ok(text.trim_end_matches('/').to_owned())
}

/// Creates the output directory, and returns its absolute path.
fn empty_output(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let default = tree::target().join(format!("holdfast-{VERSION}"));
    if given.is_none() && default.exists() {
        fs::remove_dir_all(&default).with_context(|| format!("remove {}", default.display()))?;
    }
    let dir = given.unwrap_or(&default);
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    ensure!(fs::read_dir(dir)?.next().is_none(), "{} is not empty: name a new directory", dir.display());
    Ok(fs::canonicalize(dir)?)
}

/// Writes the Holdfast image and the image of SMB gateways.
fn write_images(
    registry: &str,
    binaries: &[Binary],
    documents: &Path,
    revision: &str,
    work: &Path,
    output: &Path,
) -> anyhow::Result<[ImageFile; 2]> {
    let stripped: Vec<_> =
        binaries.iter().map(|binary| (binary.architecture, binary.stripped.as_path())).collect();
    let released = Released::download(&stripped, documents, revision, work)?;
    let [mut product, mut samba] = ["holdfast", "holdfast-samba"].map(|name| ImageFile {
        repository: format!("{registry}/{name}"),
        archive: output.join(format!("{name}-{VERSION}-image.tar")),
        packages: Vec::new(),
    });
    product.packages = released.write_product(&product.name(), &product.archive)?;
    samba.packages = released.write_samba(&samba.name(), &samba.archive)?;
    Ok([product, samba])
}

impl ImageFile {
    /// Its name with the tag.
    fn name(&self) -> String {
        format!("{}:{VERSION}", self.repository)
    }
}

/// The GPL and LGPL require this archive beside the images, for busybox, glibc, Samba and others.
fn write_sources(images: &[ImageFile], work: &Path, output: &Path) -> anyhow::Result<()> {
    let name = format!("holdfast-{VERSION}-image-sources");
    let packages: Vec<Package> = images.iter().flat_map(|image| image.packages.clone()).collect();
    fs::create_dir(work.join(&name))?;
    Apt::download_sources(&work.join("apt"), &packages, &work.join(&name)).context(
        "cannot download the source code of Debian's packages; for a private release, pass --no-sources",
    )?;
    image::tar(&output.join(format!("{name}.tar")), work, &[&name])
}

fn write_checksums(output: &Path) -> anyhow::Result<()> {
    let names = fs::read_dir(output)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<anyhow::Result<Vec<_>>>()?;
    names.sort();
    let sums = shell::read(Command::new("sha256sum").current_dir(output).args(names))?;
    fs::write(output.join(CHECKSUMS), sums).context("write the checksums")
}

#[cfg(test)]
mod tests {
    use super::{parse_registry, parse_url};

    #[test]
    fn a_registry_is_a_host_with_a_path() {
        assert_eq!(parse_registry("127.0.0.1:5000/a/b-c/").expect("a registry"), "127.0.0.1:5000/a/b-c");
        for bad in
            ["", "team", "oci://example.com", "example.com/Team", "example.com/team:1", "example.com//a"]
        {
            assert!(parse_registry(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_url_has_a_scheme() {
        assert_eq!(parse_url("https://example.com/a/").expect("a URL"), "https://example.com/a");
        assert!(parse_url("example.com/a").is_err());
    }
}
