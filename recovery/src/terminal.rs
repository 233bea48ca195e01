//! What a check, a restore or a rebuild needs from the person who runs it.

/// Takes how many units of some work are done, and how many there are. Dropping it ends the display.
pub type Progress = Box<dyn FnMut(u64, u64) + Send>;

/// Shows progress and notes, and asks questions. Results are returned instead.
pub trait Terminal {
    /// Begins to show the progress of work whose unit is `what`.
    fn progress(&self, what: &'static str) -> Progress;

    /// Whether progress is visible, which it is not in a log.
    fn shows_progress(&self) -> bool;

    /// Shows a line beside the result.
    fn note(&self, text: &str);

    /// Succeeds if the answer is yes. If nobody can answer, it fails with `refusal`, or succeeds if there is none.
    fn confirm(&self, question: String, refusal: Option<String>) -> anyhow::Result<()>;
}
