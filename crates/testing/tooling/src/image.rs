//! `cargo xtask image`: the container image of Holdfast as one file, which a registry or the nodes of a cluster take.

mod architecture;
mod archive;
pub mod cross;
mod debian;
mod rdma;
mod released;
mod samba;
mod sysroot;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

pub use architecture::Architecture;
pub use archive::{BUSYBOX, Image, libraries, tar};
pub use debian::{Apt, Package};
pub use released::Released;
pub use sysroot::Sysroot;

use crate::{build, shell, tree};

/// Where the image is called what the chart asks for.
pub const REPOSITORY: &str = "holdfast.test/holdfast";

/// The architecture that the chart takes it to have.
const OF_CHART: &str = "amd64";

/// The version of the workspace: of programs, chart and image.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Arguments of `image`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The name of the image. [default: the name that the chart uses]
    #[arg(long, value_name = "NAME:TAG")]
    name: Option<String>,
    /// The archive to write. [default: target/holdfast-image.tar]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The architectures to build for, separated by commas. [default: that of this machine]
    #[arg(long, value_delimiter = ',', ignore_case = true, conflicts_with = "binary")]
    arch: Vec<Architecture>,
    /// Use this binary instead of a release build. Repeat it to give one for each architecture.
    #[arg(long, value_name = "FILE")]
    binary: Vec<PathBuf>,
    /// Write the image's files to a new directory instead of an archive.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["name", "output"])]
    files: Option<PathBuf>,
    /// Write the image of SMB gateways, with this machine's Samba, by default to target/holdfast-samba-image.tar.
    #[arg(long, conflicts_with_all = ["arch", "files"])]
    samba: bool,
}

/// Writes the archive, and says which programs take it.
pub fn run(args: &Args) -> anyhow::Result<()> {
    check_busybox()?;
    if let Some(folder) = &args.files {
        ensure!(!folder.exists(), "{} already exists: name a new directory", folder.display());
        ensure!(
            args.arch.len() + args.binary.len() <= 1,
            "--files takes one architecture: run it once for each"
        );
        return stripped(&programs(&args.binary, &args.arch)?, |programs| {
            product(&default_name(), &programs[0]).fill(folder)
        });
    }
    let programs = programs(&args.binary, &args.arch)?;
    let (name, file) = match args.samba {
        true => (samba_name(&default_name()), "holdfast-samba-image.tar"),
        false => (default_name(), "holdfast-image.tar"),
    };
    let name = args.name.clone().unwrap_or(name);
    let archive = args.output.clone().unwrap_or_else(|| tree::target().join(file));
    if args.samba {
        ensure!(programs.len() == 1, "--samba takes one binary, for this machine's architecture");
        write_samba(&archive, &programs[0], &name)?;
    } else {
        write_products(&archive, &programs, &name)?;
    }
    let size = fs::metadata(&archive).context("read the size of the archive")?.len() >> 20;
    println!("{name}: {size} MiB in {}", archive.display());
    let architectures: Vec<_> = programs.iter().map(|program| architecture::of(program)).collect();
    if programs.len() == 1 {
        println!(
            "load it with `docker load --input`, `podman load --input` or `ctr -n k8s.io images import`"
        );
    } else {
        println!("push it with `skopeo copy --all`, or load it with `ctr -n k8s.io images import`");
    }
    if architectures != [OF_CHART] {
        println!("install with --set 'image.architectures={{{}}}'", architectures.join(","));
    }
    Ok(())
}

/// Checks that this machine has busybox.
pub fn check_busybox() -> anyhow::Result<()> {
    ensure!(
        Path::new(BUSYBOX).exists(),
        "the image needs busybox for its shell: run `apt-get install busybox-static`"
    );
    Ok(())
}

/// The `given` binaries, or else release builds for `architectures`, or else one for this machine.
pub fn programs(given: &[PathBuf], architectures: &[Architecture]) -> anyhow::Result<Vec<PathBuf>> {
    if !given.is_empty() {
        return given.iter().map(|binary| program(Some(binary))).collect();
    }
    if architectures.is_empty() {
        return Ok(vec![program(None)?]);
    }
    let wanted =
        [Architecture::Amd64, Architecture::Arm64].into_iter().filter(|one| architectures.contains(one));
    // Before the first build, which takes minutes.
    wanted.clone().filter(|one| !one.is_native()).try_for_each(cross::check_toolchain)?;
    wanted.map(|one| if one.is_native() { program(None) } else { cross::build(one) }).collect()
}

/// What the chart asks for if nothing else is said.
pub fn default_name() -> String {
    format!("{REPOSITORY}:{VERSION}")
}

/// The program to put into an image: `given`, or else a release build of the tree.
pub fn program(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let Some(program) = given else {
        build::release()?;
        return Ok(tree::holdfast());
    };
    ensure!(program.is_file(), "there is no program {}", program.display());
    Ok(program.to_owned())
}

/// Writes an image with `program` as `holdfast` into `archive`.
pub fn write_product(archive: &Path, program: &Path, name: &str) -> anyhow::Result<()> {
    write_products(archive, &[program.to_owned()], name)
}

/// The name that the chart derives for the image of SMB gateways from `REPOSITORY:TAG`.
pub fn samba_name(product: &str) -> String {
    let (repository, tag) = product.rsplit_once(':').unwrap_or((product, VERSION));
    format!("{repository}-samba:{tag}")
}

/// Writes an image with `program` as `holdfast`, and with this machine's Samba, into `archive`.
pub fn write_samba(archive: &Path, program: &Path, name: &str) -> anyhow::Result<()> {
    let files = samba::files()?;
    stripped(&[program.to_owned()], |programs| {
        let mut image = Image { files, ..product(name, &programs[0]) };
        image.programs.push(Path::new(samba::SMBD));
        image.write(archive)
    })
}

fn write_products(archive: &Path, programs: &[PathBuf], name: &str) -> anyhow::Result<()> {
    stripped(programs, |programs| {
        let variants: Vec<_> = programs.iter().map(|program| product(name, program)).collect();
        archive::write_variants(&variants, archive)
    })
}

fn product<'a>(name: &'a str, program: &'a Path) -> Image<'a> {
    Image { name, programs: vec![program], shell: true, rdma: true, ..Image::default() }
}

/// Writes `program` without its symbols to `copy`.
pub fn strip(program: &Path, copy: &Path) -> anyhow::Result<()> {
    let prefix = Architecture::foreign(program).map(|foreign| format!("{}-", foreign.triplet()));
    let tool = format!("{}strip", prefix.unwrap_or_default());
    let stripped = shell::read(Command::new(tool).arg("-o").arg(copy).arg(program));
    stripped
        .map(drop)
        .with_context(|| format!("cannot strip {}; install binutils for its architecture", program.display()))
}

/// Calls `then` with copies of `programs` that have no symbols and are named `holdfast`.
fn stripped(programs: &[PathBuf], then: impl FnOnce(&[PathBuf]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let folder = tree::target().join(format!("image-{}", std::process::id()));
    fs::create_dir_all(&folder).context("create a directory for the binaries")?;
    let copy_of = |program: &PathBuf| {
        let architecture = architecture::of(program);
        let copy = folder.join(architecture).join("holdfast");
        ensure!(!copy.exists(), "two binaries are for {architecture}: give one for each architecture");
        fs::create_dir_all(folder.join(architecture))?;
        strip(program, &copy)?;
        Ok(copy)
    };
    let done =
        programs.iter().map(copy_of).collect::<anyhow::Result<Vec<_>>>().and_then(|copies| then(&copies));
    fs::remove_dir_all(&folder).context("remove the stripped binaries")?;
    done
}
