//! The two images of a release. They take nothing from this machine's own packages, so that every file has a known version,
//! license and source.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::architecture::Architecture;
use super::archive::write_variants;
use super::debian::Package;
use super::sysroot::Sysroot;
use super::{Image, product, samba};
use crate::shell;

/// The ingredients of the images for each architecture.
pub struct Released<'a> {
    /// The stripped binary, and Debian's packages.
    variants: Vec<(&'a Path, Sysroot)>,
    /// The files that every variant gets.
    overlay: PathBuf,
    labels: [(&'a str, &'a str); 3],
}

impl<'a> Released<'a> {
    /// Downloads Debian's packages below `work`. `documents` becomes /usr/share/doc/holdfast.
    pub fn download(
        binaries: &[(Architecture, &'a Path)],
        documents: &Path,
        revision: &'a str,
        work: &Path,
    ) -> anyhow::Result<Released<'a>> {
        let overlay = work.join("overlay");
        let place = overlay.join("usr/share/doc/holdfast");
        std::fs::create_dir_all(&place)?;
        shell::read(Command::new("cp").arg("--recursive").arg(documents.join(".")).arg(place))?;
        let mut variants = Vec::new();
        for &(architecture, binary) in binaries {
            let dir = work.join(format!("debian-{}", architecture.name()));
            variants.push((binary, Sysroot::download(architecture, &dir, &samba::PACKAGES)?));
        }
        let labels = [
            ("org.opencontainers.image.title", "Holdfast"),
            ("org.opencontainers.image.version", super::VERSION),
            ("org.opencontainers.image.revision", revision),
        ];
        Ok(Released { variants, overlay, labels })
    }

    /// Writes the Holdfast image, and returns the packages in it. Call it before [`Released::write_samba`].
    pub fn write_product(&self, name: &str, archive: &Path) -> anyhow::Result<Vec<Package>> {
        write_variants(&self.images(name), archive)?;
        self.packages()
    }

    /// Writes the image of SMB gateways, and returns the packages in it.
    pub fn write_samba(self, name: &str, archive: &Path) -> anyhow::Result<Vec<Package>> {
        let servers = self.variants.iter().map(|(_, sysroot)| sysroot.find(Path::new(samba::SMBD)));
        let servers = servers.collect::<anyhow::Result<Vec<PathBuf>>>()?;
        let mut images = self.images(name);
        for ((image, server), (_, sysroot)) in images.iter_mut().zip(&servers).zip(&self.variants) {
            image.programs.push(server);
            image.files = samba::paths(sysroot.architecture().triplet());
        }
        write_variants(&images, archive)?;
        self.packages()
    }

    fn images<'b>(&'b self, name: &'b str) -> Vec<Image<'b>> {
        let mut images = Vec::new();
        for (binary, sysroot) in &self.variants {
            images.push(Image {
                sysroot: Some(sysroot),
                overlay: Some(&self.overlay),
                labels: &self.labels,
                ..product(name, binary)
            });
        }
        images
    }

    fn packages(&self) -> anyhow::Result<Vec<Package>> {
        let mut packages = Vec::new();
        for (_, sysroot) in &self.variants {
            packages.extend(sysroot.packages()?);
        }
        Ok(packages)
    }
}
