//! The parts of a volume's storage policy that a directory or a file can override.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;

use crate::reduction::Compression;
use crate::redundancy::Redundancy;

/// The policy of a file, or of everything below a directory. What is `None` comes from the enclosing directories, and finally from
/// the volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PathPolicy {
    /// How the data is protected.
    pub redundancy: Option<Redundancy>,
    /// How new data is compressed.
    pub compression: Option<Compression>,
    /// Whether new data is deduplicated.
    pub dedupe: Option<bool>,
}

impl PathPolicy {
    /// Overrides nothing.
    pub const INHERIT: PathPolicy = PathPolicy { redundancy: None, compression: None, dedupe: None };

    /// This policy, with its gaps filled from `outer`.
    pub fn or(self, outer: PathPolicy) -> PathPolicy {
        PathPolicy {
            redundancy: self.redundancy.or(outer.redundancy),
            compression: self.compression.or(outer.compression),
            dedupe: self.dedupe.or(outer.dedupe),
        }
    }
}

impl fmt::Display for PathPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.redundancy.map(|redundancy| redundancy.to_string()),
            self.compression.map(|method| alloc::format!("compression {method}")),
            self.dedupe.map(|dedupe| alloc::format!("dedupe {dedupe}")),
        ];
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        f.write_str(&if parts.is_empty() { "inherited".to_string() } else { parts.join(", ") })
    }
}

/// What a volume's options say about its path policies, which have a row of their own.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PathSummary {
    /// Rises with each change of a path policy. 0: the volume never had one.
    pub generation: u32,
    /// The redundancies that paths ask for, in order.
    pub schemes: Vec<Redundancy>,
}

impl PathSummary {
    /// The redundancy that an extent or a write asks for, as long as some path still has it.
    pub fn current(&self, asked: Option<Redundancy>) -> Option<Redundancy> {
        asked.filter(|asked| self.schemes.contains(asked))
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<PathSummary> {
        let mut words = text.split(' ');
        let generation = words.next()?.parse().ok()?;
        Some(PathSummary { generation, schemes: words.map(|word| word.parse().ok()).collect::<Option<_>>()? })
    }
}

impl fmt::Display for PathSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.generation)?;
        self.schemes.iter().try_for_each(|scheme| write!(f, " {scheme}"))
    }
}
