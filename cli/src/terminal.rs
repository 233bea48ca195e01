//! The progress, notes and questions of the crate `recovery`, on standard error and the terminal.

use std::io::IsTerminal;

use crate::confirm::Question;
use crate::progress::Progress;

/// The standard streams of this process.
pub struct Stdio;

impl recovery::Terminal for Stdio {
    fn progress(&self, what: &'static str) -> recovery::Progress {
        let mut bar = Progress::new(what);
        Box::new(move |done, all| bar.at(done, all))
    }

    fn shows_progress(&self) -> bool {
        std::io::stderr().is_terminal()
    }

    fn note(&self, text: &str) {
        crate::output::note(text);
    }

    fn confirm(&self, question: String, refusal: Option<String>) -> anyhow::Result<()> {
        match refusal {
            Some(refusal) => Question::new(question).or_refuse(refusal).ask(false),
            None => Question::new(question).ask(false),
        }
    }
}
