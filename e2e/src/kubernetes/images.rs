//! The images of the lab, under the names that charts and tests ask for: the lab reaches no registry.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use tooling::image::{self, Image};
use tooling::shell;

/// The CSI sidecars, each with its tag in this chart and in the released ones. The same program serves under both.
const SIDECARS: [(&str, [&str; 2]); 2] =
    [("csi-provisioner", ["v6.4.1", "v6.3.0"]), ("csi-resizer", ["v2.3.1", "v2.2.0"])];

/// Writes an image of Holdfast into `folder`.
pub fn write_product(folder: &Path, program: &Path, tag: &str) -> anyhow::Result<PathBuf> {
    let archive = folder.join("holdfast.tar");
    let name = image::default_name();
    let repository = name.rsplit_once(':').map_or(name.as_str(), |(repository, _)| repository);
    image::write_product(&archive, program, &format!("{repository}:{tag}"))?;
    Ok(archive)
}

/// The images that every lab has, written into `folder` after all others; `sidecars` has the programs of the CSI sidecars.
pub fn write_all(folder: &Path, sidecars: &Path) -> anyhow::Result<()> {
    let pause = folder.join("pause");
    let mut cc = shell::program("cc");
    shell::read(cc.args(["-O2", "-static", "-s", "e2e/src/kubernetes/lab/pause.c", "-o"]).arg(&pause))?;
    single("holdfast.test/pause:1", &pause, "/bin/pause").write(&folder.join("pause.tar"))?;
    fs::remove_file(&pause).context("clear the program of the image")?;
    // Busybox may lack `flock`, or have one without timeouts.
    let programs = vec![Path::new("/usr/bin/flock"), Path::new("/bin/bash")];
    let busybox = Image { name: "holdfast.test/busybox:1", programs, shell: true, ..Image::default() };
    busybox.write(&folder.join("busybox.tar"))?;
    for (program, tags) in SIDECARS {
        for tag in tags {
            let name = format!("registry.k8s.io/sig-storage/{program}:{tag}");
            let archive = write_program(folder, sidecars, &name, program)?;
            fs::rename(archive, folder.join(format!("{program}-{tag}.tar"))).context("name the image")?;
        }
    }
    // What `cluster.sh` waits for.
    fs::write(folder.join("complete"), "").context("say that all images are there")
}

/// Writes the image `name` into `folder`. It runs one program of `tools`.
pub fn write_program(folder: &Path, tools: &Path, name: &str, program: &str) -> anyhow::Result<PathBuf> {
    let archive = folder.join(format!("{program}.tar"));
    single(name, &tools.join(program), &format!("/bin/{program}")).write(&archive)?;
    Ok(archive)
}

/// An image with one program, which it runs.
fn single<'a>(name: &'a str, program: &'a Path, entrypoint: &'a str) -> Image<'a> {
    Image { name, programs: vec![program], entrypoint: Some(entrypoint), ..Image::default() }
}
