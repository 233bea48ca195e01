//! Compares the output of a command with the output that a page shows for it.

/// Whether every expected line matches a different line of `output`.
///
/// Order, spacing and additional lines do not matter. In an expected line, `<name>` stands for one word, and `...` at the end
/// stands for the rest of the line.
pub fn matches(expected: &str, output: &str) -> bool {
    let mut lines: Vec<&str> = output.lines().collect();
    expected.lines().filter(|line| !line.trim().is_empty()).all(|pattern| {
        let found = lines.iter().position(|line| line_matches(pattern, line));
        found.map(|index| lines.remove(index)).is_some()
    })
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let mut words = line.split_whitespace();
    for expected in pattern.split_whitespace() {
        if expected == "..." {
            return true;
        }
        if !words.next().is_some_and(|word| word_matches(expected, word)) {
            return false;
        }
    }
    words.next().is_none()
}

fn word_matches(pattern: &str, word: &str) -> bool {
    match (pattern.split_once('<'), pattern.rsplit_once('>')) {
        (Some((before, _)), Some((_, after))) => word
            .strip_prefix(before)
            .and_then(|rest| rest.strip_suffix(after))
            .is_some_and(|rest| !rest.is_empty()),
        _ => pattern == word,
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn output_must_contain_every_expected_line() {
        let output = "ID  STATE\n1a  follows\n2b  leads  0 entries\nready on 10.0.0.1:7400\n";
        for right in ["ID STATE", "<id> leads ...\n<id> follows ...", "ready on <address>:7400", ""] {
            assert!(matches(right, output), "{right}");
        }
        for wrong in
            ["ID", "<id> away ...", "<id> follows\n<id> follows", "ready on <address>:7401", "ID STATE <x>"]
        {
            assert!(!matches(wrong, output), "{wrong}");
        }
    }
}
