//! The one type in which the control plane reports what is wrong.
//!
//! A [`Problem`] has a part for programs (the code, the subject and the fields) and a message for people. The message is
//! written once, where the problem is found, and travels with it, so a reader can print a problem whose code it does not
//! know. No program looks inside a message, so messages can be reworded at any time. The exceptions that released peers
//! impose are all in [`released`].

mod codes;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::codes::Code;
use crate::released;

/// The field with the underlying reason, as text.
pub const CAUSE: &str = "cause";

/// The field that says who renews a certificate: [`MANUAL`] or [`AUTOMATIC`].
pub const RENEWAL: &str = "renewal";
/// An administrator renews the certificate.
pub const MANUAL: &str = "manual";
/// The process renews its certificate.
pub const AUTOMATIC: &str = "automatic";

/// Opens the code in a [`Problem::tagged`] message.
const TAG: &str = "[holdfast:";

/// Something that is wrong or needs attention.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Problem {
    /// What kind of problem it is.
    pub code: Code,
    /// The node, disk or volume that it concerns, if the surrounding document does not say so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Details, whose names depend on the code.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, String>,
    /// For people: what is wrong, why, and what to do.
    pub message: String,
}

impl Problem {
    /// A problem without a subject or fields.
    pub fn new(code: Code, message: impl Into<String>) -> Problem {
        Problem { code, subject: None, fields: BTreeMap::new(), message: message.into() }
    }

    /// Sets the subject.
    pub fn about(self, subject: impl ToString) -> Problem {
        Problem { subject: Some(subject.to_string()), ..self }
    }

    /// Adds a field.
    pub fn with(mut self, name: &str, value: impl ToString) -> Problem {
        self.fields.insert(name.to_owned(), value.to_string());
        self
    }

    /// The value of a field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }

    /// The field [`CAUSE`], or else the message.
    pub fn cause(&self) -> &str {
        self.field(CAUSE).unwrap_or(&self.message)
    }

    /// The message with its code appended, for channels that carry only text, such as kubelet's events.
    pub fn tagged(&self) -> String {
        format!("{} {TAG}{}]", released::event_text(self), self.code.name())
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Problem {}

/// The code of a text that contains a [`Problem::tagged`] message, or a message of a released CSI driver.
pub fn code_in(text: &str) -> Code {
    // The last tag counts, because a path or a name earlier in the message may imitate one.
    match text.rsplit_once(TAG).and_then(|(_, rest)| rest.split_once(']')) {
        Some((name, _)) => Code::ALL.iter().copied().find(|code| code.name() == name).unwrap_or_default(),
        None => released::code_of_event(text),
    }
}

/// The value of a field `why`: all problems in one line, or `None` if there are none.
pub fn why(problems: &[Problem]) -> Option<String> {
    problems.iter().map(released::text).reduce(|all, one| format!("{all}; {one}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::{CAUSE, Code, Problem, code_in};

    #[test]
    fn a_problem_keeps_its_json_and_an_unknown_code_keeps_its_message() {
        let problem = Problem::new(Code::DiskRefused, "m").about("n1").with(CAUSE, "c");
        let document =
            json!({"code": "disk-refused", "subject": "n1", "fields": {"cause": "c"}, "message": "m"});
        assert_eq!(json!(problem), document);
        assert_eq!(serde_json::from_value::<Problem>(document).expect("parsed"), problem);
        let newer = serde_json::from_value::<Problem>(json!({"code": "of-next-year", "message": "m"}));
        assert_eq!(newer.expect("parsed"), Problem::new(Code::Unknown, "m"));
    }

    #[test]
    fn every_code_survives_a_channel_of_text() {
        for code in Code::ALL {
            let event =
                format!("kubelet says: {}.", Problem::new(*code, "[holdfast:full] /dev/fuse").tagged());
            assert_eq!(code_in(&event), *code, "{event}");
        }
        assert_eq!(code_in("/dev/fuse [holdfast:of-next-year]"), Code::Unknown);
    }

    #[test]
    fn the_manual_lists_exactly_the_codes() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/problems.md");
        let page = std::fs::read_to_string(page).expect("the page");
        let (_, tables) = page.split_once("\n## Codes\n").expect("the section");
        let rows = tables.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let codes: BTreeSet<&str> = Code::ALL.iter().map(|code| code.name()).collect();
        assert_eq!(codes.len(), Code::ALL.len(), "two codes have one name");
        assert_eq!(rows.collect::<BTreeSet<_>>(), codes);
    }
}
