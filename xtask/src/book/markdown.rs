//! Finds and replaces the inline links of a Markdown page. Code blocks and code spans are left alone.

/// What may follow a `<` that is meant as markup.
const MARKUP: &[&str] = &["!--", "br>", "http://", "https://"];

/// Replaces the target of each relative link with `replace(text, target)`.
///
/// Also escapes placeholders such as `<name>`, which a browser would hide as unknown tags.
pub fn rewrite(page: &str, mut replace: impl FnMut(&str, &str) -> String) -> String {
    let (mut output, mut in_code) = (String::new(), false);
    for line in page.split_inclusive('\n') {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        if in_code || is_fence {
            output.push_str(line);
        } else {
            rewrite_line(line, &mut replace, &mut output);
        }
    }
    output
}

/// The text and the target of each relative link.
pub fn links(page: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    rewrite(page, |text, target| {
        found.push((text.to_owned(), target.to_owned()));
        String::new()
    });
    found
}

fn rewrite_line(line: &str, replace: &mut dyn FnMut(&str, &str) -> String, output: &mut String) {
    let (mut at, mut text_start) = (0, 0);
    while let Some(first) = line[at..].chars().next() {
        let rest = &line[at..];
        let after = &rest[first.len_utf8()..];
        let mut length = first.len_utf8();
        match first {
            '`' => {
                let ticks = rest.len() - rest.trim_start_matches('`').len();
                length = rest[ticks..].find(&rest[..ticks]).map_or(ticks, |end| end + 2 * ticks);
            }
            '\\' => length += after.chars().next().map_or(0, char::len_utf8),
            '<' if !MARKUP.iter().any(|markup| after.starts_with(markup)) => output.push('\\'),
            '[' => text_start = at + 1,
            ']' => {
                if let Some(target) = relative_target(after) {
                    output.push_str(&format!("]({})", replace(&line[text_start..at], target)));
                    at += "]()".len() + target.len();
                    continue;
                }
            }
            _ => {}
        }
        output.push_str(&rest[..length]);
        at += length;
    }
}

/// The target of `(target)`, unless it is a URL or a heading of the same page.
fn relative_target(text: &str) -> Option<&str> {
    let (target, _) = text.strip_prefix('(')?.split_once(')')?;
    (!target.contains(':') && !target.starts_with('#')).then_some(target)
}

#[cfg(test)]
mod tests {
    use super::rewrite;

    #[test]
    fn links_and_placeholders_change_only_in_prose() {
        let same = "`[a](b) <c>` [d](#e) [f](https://example.com) \\<g> <!-- h -->\n```\n[a](b) <c>\n```\n";
        for (page, expected) in [
            (same, same),
            ("é [`a`](b.md#c), ![d](e.png)", "é [`a`](`a`=b.md#c), ![d](d=e.png)"),
            ("pvc-<id> and ``a ` <b>``", "pvc-\\<id> and ``a ` <b>``"),
        ] {
            assert_eq!(rewrite(page, |text, target| format!("{text}={target}")), expected);
        }
    }
}
