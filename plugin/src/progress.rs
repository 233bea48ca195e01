//! Progress bars for work that takes longer than a second. They appear only if standard error is a terminal.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::output::note;
use crate::text::escaped;

/// A bar that appears when its work has taken a second.
pub struct Progress {
    bar: ProgressBar,
    start: Instant,
    shown: bool,
    may_show: bool,
}

impl Progress {
    /// A bar for work whose name is `what`.
    pub fn new(what: &'static str) -> Progress {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        let style = ProgressStyle::with_template("{msg} {wide_bar} {human_pos}/{human_len} {eta}");
        bar.set_style(style.expect("the template is valid"));
        bar.set_message(what);
        Progress { bar, start: Instant::now(), shown: false, may_show: std::io::stderr().is_terminal() }
    }

    /// `done` of `all` units are done.
    pub fn at(&mut self, done: u64, all: u64) {
        if !self.shown && self.may_show && self.start.elapsed() > Duration::from_secs(1) {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
            self.shown = true;
        }
        self.bar.set_length(all);
        self.bar.set_position(done);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// One line of text that is updated in place, and erased when it is dropped.
pub struct StatusLine(ProgressBar);

impl StatusLine {
    /// An empty line.
    pub fn start() -> StatusLine {
        let style = ProgressStyle::with_template("{wide_msg}").expect("the template is valid");
        StatusLine(ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr()).with_style(style))
    }

    /// Replaces the text.
    pub fn show(&self, text: &str) {
        self.0.set_message(escaped(text));
    }

    /// Prints a note above the line. Unlike the line, it also appears without a terminal.
    pub fn note(&self, text: &str) {
        self.0.suspend(|| note(escaped(text)));
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
