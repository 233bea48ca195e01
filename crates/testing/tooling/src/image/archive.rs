//! Container images without Docker: programs and the libraries that they need, in one archive.
//!
//! The archive has both forms that tools read: an OCI image layout (`index.json`) and what `docker load` takes
//! (`manifest.json`), with the same blobs. The same programs give the same bytes.
//! <https://github.com/opencontainers/image-spec/blob/main/image-layout.md>

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::{Value, json};

use super::architecture::{self, Architecture};
use super::rdma;
use super::sysroot::Sysroot;
use crate::shell;

/// Where Debian puts it.
pub const BUSYBOX: &str = "/bin/busybox";

/// What makes a tar the same whenever and by whomever it is made.
const SAME_TAR: [&str; 6] =
    ["--format=gnu", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"];

/// The users of the image; 65532 is the unprivileged one that the chart names.
const PASSWD: &str = "root:x:0:0:root:/:/bin/sh\nholdfast:x:65532:65532:holdfast:/:/bin/sh\n";

const GROUP: &str = "root:x:0:\nholdfast:x:65532:\n";

/// What to put into an image.
#[derive(Default)]
pub struct Image<'a> {
    /// Its name with its tag.
    pub name: &'a str,
    /// The programs for /bin, all of one architecture. Those of another architecture than this machine's get libraries
    /// only together with `shell`.
    pub programs: Vec<&'a Path>,
    /// Files of this machine or of `sysroot` that keep their paths, with the libraries that they need.
    pub files: Vec<PathBuf>,
    /// The keys and values of its labels.
    pub labels: &'a [(&'a str, &'a str)],
    /// Whether it has busybox too, for a shell and all that belongs to one.
    pub shell: bool,
    /// Whether it has rdma-core too, if that is installed here or can be downloaded for another architecture.
    pub rdma: bool,
    /// What it runs, with the arguments that are given; without it, they name a program.
    pub entrypoint: Option<&'a str>,
    /// The packages that provide the shell and the libraries, instead of this machine.
    pub sysroot: Option<&'a Sysroot>,
    /// A directory whose files and links are added last, at the same paths below the root.
    pub overlay: Option<&'a Path>,
}

/// The media type of an index, which lists manifests or other indexes.
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// Writes the variants of one image, each for another architecture, into the file `archive`. Docker's classic image store
/// has one architecture per name, and loads the first.
pub fn write_variants(variants: &[Image<'_>], archive: &Path) -> anyhow::Result<()> {
    let name = variants.first().context("there is no image to write")?.name;
    let work = archive.with_extension(format!("new-{}", std::process::id()));
    fs::create_dir_all(&work).with_context(|| format!("create {}", work.display()))?;
    let written = write_in(name, variants, &work, archive).with_context(|| format!("write the image {name}"));
    fs::remove_dir_all(&work).context("remove the image's temporary files")?;
    written
}

fn write_in(name: &str, variants: &[Image<'_>], work: &Path, archive: &Path) -> anyhow::Result<()> {
    let layout = work.join("layout");
    fs::create_dir_all(layout.join("blobs/sha256"))?;
    let added = variants.iter().map(|variant| variant.add_to(&layout, work));
    let (manifests, docker): (Vec<Value>, Vec<Value>) = added.collect::<anyhow::Result<_>>()?;
    let index = |manifests: &[Value]| json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests});
    // A name refers to one descriptor, so several architectures need an index of their own.
    let mut named = match manifests.as_slice() {
        [only] => only.clone(),
        all => Blob::new(&layout, &index(all))?.described(INDEX),
    };
    // containerd reads the name from the first annotation; other tools read the tag from the second.
    let tag = name.rsplit_once(':').map_or("latest", |(_, tag)| tag);
    named["annotations"] =
        json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": tag});
    fs::write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    fs::write(layout.join("index.json"), index(&[named]).to_string())?;
    fs::write(layout.join("manifest.json"), json!(docker[..1]).to_string())?;
    let new = work.join("archive");
    tar(&new, &layout, &["oci-layout", "index.json", "manifest.json", "blobs"])?;
    fs::rename(&new, archive).context("move the archive into place")
}

impl Image<'_> {
    /// Writes it into the file `archive`.
    pub fn write(&self, archive: &Path) -> anyhow::Result<()> {
        write_variants(std::slice::from_ref(self), archive)
    }

    /// Adds its blobs to `layout`. Returns the descriptor of its manifest, and its entry for `manifest.json`.
    fn add_to(&self, layout: &Path, work: &Path) -> anyhow::Result<(Value, Value)> {
        let architecture = self.programs.first().copied().map_or(architecture::native(), architecture::of);
        let root = work.join(architecture);
        self.fill(&root)?;
        tar(&work.join("layer"), &root, &["."])?;
        let layer = Blob::take(layout, &work.join("layer"))?;
        let mut run = json!({"Env": ["PATH=/bin"]});
        if let Some(entrypoint) = self.entrypoint {
            run["Entrypoint"] = json!([entrypoint]);
        }
        for (key, value) in self.labels {
            run["Labels"][key] = json!(value);
        }
        let config = Blob::new(
            layout,
            &json!({
                "architecture": architecture,
                "os": "linux",
                "config": run,
                "rootfs": {"type": "layers", "diff_ids": [layer.digest()]},
            }),
        )?;
        let manifest = Blob::new(
            layout,
            &json!({
                "schemaVersion": 2,
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "config": config.described("application/vnd.oci.image.config.v1+json"),
                "layers": [layer.described("application/vnd.oci.image.layer.v1.tar")],
            }),
        )?;
        let mut described = manifest.described("application/vnd.oci.image.manifest.v1+json");
        described["platform"] = json!({"architecture": architecture, "os": "linux"});
        Ok((described, json!({"Config": config.path(), "RepoTags": [self.name], "Layers": [layer.path()]})))
    }

    /// Creates the directory `root` with all files of the image.
    pub fn fill(&self, root: &Path) -> anyhow::Result<()> {
        for folder in ["bin", "dev", "etc", "proc", "run", "sys", "tmp", "var"] {
            fs::create_dir_all(root.join(folder))?;
        }
        fs::write(root.join("etc/passwd"), PASSWD)?;
        fs::write(root.join("etc/group"), GROUP)?;
        let foreign = self.programs.first().copied().and_then(Architecture::foreign).filter(|_| self.shell);
        let downloads = root.with_extension(format!("sysroot-{}", std::process::id()));
        let downloaded = match (self.sysroot, foreign) {
            (None, Some(architecture)) => Some(Sysroot::download(architecture, &downloads, &[])?),
            _ => None,
        };
        let sysroot = self.sysroot.or(downloaded.as_ref());
        if self.shell {
            let busybox = Path::new(BUSYBOX);
            add(&sysroot.map_or(Ok(busybox.into()), |sysroot| sysroot.find(busybox))?, sysroot, root)?;
            // Debian builds the same applets for every architecture.
            for applet in shell::read(Command::new(BUSYBOX).arg("--list"))?.lines() {
                if applet != "busybox" {
                    symlink("busybox", root.join("bin").join(applet))?;
                }
            }
        }
        self.programs.iter().try_for_each(|program| add(program, sysroot, root))?;
        self.files.iter().try_for_each(|file| match sysroot {
            Some(sysroot) => sysroot.copy(file, root),
            None => copy(file, root).and_then(|()| copy_libraries(file, root)),
        })?;
        if self.rdma {
            add_rdma(sysroot, root)?;
        }
        if let Some(sysroot) = sysroot {
            sysroot.copy_licenses(root)?;
        }
        if let Some(overlay) = self.overlay {
            shell::read(Command::new("cp").arg("--archive").arg(overlay.join(".")).arg(root))?;
        }
        // Whatever this machine's files and its umask say.
        shell::read(Command::new("chmod").args(["--recursive", "u=rwX,go=rX"]).arg(root))?;
        fs::set_permissions(root.join("tmp"), Permissions::from_mode(0o1777))?;
        Ok(())
    }
}

/// A file of the layout that is called as its SHA-256.
struct Blob {
    sum: String,
    bytes: u64,
}

impl Blob {
    /// Moves a file into the layout.
    fn take(layout: &Path, file: &Path) -> anyhow::Result<Blob> {
        let told = shell::read(Command::new("sha256sum").arg(file))?;
        let sum = told.split(' ').next().unwrap_or_default().to_owned();
        let blob = Blob { sum, bytes: fs::metadata(file)?.len() };
        fs::rename(file, layout.join(blob.path()))?;
        Ok(blob)
    }

    /// Writes a document into the layout.
    fn new(layout: &Path, document: &Value) -> anyhow::Result<Blob> {
        let file = layout.join("document");
        fs::write(&file, document.to_string())?;
        Blob::take(layout, &file)
    }

    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.sum)
    }

    fn digest(&self) -> String {
        format!("sha256:{}", self.sum)
    }

    fn described(&self, media_type: &str) -> Value {
        json!({"mediaType": media_type, "digest": self.digest(), "size": self.bytes})
    }
}

/// Writes these files and folders of `folder` into `archive`: the same bytes whenever, and by whomever.
pub fn tar(archive: &Path, folder: &Path, names: &[&str]) -> anyhow::Result<()> {
    let mut tar = Command::new("tar");
    tar.args(SAME_TAR).arg("-cf").arg(archive).arg("-C").arg(folder).args(names);
    shell::read(&mut tar).map(drop)
}

/// Copies `program` into /bin below `root`, in the place of an applet of that name, and its libraries to where it looks.
fn add(program: &Path, sysroot: Option<&Sysroot>, root: &Path) -> anyhow::Result<()> {
    let place = root.join("bin").join(program.file_name().context("a program has a name")?);
    if place.is_symlink() {
        fs::remove_file(&place)?;
    }
    fs::copy(program, &place).with_context(|| format!("copy {}", program.display()))?;
    if let Some(sysroot) = sysroot {
        return sysroot.copy_libraries(program, root);
    }
    copy_libraries(program, root)
}

/// Copies rdma-core below `root`. An image without it works, over TCP.
fn add_rdma(sysroot: Option<&Sysroot>, root: &Path) -> anyhow::Result<()> {
    if let Some(sysroot) = sysroot {
        return sysroot.copy_rdma(root);
    }
    let files = rdma::files(Path::new("/"), &format!("{}-linux-gnu", std::env::consts::ARCH));
    if files.is_empty() {
        println!(
            "the image will use only TCP; for RDMA, first run `apt-get install ibverbs-providers rdmacm-utils`"
        );
    }
    files.iter().try_for_each(|file| copy(file, root).and_then(|()| copy_libraries(file, root)))
}

fn copy_libraries(program: &Path, root: &Path) -> anyhow::Result<()> {
    // It fails for what is linked statically, and then there is nothing to copy.
    let needs = shell::output(Command::new("ldd").arg(program))?;
    libraries(&String::from_utf8_lossy(&needs.stdout)).try_for_each(|library| copy(Path::new(library), root))
}

/// Copies a file to the same path below `root`.
fn copy(file: &Path, root: &Path) -> anyhow::Result<()> {
    let place = root.join(file.strip_prefix("/")?);
    fs::create_dir_all(place.parent().context("a file lies in a directory")?)?;
    fs::copy(file, &place).map(drop).with_context(|| format!("copy {}", file.display()))
}

/// The paths that `ldd` prints.
pub fn libraries(ldd: &str) -> impl Iterator<Item = &str> {
    ldd.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::process::Command;

    use serde_json::Value;

    use super::{Image, libraries, write_variants};
    use crate::shell;

    #[test]
    fn ldd_names_the_libraries() {
        let ldd = "\tlinux-vdso.so.1 (0x00007ffc)\n\tlibc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x7f)\n\t/lib64/ld-linux-x86-64.so.2 (0x7f)\n";
        assert_eq!(
            libraries(ldd).collect::<Vec<_>>(),
            ["/lib/x86_64-linux-gnu/libc.so.6", "/lib64/ld-linux-x86-64.so.2"]
        );
        assert_eq!(libraries("\tnot a dynamic executable\n").count(), 0);
    }

    #[test]
    fn one_name_leads_to_the_images_of_both_architectures() {
        let folder = tempfile::tempdir().expect("a folder");
        let programs = [("arm", 183), ("x86", 62)].map(|(name, machine)| {
            let program = folder.path().join(name);
            fs::write(&program, [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat()).expect("an ELF header");
            program
        });
        let variants = programs.each_ref().map(|program| Image {
            name: "tool:1",
            programs: vec![program],
            ..Image::default()
        });
        let archive = folder.path().join("both.tar");
        write_variants(&variants, &archive).expect("an archive");
        let read = |name: &str| -> Value {
            let text = shell::read(Command::new("tar").arg("-xOf").arg(&archive).arg(name)).expect("a file");
            serde_json::from_str(&text).expect("JSON")
        };
        let blob = |of: &Value| {
            read(&format!("blobs/{}", of["digest"].as_str().expect("a digest").replace(':', "/")))
        };
        let named = read("index.json")["manifests"].take();
        assert_eq!(named[0]["annotations"]["io.containerd.image.name"], "tool:1");
        assert!(named[1].is_null() && read("manifest.json")[1].is_null());
        for (at, architecture) in ["arm64", "amd64"].into_iter().enumerate() {
            let manifest = &blob(&named[0])["manifests"][at];
            assert_eq!(manifest["platform"]["architecture"], architecture);
            assert_eq!(blob(&blob(manifest)["config"])["architecture"], architecture);
        }
    }

    #[test]
    fn an_archive_is_the_same_each_time_and_both_of_its_forms_name_the_same_files() {
        let folder = tempfile::tempdir().expect("a folder");
        let image = Image {
            name: "registry.example.com:5000/a/tool:1.2",
            programs: vec![Path::new("/bin/cat")],
            entrypoint: Some("/bin/cat"),
            ..Image::default()
        };
        let [one, two] = ["one.tar", "two.tar"].map(|name| folder.path().join(name));
        image.write(&one).expect("an archive");
        image.write(&two).expect("another one");
        assert_eq!(fs::read(&one).expect("bytes"), fs::read(&two).expect("bytes"));

        let read = |name: &str| -> Value {
            let text = shell::read(Command::new("tar").arg("-xOf").arg(&one).arg(name)).expect("a document");
            serde_json::from_str(&text).expect("JSON")
        };
        let index = read("index.json");
        assert_eq!(index["manifests"][0]["annotations"]["org.opencontainers.image.ref.name"], "1.2");
        let path = |digest: &Value| {
            format!("blobs/sha256/{}", digest.as_str().expect("a digest").trim_start_matches("sha256:"))
        };
        let manifest = read(&path(&index["manifests"][0]["digest"]));
        let docker = &read("manifest.json")[0];
        assert_eq!(docker["RepoTags"][0], "registry.example.com:5000/a/tool:1.2");
        assert_eq!(docker["Config"], path(&manifest["config"]["digest"]));
        assert_eq!(docker["Layers"][0], path(&manifest["layers"][0]["digest"]));
        let config = read(&path(&manifest["config"]["digest"]));
        assert_eq!(config["rootfs"]["diff_ids"][0], manifest["layers"][0]["digest"]);
        let listed = Command::new("sh")
            .arg("-c")
            .arg("tar -xOf \"$0\" \"$1\" | tar -t")
            .arg(&one)
            .arg(path(&manifest["layers"][0]["digest"]))
            .output()
            .expect("a list");
        let listed = String::from_utf8(listed.stdout).expect("names");
        assert!(listed.lines().any(|name| name == "./bin/cat"), "{listed}");
    }
}
