//! Takes commands from a page of the manual.

use anyhow::ensure;

/// The blocks marked `sh` in a section of the manual, without the indentation of their list item.
pub fn commands(manual: &str, section: &str) -> anyhow::Result<Vec<String>> {
    let (_, rest) = manual.split_once(&format!("\n## {section}\n")).unwrap_or_default();
    let (mut blocks, mut indent) = (Vec::<String>::new(), None);
    for line in rest.lines().take_while(|line| !line.starts_with("## ")) {
        match (line.trim_start(), indent.zip(blocks.last_mut())) {
            ("```", _) => indent = None,
            (_, Some((indent, block))) => block.extend([line.get(indent..).unwrap_or_default(), "\n"]),
            ("```sh", None) => {
                indent = line.find('`');
                blocks.push(String::new());
            }
            _ => {}
        }
    }
    ensure!(!blocks.is_empty(), "the page has no commands in the section {section:?}");
    Ok(blocks)
}

#[cfg(test)]
mod tests {
    use super::commands;

    #[test]
    fn only_the_commands_of_one_section_are_taken() {
        let manual =
            "\n## A\n1. x\n   ```sh\n   a\n     b\n   ```\n   ```\n   output\n   ```\n## B\n```sh\nc\n```\n";
        assert_eq!(commands(manual, "A").expect("commands"), ["a\n  b\n"]);
        assert!(commands(manual, "C").is_err());
    }
}
