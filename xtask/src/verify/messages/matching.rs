//! Finds code that looks inside a message.
//!
//! Two things give such code away. Either it searches for a phrase or compares with one, where a phrase is a literal or a
//! constant of several words. Or it searches a value that is named like a message, or compares that with a fixed text.

use std::collections::BTreeSet;

use super::tokens::{Kind, Token, begins_with, nesting};

/// The methods that search a text, in Rust and in JavaScript.
const SEARCHES: &str = "contains starts_with ends_with strip_prefix strip_suffix find rfind matches split rsplit \
    split_once rsplit_once eq_ignore_ascii_case includes startsWith endsWith indexOf \
    match search";

/// The last words of the names that messages have.
const MESSAGES: &str = "why message error err warning warnings cause refusal advice action summary sentence";

/// The methods that return the same text in another form.
const CONVERSIONS: &str =
    "as_str as_ref as_deref clone concat to_owned to_string to_lowercase toLowerCase trim unwrap_or_default";

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|one| one == word)
}

fn is_phrase(text: &str) -> bool {
    text.trim_start_matches('^').split(' ').filter(|word| word.starts_with(char::is_alphabetic)).count() >= 2
}

/// The names of the constants whose value is a phrase.
pub fn phrase_constants(tokens: &[Token]) -> impl Iterator<Item = &str> {
    (0..tokens.len()).filter(|at| matches!(tokens[*at].code(), "const" | "static")).filter_map(|at| {
        let name = tokens.get(at + 1).filter(|name| !name.text.contains(char::is_lowercase))?;
        let value = tokens[at..].iter().skip_while(|token| token.code() != "=").nth(1)?;
        (value.kind == Kind::Literal && is_phrase(&value.text)).then_some(name.text.as_str())
    })
}

/// The pattern of each match on message text.
///
/// `own` and `all` are the [`phrase_constants`] of the file's crate and of all crates. Unrelated constants share names, so
/// one of another crate counts only next to a message.
pub fn find<'a>(tokens: &'a [Token], own: &BTreeSet<&str>, all: &BTreeSet<&str>) -> Vec<&'a Token> {
    let is_wording = |token: &Token| match token.kind {
        Kind::Literal => is_phrase(&token.text),
        _ => own.contains(token.text.as_str()),
    };
    let mut found: Vec<&Token> = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let (before, after) = (&tokens[..at], &tokens[at + 1..]);
        let pattern = match (token.code(), after) {
            (".", [method, open, arguments @ ..]) if open.code() == "(" && is_in(SEARCHES, method.code()) => {
                operand(arguments).filter(|pattern| is_wording(pattern) || is_message(before, true))
            }
            ("==" | "!=" | "===" | "!==", _) => operand(after).filter(|other| {
                let is_fixed = other.kind == Kind::Literal || all.contains(other.text.as_str());
                is_wording(other) || (is_fixed && is_message(before, false))
            }),
            ("matches", [bang, group @ ..]) if bang.code() == "!" => {
                let mut depth = 0;
                let mut inside = group.iter().take_while(|token| {
                    depth += nesting(token);
                    depth > 0
                });
                inside.find(|token| is_wording(token))
            }
            // An arm of a `match`, the left side of a comparison, or a regular expression.
            _ if is_wording(token) => {
                let next = after.iter().map(Token::code).find(|code| *code != ")").unwrap_or_default();
                let is_compared = matches!(after.first().map(Token::code), Some("==" | "!=" | "===" | "!=="));
                (next == "=>" || is_compared || begins_with(after, &[".", "test"])).then_some(token)
            }
            _ => None,
        };
        found.extend(pattern.filter(|pattern| !found.contains(pattern)));
    }
    found
}

/// The literal or the name with which an expression begins, without references, wrappers and the path.
fn operand(tokens: &[Token]) -> Option<&Token> {
    let is_prefix = |at: &usize| {
        matches!(tokens[*at].code(), "&" | "*" | "(" | "[" | "::" | "!" | "Some" | "Err" | "format")
            || begins_with(&tokens[at + 1..], &["::"])
    };
    (0..tokens.len()).find(|at| !is_prefix(at)).map(|at| &tokens[at])
}

/// Whether the expression that ends with `tokens` is named like a message. With `or_formatted`, any value that is
/// converted to text on the spot counts too.
fn is_message(tokens: &[Token], or_formatted: bool) -> bool {
    let (mut depth, mut is_formatted) = (0, false);
    for token in tokens.iter().rev() {
        depth += nesting(token);
        let code = token.code();
        match code {
            _ if depth < 0 => {}
            "(" | "[" if depth == 0 => {}
            "." | "?" | "!" => {}
            "format" => return or_formatted,
            _ if is_in(CONVERSIONS, code) => is_formatted |= code == "to_string",
            _ => {
                let last_word = code.rsplit('_').next().unwrap_or_default();
                return is_in(MESSAGES, last_word) || (is_formatted && or_formatted);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::super::tokens::{Language, split};
    use super::{find, phrase_constants};

    fn found(source: &str, language: Language) -> usize {
        let source = format!("const LEADS: &str = \"it leads\"; const PREFIX: &str = \"auto-\"; {source}");
        let tokens = split(&source, language);
        let constants = phrase_constants(&tokens).collect();
        find(&tokens, &constants, &constants).len()
    }

    #[test]
    fn matches_on_messages_are_found() {
        for source in [
            r#"report.why.as_ref().filter(|text| text.contains(" is not taken: "))"#,
            r#"line.starts_with("the CA certificate")"#,
            r#"why.split_once(": ")"#,
            r#"status.message().contains("/dev/fuse")"#,
            r#"next_action.contains("spec.")"#,
            r#"e.to_string().contains("busy")"#,
            r#"format!("{error:#}").contains(&Deposed.to_string())"#,
            r#"text.strip_prefix(&format!("volume {name} is"))"#,
            "PHRASES.iter().any(|phrase| message.contains(phrase))",
            "if text == membership::LEADS {}",
            "if LEADS != text {}",
            r#"job.message.as_deref() == Some("paused")"#,
            r#"match text { Some("no leader") => {} }"#,
            r#"matches!(text, "x" | "no leader")"#,
        ] {
            assert_eq!(found(source, Language::Rust), 1, "{source}");
        }
        for source in
            ["error.message?.includes('leader')", "text === `no leader`", "if (/no leader/.test(text)) {}"]
        {
            assert_eq!(found(source, Language::JavaScript), 1, "{source}");
        }
    }

    #[test]
    fn other_comparisons_are_left_alone() {
        for source in [
            r#"// why.contains("no leader")"#,
            "name.starts_with(PREFIX)",
            r#"header.strip_prefix("Bearer ")"#,
            r#"problem.reason == "Unschedulable""#,
            "error.kind() == ErrorKind::NotFound",
            "error != last_error",
            "handle.to_string() == text",
            r#"match state { Down => "it is down", Up => LEADS }"#,
            "f(why, names.contains(name))",
        ] {
            assert_eq!(found(source, Language::Rust), 0, "{source}");
        }
    }
}
