//! The CPU architectures for which an image can be built.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// A CPU architecture.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Architecture {
    /// x86-64.
    Amd64,
    /// 64-bit Arm.
    Arm64,
}

impl Architecture {
    /// The architecture of a program, if it is an ELF file for another architecture than this machine's.
    pub fn foreign(program: &Path) -> Option<Architecture> {
        let mut header = [0; 20];
        File::open(program).ok()?.read_exact(&mut header).ok()?;
        // `e_machine`, see elf(5).
        let architecture = match header {
            [0x7f, b'E', b'L', b'F', .., 62, 0] => Architecture::Amd64,
            [0x7f, b'E', b'L', b'F', .., 183, 0] => Architecture::Arm64,
            _ => return None,
        };
        (!architecture.is_native()).then_some(architecture)
    }

    /// Whether this machine has this architecture.
    pub fn is_native(self) -> bool {
        self.name() == native()
    }

    /// The name that images, Kubernetes and Debian use.
    pub fn name(self) -> &'static str {
        match self {
            Architecture::Amd64 => "amd64",
            Architecture::Arm64 => "arm64",
        }
    }

    /// The Rust target.
    pub fn target(self) -> &'static str {
        match self {
            Architecture::Amd64 => "x86_64-unknown-linux-gnu",
            Architecture::Arm64 => "aarch64-unknown-linux-gnu",
        }
    }

    /// The GNU triplet: the prefix of the cross tools, and the directory of the libraries.
    pub fn triplet(self) -> &'static str {
        match self {
            Architecture::Amd64 => "x86_64-linux-gnu",
            Architecture::Arm64 => "aarch64-linux-gnu",
        }
    }
}

/// The name of the architecture on which a program runs.
pub fn of(program: &Path) -> &'static str {
    Architecture::foreign(program).map_or(native(), Architecture::name)
}

/// The name of this machine's architecture.
pub fn native() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
