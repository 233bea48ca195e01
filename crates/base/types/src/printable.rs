//! Names and paths as text that is safe to print.

use alloc::string::String;

/// Bytes as one line of text, with escapes for control characters, backslashes and invalid UTF-8.
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character.is_control() || character == '\\' {
                true => text.extend(character.escape_default()),
                false => text.push(character),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::printable;

    #[test]
    fn different_names_print_differently_and_on_one_line() {
        assert_eq!(printable("café 1".as_bytes()), "café 1");
        assert_eq!(printable(b"a\nb"), r"a\nb");
        assert_eq!(printable(br"a\nb"), r"a\\nb");
        assert_eq!(printable(b"\xff\x1b"), r"\xff\u{1b}");
    }
}
