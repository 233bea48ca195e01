//! Failovers as the log of the engines reports them: what each found when it went on.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::Value;

/// The log of an `up`.
pub struct Log(PathBuf);

/// What one engine found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Takeover {
    /// Writes and commands that only the arena held.
    held: u64,
    /// Requests that came again.
    came_again: u64,
}

impl Takeover {
    /// Something could have been lost, or run twice.
    pub fn was_at_risk(&self) -> bool {
        self.held > 0 && self.came_again > 0
    }
}

impl Log {
    /// The log that lies there.
    pub fn new(path: &Path) -> Log {
        Log(path.to_path_buf())
    }

    /// Every take-over that was brought to its end.
    pub fn takeovers(&self) -> anyhow::Result<Vec<Takeover>> {
        let text = fs::read_to_string(&self.0).context("read the log")?;
        let mut all = Vec::new();
        let mut held = 0;
        for line in text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
            let number = |name: &str| line[name].as_u64().unwrap_or(0);
            match line["message"].as_str() {
                Some("resuming the mount from the previous engine") => {
                    held = number("records") + number("commands")
                }
                Some("the kernel has resent all pending requests") => {
                    all.push(Takeover { held, came_again: number("came") });
                }
                _ => {}
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::Log;

    #[test]
    fn takeovers_are_found_among_other_lines() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log");
        let text = r#"{"message":"resuming the mount from the previous engine","records":2,"commands":1}
no json
{"message":"the kernel has resent all pending requests","came":3}
{"message":"resuming the mount from the previous engine","records":0,"commands":0}
{"message":"the kernel has resent all pending requests","came":1}
{"message":"resuming the mount from the previous engine","records":4,"commands":0}
"#;
        std::fs::write(&path, text).expect("written");
        let found = Log::new(&path).takeovers().expect("read");
        let risks: Vec<bool> = found.iter().map(super::Takeover::was_at_risk).collect();
        assert_eq!(risks, [true, false], "the last one is not at its end");
    }
}
