//! `cargo xtask image`: the container image of Holdfast as one file, which a registry or the nodes of a cluster take.

mod archive;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

pub use archive::{BUSYBOX, Image, libraries, tar};

use crate::{build, shell, tree};

/// Where the image is called what the chart asks for.
const REPOSITORY: &str = "holdfast.test/holdfast";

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
    /// Use this binary instead of a release build.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Write the image's files to a new directory instead of an archive.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["name", "output"])]
    files: Option<PathBuf>,
}

/// Writes the archive, and says which programs take it.
pub fn run(args: &Args) -> anyhow::Result<()> {
    ensure!(
        Path::new(BUSYBOX).exists(),
        "the image needs busybox for its shell: run `apt-get install busybox-static`"
    );
    let program = program(args.binary.as_deref())?;
    if let Some(folder) = &args.files {
        ensure!(!folder.exists(), "{} already exists: name a new directory", folder.display());
        return stripped(&program, |program| product(&default_name(), program).fill(folder));
    }
    let name = args.name.clone().unwrap_or_else(default_name);
    let archive = args.output.clone().unwrap_or_else(|| tree::target().join("holdfast-image.tar"));
    write_product(&archive, &program, &name)?;
    let size = fs::metadata(&archive).context("look at the archive")?.len() >> 20;
    println!("{name}: {size} MiB in {}", archive.display());
    println!("load it with `docker load --input`, `podman load --input` or `ctr -n k8s.io images import`");
    let architecture = archive::architecture();
    if architecture != OF_CHART {
        println!(
            "the image is for {architecture}: install with --set 'image.architectures={{{architecture}}}'"
        );
    }
    Ok(())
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
    stripped(program, |program| product(name, program).write(archive))
}

fn product<'a>(name: &'a str, program: &'a Path) -> Image<'a> {
    Image { name, programs: vec![program], shell: true, entrypoint: None }
}

/// Hands over a copy of `program`, called `holdfast`, without symbols.
fn stripped(program: &Path, then: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let folder = tree::target().join(format!("image-{}", std::process::id()));
    fs::create_dir_all(&folder).context("make a folder for the program")?;
    let copy = folder.join("holdfast");
    let done = shell::read(Command::new("strip").arg("-o").arg(&copy).arg(program)).and_then(|_| then(&copy));
    fs::remove_dir_all(&folder).context("clear the folder of the program")?;
    done
}
