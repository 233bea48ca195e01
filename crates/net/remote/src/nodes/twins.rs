//! Detects two live agents with one node name, as after a machine was cloned together with its certificate.

use std::time::Instant;

use super::SILENT;
use super::restarts::Process;

/// The other processes that have used an agent's name.
#[derive(Default)]
pub(super) struct Twins {
    /// The random number of the process that the current one replaced.
    replaced: Option<u64>,
    /// The process that is ignored, and when it was last heard.
    ignored: Option<(Process, Instant)>,
}

impl Twins {
    /// Whether a heartbeat of `sender` must be ignored in favor of `current`, which `is_alive` by its heartbeats.
    ///
    /// A new process normally means a restart. If the one that it replaced is heard again, both are running, and the older stays.
    pub(super) fn ignores(&mut self, sender: Process, current: Process, is_alive: bool) -> bool {
        if sender.life == current.life || sender.life == 0 || current.life == 0 {
            return false;
        }
        if is_alive && self.ignored.is_some_and(|(ignored, _)| ignored.life == sender.life) {
            self.ignored = Some((sender, Instant::now()));
            return true;
        }
        let has_returned = self.replaced.replace(current.life) == Some(sender.life);
        self.ignored = (has_returned && is_alive).then(|| (current, Instant::now()));
        false
    }

    /// The warning about the ignored agent, while that is running.
    pub(super) fn warning(&self, node: &str) -> Option<String> {
        let (ignored, _) = self.ignored.filter(|(_, heard)| heard.elapsed() < SILENT)?;
        Some(format!(
            "the agent at {} uses the node name {node}, which another running agent has; stop it, and give it its own \
             certificate, data directory and disks",
            ignored.at
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{Process, Twins};

    #[test]
    fn a_restart_is_accepted_and_a_twin_is_ignored_while_the_original_lives() {
        let [a, b, c] =
            [1, 3, 5].map(|life| Process { at: ([127, 0, 0, 1], 1).into(), life, level: 1, served: 0 });
        let mut twins = Twins::default();
        assert!(!twins.ignores(b, a, true) && !twins.ignores(c, b, true), "two restarts");
        assert_eq!(twins.warning("n"), None);
        assert!(!twins.ignores(b, c, true), "b is still running");
        assert!(twins.ignores(c, b, true) && twins.warning("n").is_some());
        assert!(!twins.ignores(c, b, false), "b has stopped");
        assert_eq!(twins.warning("n"), None);
    }
}
