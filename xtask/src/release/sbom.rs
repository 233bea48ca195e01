//! The software bill of materials, in the format of <https://cyclonedx.org/docs/1.5/json/>.
//!
//! cargo-cyclonedx knows only crates, so the images and their Debian packages would still need most of this code. It also takes
//! the crates from `cargo metadata`, which includes those that only the features of tests need.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};
use tooling::image::{Package, VERSION};

use super::ImageFile;
use crate::licenses::Crate;

/// The reference of the binary, which all archives and images contain.
const BINARY: &str = "holdfast";

/// Writes the document into `file`.
pub(super) fn write(
    file: &Path,
    revision: &str,
    crates: &[Crate],
    images: &[ImageFile],
) -> anyhow::Result<()> {
    fs::write(file, format!("{:#}\n", document(revision, crates, images))).context("write the SBOM")
}

fn document(revision: &str, crates: &[Crate], images: &[ImageFile]) -> Value {
    let mut components: BTreeMap<String, Value> = crates.iter().map(of_crate).collect();
    let mut dependencies = vec![json!({"ref": BINARY, "dependsOn": components.keys().collect::<Vec<_>>()})];
    for image in images {
        let distro = distro(&image.packages);
        let packages: BTreeMap<String, Value> =
            image.packages.iter().map(|one| of_package(one, &distro)).collect();
        let parts: Vec<&str> = packages.keys().map(String::as_str).chain([BINARY]).collect();
        let name = image.name();
        dependencies.push(json!({"ref": name, "dependsOn": parts}));
        let component =
            json!({"type": "container", "bom-ref": name, "name": image.repository, "version": VERSION});
        components.insert(name, component);
        components.extend(packages);
    }
    json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {
            "type": "application",
            "bom-ref": BINARY,
            "name": "holdfast",
            "version": VERSION,
            "licenses": [{"expression": "Apache-2.0"}],
            "pedigree": {"commits": [{"uid": revision}]},
        }},
        "components": components.values().collect::<Vec<_>>(),
        "dependencies": dependencies,
    })
}

fn of_crate(one: &Crate) -> (String, Value) {
    let url = format!("pkg:cargo/{}@{}", one.name, escaped(&one.version));
    let mut component = library(&url, &one.name, &one.version);
    component["licenses"] = json!([{"expression": one.license}]);
    (url, component)
}

/// The name by which scanners choose Debian's advisories. The version of `base-files` begins with Debian's release.
fn distro(packages: &[Package]) -> String {
    let base = packages.iter().find(|package| package.name == "base-files");
    let release = base.and_then(|base| base.version.split(|c: char| !c.is_ascii_digit()).next());
    release.map_or("debian".to_owned(), |release| format!("debian-{release}"))
}

/// Debian states licenses as prose, which the images have in /usr/share/doc.
fn of_package(package: &Package, distro: &str) -> (String, Value) {
    let Package { name, version, architecture, sources, .. } = package;
    let url =
        format!("pkg:deb/debian/{}@{}?arch={architecture}&distro={distro}", escaped(name), escaped(version));
    let mut component = library(&url, name, version);
    component["properties"] =
        sources.iter().map(|source| json!({"name": "source", "value": source})).collect();
    (url, component)
}

fn library(url: &str, name: &str, version: &str) -> Value {
    json!({"type": "library", "bom-ref": url, "purl": url, "name": name, "version": version})
}

/// A name or a version as part of a package URL.
fn escaped(text: &str) -> String {
    text.replace('+', "%2B")
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use serde_json::json;
    use tooling::image::Package;

    use super::{Crate, ImageFile, document};

    #[test]
    fn a_package_of_two_images_is_listed_once() {
        let package =
            Package::parse("Package: base-files\nVersion: 12.4\nArchitecture: arm64\n").expect("a package");
        let images = ["a", "b"].map(|name| ImageFile {
            repository: name.to_owned(),
            archive: PathBuf::new(),
            packages: vec![package.clone()],
        });
        let document = document("0123abc", &[Crate::example("zstd", "MIT", Path::new(""))], &images);
        assert_eq!(document["components"].as_array().expect("components").len(), 4);
        assert_eq!(document["dependencies"][0]["dependsOn"], json!(["pkg:cargo/zstd@1.0.0%2Ba"]));
        assert_eq!(
            document["dependencies"][2]["dependsOn"],
            json!(["pkg:deb/debian/base-files@12.4?arch=arm64&distro=debian-12", "holdfast"])
        );
    }
}
