//! Container images without Docker: programs of this machine and the libraries that they need, in one archive.
//!
//! The archive has both forms that tools read: an OCI image layout (`index.json`) and what `docker load` takes
//! (`manifest.json`), with the same blobs. The same programs give the same bytes.
//! <https://github.com/opencontainers/image-spec/blob/main/image-layout.md>

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde_json::{Value, json};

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
pub struct Image<'a> {
    /// Its name with its tag.
    pub name: &'a str,
    /// Programs of this machine, for /bin.
    pub programs: Vec<&'a Path>,
    /// Whether it has busybox too, for a shell and all that belongs to one.
    pub shell: bool,
    /// What it runs, with the arguments that are given; without it, they name a program.
    pub entrypoint: Option<&'a str>,
}

impl Image<'_> {
    /// Writes it into the file `archive`.
    pub fn write(&self, archive: &Path) -> anyhow::Result<()> {
        let work = archive.with_extension(format!("new-{}", std::process::id()));
        let written = self.write_in(&work, archive).with_context(|| format!("write the image {}", self.name));
        fs::remove_dir_all(&work).context("clear what the image was made of")?;
        written
    }

    fn write_in(&self, work: &Path, archive: &Path) -> anyhow::Result<()> {
        let (root, layout) = (work.join("root"), work.join("layout"));
        self.fill(&root)?;
        fs::create_dir_all(layout.join("blobs/sha256"))?;
        tar(&work.join("layer"), &root, &["."])?;
        let layer = Blob::take(&layout, &work.join("layer"))?;
        let mut run = json!({"Env": ["PATH=/bin"]});
        if let Some(entrypoint) = self.entrypoint {
            run["Entrypoint"] = json!([entrypoint]);
        }
        let config = Blob::new(
            &layout,
            &json!({
                "architecture": architecture(),
                "os": "linux",
                "config": run,
                "rootfs": {"type": "layers", "diff_ids": [layer.digest()]},
            }),
        )?;
        let manifest = Blob::new(
            &layout,
            &json!({
                "schemaVersion": 2,
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "config": config.described("application/vnd.oci.image.config.v1+json"),
                "layers": [layer.described("application/vnd.oci.image.layer.v1.tar")],
            }),
        )?;
        let mut described = manifest.described("application/vnd.oci.image.manifest.v1+json");
        described["platform"] = json!({"architecture": architecture(), "os": "linux"});
        // By the first one containerd knows the name, by the second one others know the tag.
        let tag = self.name.rsplit_once(':').map_or("latest", |(_, tag)| tag);
        described["annotations"] =
            json!({"io.containerd.image.name": self.name, "org.opencontainers.image.ref.name": tag});
        let index = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": [described],
        });
        let docker = json!([{"Config": config.path(), "RepoTags": [self.name], "Layers": [layer.path()]}]);
        fs::write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        fs::write(layout.join("index.json"), index.to_string())?;
        fs::write(layout.join("manifest.json"), docker.to_string())?;
        let new = work.join("archive");
        tar(&new, &layout, &["oci-layout", "index.json", "manifest.json", "blobs"])?;
        fs::rename(&new, archive).context("put the archive into its place")
    }

    /// Makes the folder `root` with all files of the image.
    pub fn fill(&self, root: &Path) -> anyhow::Result<()> {
        for folder in ["bin", "dev", "etc", "proc", "run", "sys", "tmp", "var"] {
            fs::create_dir_all(root.join(folder))?;
        }
        fs::write(root.join("etc/passwd"), PASSWD)?;
        fs::write(root.join("etc/group"), GROUP)?;
        if self.shell {
            let busybox = Path::new(BUSYBOX);
            add(busybox, root)?;
            for applet in shell::read(Command::new(busybox).arg("--list"))?.lines() {
                if applet != "busybox" {
                    symlink("busybox", root.join("bin").join(applet))?;
                }
            }
        }
        self.programs.iter().try_for_each(|program| add(program, root))?;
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
fn add(program: &Path, root: &Path) -> anyhow::Result<()> {
    let place = root.join("bin").join(program.file_name().context("a program has a name")?);
    if place.is_symlink() {
        fs::remove_file(&place)?;
    }
    fs::copy(program, &place).with_context(|| format!("copy {}", program.display()))?;
    // It fails for what is linked statically, and then there is nothing to copy.
    let needs = shell::output(Command::new("ldd").arg(program))?;
    for library in libraries(&String::from_utf8_lossy(&needs.stdout)) {
        let place = root.join(library.trim_start_matches('/'));
        fs::create_dir_all(place.parent().context("a library lies in a folder")?)?;
        fs::copy(library, &place).with_context(|| format!("copy {library}"))?;
    }
    Ok(())
}

/// The paths that `ldd` prints.
pub fn libraries(ldd: &str) -> impl Iterator<Item = &str> {
    ldd.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')))
}

/// The architecture of this machine, as images and nodes have it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::process::Command;

    use serde_json::Value;

    use super::{Image, libraries};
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
    fn an_archive_is_the_same_each_time_and_both_of_its_forms_name_the_same_files() {
        let folder = tempfile::tempdir().expect("a folder");
        let image = Image {
            name: "registry.example.com:5000/a/tool:1.2",
            programs: vec![Path::new("/bin/cat")],
            shell: false,
            entrypoint: Some("/bin/cat"),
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
