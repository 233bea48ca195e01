//! A lexer that knows just enough of Rust and JavaScript to tell code from comments and literals.

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Language {
    Rust,
    JavaScript,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A name, a keyword or a number.
    Word,
    /// A string, a character or a regular expression. Its text is what stands between the delimiters.
    Literal,
    Punctuation,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    pub kind: Kind,
    pub text: String,
    pub line: usize,
}

impl Token {
    /// The text, or nothing for a literal, so that a literal is never taken for code.
    pub fn code(&self) -> &str {
        if self.kind == Kind::Literal { "" } else { &self.text }
    }
}

/// Longer ones first.
const OPERATORS: [&str; 7] = ["===", "!==", "==", "!=", "=>", "->", "::"];

/// Splits source code into tokens, without the comments.
pub fn split(source: &str, language: Language) -> Vec<Token> {
    let (mut tokens, mut rest, mut line) = (Vec::<Token>::new(), source, 1);
    while let Some(first) = rest.chars().next() {
        let expects_value =
            tokens.last().is_some_and(|last| matches!(last.code(), "(" | "," | "=" | "!" | "=>"));
        let (token, length) = if first.is_whitespace() {
            (None, first.len_utf8())
        } else if rest.starts_with("//") {
            (None, rest.find('\n').unwrap_or(rest.len()))
        } else if rest.starts_with("/*") {
            (None, rest.find("*/").map_or(rest.len(), |end| end + 2))
        } else if let Some((text, length)) = literal(rest, language, expects_value) {
            (Some((Kind::Literal, text)), length)
        } else if is_word(first) {
            let length = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
            (Some((Kind::Word, &rest[..length])), length)
        } else {
            let operator = OPERATORS.iter().find(|operator| rest.starts_with(**operator));
            let length = operator.map_or(first.len_utf8(), |operator| operator.len());
            (Some((Kind::Punctuation, &rest[..length])), length)
        };
        tokens.extend(token.map(|(kind, text)| Token { kind, text: text.to_owned(), line }));
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    tokens
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The content and the whole length of the literal at the start of `rest`, if there is one.
fn literal(rest: &str, language: Language, expects_value: bool) -> Option<(&str, usize)> {
    let first = rest.chars().next()?;
    match (language, first) {
        (Language::Rust, 'r') => {
            let hashes = rest[1..].bytes().take_while(|byte| *byte == b'#').count();
            let body = rest[1 + hashes..].strip_prefix('"')?;
            let end = body.find(&format!("\"{}", "#".repeat(hashes)))?;
            Some((&body[..end], end + 2 * hashes + 3))
        }
        // Anything longer is a lifetime.
        (Language::Rust, '\'') => {
            let is_character = rest[1..].starts_with('\\') || rest.chars().nth(2) == Some('\'');
            is_character.then(|| quoted(rest, first))?
        }
        (Language::Rust, '"') | (Language::JavaScript, '`') => quoted(rest, first),
        (Language::JavaScript, '"' | '\'') => quoted(rest.lines().next()?, first),
        (Language::JavaScript, '/') if expects_value => quoted(rest.lines().next()?, first),
        _ => None,
    }
}

fn quoted(rest: &str, quote: char) -> Option<(&str, usize)> {
    let mut is_escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        if c == quote && !is_escaped {
            return Some((&rest[1..at], at + 1));
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    None
}

/// Whether the tokens begin with this code.
pub fn begins_with(tokens: &[Token], code: &[&str]) -> bool {
    tokens.iter().map(Token::code).take(code.len()).eq(code.iter().copied())
}

/// How a token changes the depth of brackets.
pub fn nesting(token: &Token) -> i32 {
    match token.code() {
        "(" | "[" | "{" => 1,
        ")" | "]" | "}" => -1,
        _ => 0,
    }
}

/// Removes the items marked `#[cfg(test)]`. Also returns the names of those that are modules in other files.
pub fn without_tests(tokens: Vec<Token>) -> (Vec<Token>, Vec<String>) {
    let (mut kept, mut modules, mut rest) = (Vec::new(), Vec::new(), tokens.as_slice());
    while let Some(first) = rest.first() {
        if !begins_with(rest, &["#", "[", "cfg", "(", "test", ")", "]"]) {
            kept.push(first.clone());
            rest = &rest[1..];
            continue;
        }
        let mut depth = 0;
        let last = rest.iter().position(|token| {
            depth += nesting(token);
            depth <= 0 && matches!(token.code(), ";" | "}")
        });
        let (item, after) = rest.split_at(last.map_or(rest.len(), |last| last + 1));
        if let [.., keyword, name, _] = item
            && keyword.code() == "mod"
        {
            modules.push(name.text.clone());
        }
        rest = after;
    }
    (kept, modules)
}

#[cfg(test)]
mod tests {
    use super::{Kind, Language, split};

    fn literals(source: &str, language: Language) -> Vec<(String, usize)> {
        let all = split(source, language).into_iter().filter(|token| token.kind == Kind::Literal);
        all.map(|token| (token.text, token.line)).collect()
    }

    #[test]
    fn literals_are_told_from_comments_lifetimes_and_divisions() {
        let expected = |all: [(&str, usize); 3]| all.map(|(text, line)| (text.to_owned(), line));
        let rust = "// \"no\"\nfn f<'a>(x: &'a str) { ('\"', \"a\\\"\n// b\", /* \" */ r#\"c\"é\"#) }";
        assert_eq!(literals(rust, Language::Rust), expected([("\"", 2), ("a\\\"\n// b", 2), ("c\"é", 3)]));
        let script = "f(a / 2, b / 2, /it's/);\ng('x', `y`)";
        assert_eq!(literals(script, Language::JavaScript), expected([("it's", 1), ("x", 2), ("y", 2)]));
    }
}
