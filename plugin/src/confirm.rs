//! The question before a dangerous action.
//!
//! The effort matches the danger: most questions take `y`, and those that destroy current files take a name. If standard input is
//! not a terminal, the action proceeds, because released scripts depend on that, unless the question is [`Question::required`].
//! So does a command in the background, which the kernel would stop when it reads the answer.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Write};

use anyhow::{Context, bail, ensure};

use crate::text::escaped;

/// More than any name, in bytes.
const ANSWER_MAX: u64 = 8 << 10;

/// A request for confirmation.
#[must_use = "a question has no effect until it is asked"]
pub struct Question {
    text: String,
    /// The name of the object, which also counts as a yes.
    name: Option<String>,
    needs_name: bool,
    /// The error without a terminal.
    refusal: Option<String>,
}

impl Question {
    /// A question that takes `y` or `yes`. The text says what will happen, and whether it can be undone.
    pub fn new(text: impl Into<String>) -> Question {
        Question { text: text.into(), name: None, needs_name: false, refusal: None }
    }

    /// Accepts the name of the object as an answer and, with `needs_name`, nothing else.
    pub fn naming(self, name: &str, needs_name: bool) -> Question {
        Question { name: Some(name.to_owned()), needs_name, ..self }
    }

    /// Requires `--yes` without a terminal. `action` completes "add --yes to".
    pub fn required(self, action: &str) -> Question {
        self.or_refuse(format!("cannot ask for confirmation without a terminal; add --yes to {action}"))
    }

    /// Fails with this message without a terminal.
    pub fn or_refuse(self, refusal: String) -> Question {
        Question { refusal: Some(refusal), ..self }
    }

    /// Succeeds if the action may proceed. `yes` is the flag `--yes`.
    pub fn ask(self, yes: bool) -> anyhow::Result<()> {
        if yes {
            return Ok(());
        }
        let stdin = io::stdin();
        let can_answer = stdin.is_terminal() && (self.refusal.is_some() || !runs_in_background(&stdin));
        let answers = can_answer.then(|| stdin.lock());
        // The question must be visible even if the output is redirected, and must not end up in JSON.
        match File::options().write(true).open("/dev/tty") {
            Ok(terminal) => self.ask_on(answers, terminal),
            Err(_) => self.ask_on(answers, io::stderr()),
        }
    }

    /// `answers` is `None` without a terminal.
    fn ask_on(self, answers: Option<impl BufRead>, mut screen: impl Write) -> anyhow::Result<()> {
        let answers = match (answers, self.refusal) {
            (Some(answers), _) => answers,
            (None, Some(refusal)) => bail!(refusal),
            (None, None) => return Ok(()),
        };
        let text: Vec<String> = self.text.lines().map(escaped).collect();
        let prompt = match &self.name {
            Some(name) if self.needs_name => format!("\nType {} to confirm:", escaped(name)),
            _ => " [y/N]".to_owned(),
        };
        write!(screen, "{}{prompt} ", text.join("\n")).context("cannot ask for confirmation; add --yes")?;
        let mut line = String::new();
        answers.take(ANSWER_MAX).read_line(&mut line).context("cannot read the answer")?;
        let is_yes = !self.needs_name && types::spelling::is_one_of(&line, &["y", "yes"]);
        // A volume may be called `n` or `no`.
        let is_no = !self.needs_name && types::spelling::is_one_of(&line, &["n", "no"]);
        let is_name = !is_no && self.name.as_deref() == Some(line.trim());
        ensure!(is_yes || is_name, "canceled; nothing was changed");
        Ok(())
    }
}

/// Whether another process group has the terminal, as after `&` in a shell or under timeout(1) in a script.
fn runs_in_background(terminal: &io::Stdin) -> bool {
    let (Ok(stat), Ok(file)) = (std::fs::read_to_string("/proc/self/stat"), rustix::fs::fstat(terminal))
    else {
        return false;
    };
    is_background(&stat, file.st_rdev.into())
}

/// `stat` is the text of `/proc/PID/stat`. Job control applies only if `device` is the controlling terminal.
fn is_background(stat: &str, device: i128) -> bool {
    // The program's name is in parentheses, and may contain anything.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let [_state, _parent, group, _session, terminal, foreground, ..] = fields[..] else { return false };
    terminal.parse::<i128>() == Ok(device) && group != foreground
}

#[cfg(test)]
mod tests {
    use super::{Question, is_background};

    /// Whether the action proceeds, and what was shown.
    fn ask(question: Question, answer: Option<&str>) -> (bool, String) {
        let mut screen = Vec::new();
        let proceeds = question.ask_on(answer.map(str::as_bytes), &mut screen).is_ok();
        (proceeds, String::from_utf8(screen).expect("text"))
    }

    #[test]
    fn only_a_clear_yes_confirms() {
        let answers = ["y\n", " YES \n", "photos\n", "\n", "", "n\n", "yep\n", "Photos\n"];
        let results = |needs_name| {
            answers.map(|answer| ask(Question::new("Go?").naming("photos", needs_name), Some(answer)).0)
        };
        assert_eq!(results(false), [true, true, true, false, false, false, false, false]);
        assert_eq!(results(true), [false, false, true, false, false, false, false, false]);
        assert!(!ask(Question::new("Go?").naming("no", false), Some("no\n")).0);
    }

    #[test]
    fn a_script_proceeds_silently_unless_confirmation_is_required() {
        assert_eq!(ask(Question::new("Go?").naming("photos", true), None), (true, String::new()));
        assert_eq!(ask(Question::new("Go?").required("go"), None), (false, String::new()));
        assert!(Question::new("Go?").required("go").ask(true).is_ok());
    }

    #[test]
    fn only_another_group_on_the_controlling_terminal_means_the_background() {
        assert!(is_background("9 (a) b) R 1 9 5 34816 5 0", 34816));
        assert!(!is_background("9 (a) b) R 1 9 5 34816 9 0", 34816));
        assert!(!is_background("9 (a) R 1 9 5 34816 5 0", 34817));
        assert!(!is_background("9 (a) R 1 9 5 0 -1 0", 34816));
        assert!(!is_background("", 34816));
    }

    #[test]
    fn a_name_in_a_question_cannot_control_the_terminal() {
        assert_eq!(ask(Question::new("Delete \x1b[2J?"), Some("")).1, "Delete \\u{1b}[2J? [y/N] ");
    }
}
