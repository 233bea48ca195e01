//! Removes credentials from what goes into a support bundle.
//!
//! This is the second line of defense. The first is that a bundle reads no source that is meant to hold a secret.

use std::ops::Range;

use serde_json::Value;

/// What replaces a secret.
pub const REDACTED: &str = "(redacted)";

/// The beginnings of join tokens, JSON Web Tokens, AWS access key IDs, and PEM files in Base64.
const TOKEN_PREFIXES: [&str; 5] = ["hf1.", "eyJ", "AKIA", "ASIA", "LS0tLS1CRUdJTi"];

/// A shorter word is no token.
const TOKEN_MIN: usize = 20;

/// The ends of names whose values are secret, in lower case and without separators.
const SECRET_NAMES: [&str; 15] = [
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "credential",
    "signature",
    "accesskey",
    "accesskeyid",
    "secretkey",
    "privatekey",
    "recoverykey",
    "masterkey",
    "encryptionkey",
    "apikey",
];

/// Redacts all strings of a document, and the strings under names that suggest a secret.
pub fn document(value: &mut Value) {
    match value {
        Value::String(string) => *string = text(string),
        Value::Array(values) => values.iter_mut().for_each(document),
        Value::Object(fields) => {
            for (name, value) in fields {
                if value.is_string() && is_secret_name(name) {
                    *value = REDACTED.into()
                } else {
                    document(value)
                }
            }
        }
        _ => {}
    }
}

/// Redacts private keys, tokens, the user and password in URLs, and values after names that suggest a secret.
pub fn text(text: &str) -> String {
    let (mut out, mut copied, mut at) = (String::with_capacity(text.len()), 0, 0);
    while let Some(skipped) = text.as_bytes()[at..].iter().position(|byte| is_word(*byte)) {
        let start = at + skipped;
        // In JSON, a word may follow an escaped line break.
        let is_escape = text[..start].ends_with('\\') && text[start..].starts_with(['n', 'r', 't']);
        at = if is_escape { start + 1 } else { end_of(text, start, is_word) };
        if let Some(secret) = secret_at(text, start..at).filter(|secret| !secret.is_empty()) {
            out.push_str(&text[copied..secret.start]);
            out.push_str(REDACTED);
            (copied, at) = (secret.end, secret.end);
        }
    }
    out + &text[copied..]
}

/// The secret that begins with a word, or that the word introduces.
fn secret_at(text: &str, Range { start, end }: Range<usize>) -> Option<Range<usize>> {
    let (word, rest) = (&text[start..end], &text[end..]);
    if word.ends_with("-----BEGIN") {
        let (label, body) = rest.split_once("-----")?;
        let key_end =
            body.find("KEY-----").map_or(text.len(), |at| text.len() - body.len() + at + "KEY-----".len());
        return label.ends_with("PRIVATE KEY").then_some(start..key_end);
    }
    if word.len() >= TOKEN_MIN && TOKEN_PREFIXES.iter().any(|prefix| word.starts_with(prefix)) {
        return Some(start..end_of(text, end, is_value));
    }
    if rest.starts_with("://") {
        let authority = &text[end + 3..end_of(text, end + 3, |byte| !b"/\" \n".contains(&byte))];
        return authority.rfind('@').map(|at| end + 3..end + 3 + at);
    }
    if matches!(word, "Bearer" | "Basic") && rest.starts_with(' ') {
        return Some(end + 1..end_of(text, end + 1, is_value));
    }
    let value = end_of(text, end, |byte| b" :=\"'\\".contains(&byte));
    let separator = &text[end..value];
    let has_value = separator.contains([':', '=']) || (word.starts_with("--") && separator.starts_with(' '));
    if !has_value || !is_secret_name(word) {
        return None;
    }
    let Some(quote) = separator.chars().last().filter(|last| matches!(last, '"' | '\'')) else {
        return Some(value..end_of(text, value, is_value));
    };
    // The closing quote is escaped as deeply as the opening one.
    let escapes = |before: &str| before.len() - before.trim_end_matches('\\').len();
    let (depth, rest) = (escapes(&text[end..value - 1]), &text[value..]);
    let mut ends = rest.match_indices([quote, '\n']).map(|(at, found)| (at, found, escapes(&rest[..at])));
    let close = ends.find(|(_, found, escaped)| *found == "\n" || *escaped == depth);
    Some(value..close.map_or(text.len(), |(at, _, escaped)| value + at - escaped))
}

fn is_secret_name(name: &str) -> bool {
    let letters =
        || name.bytes().rev().filter(u8::is_ascii_alphanumeric).map(|byte| byte.to_ascii_lowercase());
    SECRET_NAMES.iter().any(|end| letters().take(end.len()).eq(end.bytes().rev()))
}

/// The end of the run of matching bytes at `from`. `matches` must treat all bytes outside ASCII alike.
fn end_of(text: &str, from: usize, matches: impl Fn(u8) -> bool) -> usize {
    from + text.as_bytes()[from..].iter().take_while(|byte| matches(**byte)).count()
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.')
}

fn is_value(byte: u8) -> bool {
    !byte.is_ascii_whitespace() && !b"\"'\\".contains(&byte)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{REDACTED, document, text};

    #[test]
    fn credentials_are_removed_and_their_context_stays() {
        for (given, expected) in [
            ("a\n-----BEGIN EC PRIVATE KEY-----\nMHcC\n-----END EC PRIVATE KEY-----\nb", "a\n#\nb"),
            ("cut: -----BEGIN PRIVATE KEY-----\nMHcC", "cut: #"),
            ("agent --join hf1.abcdefghijklmnopqrstuvwxyz+/= --data d", "agent --join # --data d"),
            (r#"{"m":"got\neyJhbGciOiJSUzI1NiJ9.e30.c2ln"}"#, r#"{"m":"got\n#"}"#),
            ("key AKIAIOSFODNN7EXAMPLE is unknown", "key # is unknown"),
            ("https://me:p@ss@host/a@b", "https://#@host/a@b"),
            (r#""password":"a\"b" c"#, r##""password":"#" c"##),
            ("tool --secret-key abc -v", "tool --secret-key # -v"),
            ("Authorization: Bearer abc", "Authorization: Bearer #"),
            ("é aws_secret_access_key = ü/1+ é", "é aws_secret_access_key = # é"),
            (r#"{"recoveryKey":"four words of it","a":1}"#, r##"{"recoveryKey":"#","a":1}"##),
            (r#""{\"password\":\"a b\"}""#, r##""{\"password\":\"#\"}""##),
        ] {
            assert_eq!(text(given), expected.replace('#', REDACTED));
            given.char_indices().for_each(|(at, _)| drop((text(&given[..at]), text(&given[at..]))));
        }
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        for plain in [
            "",
            "the token has expired",
            "secretName: s3",
            "s3://b/p data@daily",
            "-----BEGIN CERTIFICATE-----\nMII",
        ] {
            assert_eq!(text(plain), plain);
        }
    }

    #[test]
    fn a_document_keeps_its_shape() {
        let mut value = json!({"api-key": "a", "secret": {"secretName": "s3"}, "args": ["--token=b"]});
        document(&mut value);
        assert_eq!(
            value,
            json!({"api-key": REDACTED, "secret": {"secretName": "s3"}, "args": ["--token=(redacted)"]})
        );
    }
}
