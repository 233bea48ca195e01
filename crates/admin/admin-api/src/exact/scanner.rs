//! Finds the fields of a JSON text that lack their exact form.
//!
//! It reads the text once and builds no tree, so the order of the fields, the indentation and all digits stay as they are.
//! Each integer is noted until the field that contains it ends, which is how an array gets one twin for all its entries.

use std::ops::Range;

use super::{IDENTIFIERS, SAFE_MAX, SUFFIX};

/// The deepest nesting, as in serde_json.
const DEPTH_MAX: usize = 128;

/// A position in the text, and what to insert there.
pub(super) type Twin = (usize, String);

/// The missing twins, in the order of their positions. `None` if the text is not JSON.
pub(super) fn twins(text: &str) -> Option<Vec<Twin>> {
    let mut scanner = Scanner { text, at: 0, integers: Vec::new(), twins: Vec::new() };
    scanner.value(0)?;
    scanner.twins.sort_by_key(|(at, _)| *at);
    scanner.peek().is_none().then_some(scanner.twins)
}

struct Scanner<'a> {
    text: &'a str,
    at: usize,
    /// The integers of the fields that have not ended.
    integers: Vec<Range<usize>>,
    twins: Vec<Twin>,
}

impl<'a> Scanner<'a> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        let bytes = self.text.as_bytes();
        while bytes.get(self.at)?.is_ascii_whitespace() {
            self.at += 1;
        }
        Some(bytes[self.at])
    }

    /// Skips this byte if it is the next one.
    fn takes(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn value(&mut self, depth: usize) -> Option<()> {
        match self.peek().filter(|_| depth < DEPTH_MAX)? {
            b'{' => self.object(depth),
            b'[' => self.entries(b']', |scanner| scanner.value(depth + 1)),
            b'"' => self.string().map(drop),
            _ => self.word(),
        }
    }

    /// Reads an array or an object, from its opening bracket to `close`.
    fn entries(&mut self, close: u8, mut entry: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.at += 1;
        let first = self.at;
        if self.takes(close) {
            return Some(());
        }
        // A field copies the white space before it to its twin.
        self.at = first;
        loop {
            entry(self)?;
            if !self.takes(b',') {
                return self.takes(close).then_some(());
            }
        }
    }

    fn object(&mut self, depth: usize) -> Option<()> {
        let (mut wanted, mut present) = (Vec::new(), Vec::new());
        self.entries(b'}', |scanner| {
            let (name, twin) = scanner.field(depth)?;
            wanted.extend(twin.map(|twin| (name, twin)));
            present.extend(name.strip_suffix(SUFFIX));
            Some(())
        })?;
        self.twins
            .extend(wanted.into_iter().filter(|(name, _)| !present.contains(name)).map(|(_, twin)| twin));
        Some(())
    }

    /// Reads a field. Returns its name, and its twin if it needs one.
    fn field(&mut self, depth: usize) -> Option<(&'a str, Option<Twin>)> {
        let (text, start, outer) = (self.text, self.at, self.integers.len());
        let name = self.string()?;
        let name_end = self.at - 1;
        self.takes(b':').then_some(())?;
        self.value(depth + 1)?;
        let integers = &self.integers[outer..];
        let is_identifier =
            IDENTIFIERS.contains(&name) && integers.last().is_some_and(|one| one.end == self.at);
        let twin = (is_identifier || integers.iter().any(|one| is_large(&text[one.clone()]))).then(|| {
            let (mut twin, mut copied) = (format!(",{}{SUFFIX}", &text[start..name_end]), name_end);
            for integer in integers {
                twin.extend([&text[copied..integer.start], "\"", &text[integer.clone()], "\""]);
                copied = integer.end;
            }
            (self.at, twin + &text[copied..self.at])
        });
        self.integers.truncate(outer);
        Some((name, twin))
    }

    /// Reads a string, and returns it with its escapes.
    fn string(&mut self) -> Option<&'a str> {
        self.takes(b'"').then_some(())?;
        let start = self.at;
        loop {
            match self.text.as_bytes().get(self.at)? {
                b'"' => break,
                b'\\' => self.at += 2,
                _ => self.at += 1,
            }
        }
        self.at += 1;
        self.text.get(start..self.at - 1)
    }

    /// Reads a number, `true`, `false` or `null`.
    fn word(&mut self) -> Option<()> {
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let start = self.at;
        self.at += self.text.get(start..)?.bytes().take_while(is_part).count();
        let word = &self.text[start..self.at];
        let digits = word.strip_prefix('-').unwrap_or(word);
        if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) {
            self.integers.push(start..self.at);
        }
        (!word.is_empty()).then_some(())
    }
}

fn is_large(integer: &str) -> bool {
    !integer.trim_start_matches('-').parse::<u64>().is_ok_and(|magnitude| magnitude <= SAFE_MAX)
}
