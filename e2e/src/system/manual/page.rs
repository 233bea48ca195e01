//! Extracts the steps from a page of the manual.
//!
//! | markup | meaning |
//! |---|---|
//! | an `sh` block | commands; on a page for several machines, the first line is `# On node-1 and node-2` or `# On each machine` |
//! | `, until the output matches` at the end of that line | the commands only read, and are repeated |
//! | a `text` block directly after it, or after a paragraph that follows it | the expected output |
//! | `<!-- test: skip -->` | the next `sh` block is not run |
//! | `<!-- test: background -->` | the next `sh` block keeps running, as in a terminal of its own |
//! | `<!-- test: interrupt -->` | the user presses Ctrl-C in that terminal |
//! | `<!-- test: power off node-1 -->` | the machine fails |

use anyhow::{Context, bail, ensure};

/// One thing that the reader does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Runs commands.
    Run(Block),
    /// Stops the latest background block with SIGINT.
    Interrupt,
    /// Powers off the machine with this index.
    PowerOff(usize),
}

/// A block of commands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Block {
    /// The line of the page on which it starts.
    pub line: usize,
    /// The indexes of the machines on which it runs, one after the other.
    pub machines: Vec<usize>,
    /// The commands, as on the page.
    pub script: String,
    /// How it is run.
    pub mode: Mode,
    /// The output that the page shows, if any.
    pub expected: String,
}

/// How a block is run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// Once, to its end.
    Once,
    /// Again and again until it succeeds with the expected output.
    Repeat,
    /// Once, and the next step begins when the expected output has appeared.
    Background,
}

/// Returns the steps of a page for `count` machines.
pub fn steps(page: &str, count: usize) -> anyhow::Result<Vec<Step>> {
    let (mut steps, mut directive, mut may_have_output) = (Vec::new(), "", false);
    let mut lines = (1..).zip(page.lines());
    while let Some((line, text)) = lines.next() {
        let (indent, text) = (text.len() - text.trim_start().len(), text.trim());
        may_have_output &= !text.starts_with('#');
        if let Some(words) = text.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->")) {
            match (words, words.strip_prefix("power off ")) {
                ("skip" | "background", _) => directive = words,
                ("interrupt", _) => steps.push(Step::Interrupt),
                (_, Some(name)) => steps.push(Step::PowerOff(machine(name, count)?)),
                _ => bail!("line {line}: unknown directive {words:?}"),
            }
        }
        let Some(language) = text.strip_prefix("```") else { continue };
        let body = lines.by_ref().map(|(_, text)| text).take_while(|text| text.trim() != "```");
        let body: String = body.flat_map(|text| [text.get(indent..).unwrap_or_default(), "\n"]).collect();
        let follows_commands = std::mem::take(&mut may_have_output);
        match (language, steps.last_mut()) {
            ("sh", _) => match std::mem::take(&mut directive) {
                "skip" => {}
                directive => {
                    let block = block(line, body, directive == "background", count);
                    steps.push(Step::Run(block.with_context(|| format!("line {line}"))?));
                    may_have_output = true;
                }
            },
            ("text", Some(Step::Run(block))) if follows_commands => block.expected = body,
            ("text" | "ini", _) => {}
            _ => bail!("line {line}: mark the block as sh, text or ini, so that it is clear whether it runs"),
        }
    }
    Ok(steps)
}

fn block(line: usize, script: String, background: bool, count: usize) -> anyhow::Result<Block> {
    let mut mode = if background { Mode::Background } else { Mode::Once };
    let mut machines = vec![0];
    if count > 1 {
        let place = script.lines().next().and_then(|first| first.strip_prefix("# On "));
        let mut place = place.context("the block does not start with `# On MACHINE`")?;
        if let Some(before) = place.strip_suffix(", until the output matches") {
            (place, mode) = (before, Mode::Repeat);
        }
        machines = match place {
            "each machine" => (0..count).collect(),
            names => names.split(" and ").map(|name| machine(name, count)).collect::<anyhow::Result<_>>()?,
        };
    }
    Ok(Block { line, machines, script, mode, expected: String::new() })
}

fn machine(name: &str, count: usize) -> anyhow::Result<usize> {
    let number: usize = name.strip_prefix("node-").and_then(|number| number.parse().ok()).unwrap_or_default();
    ensure!((1..=count).contains(&number), "there is no machine {name:?}");
    Ok(number - 1)
}

#[cfg(test)]
mod tests {
    use super::{Block, Mode, Step, steps};

    #[test]
    fn commands_are_extracted_with_their_machines_and_output() {
        let page = "\
1. Look:
   ```sh
   # On node-2 and node-3, until the output matches
     ls
   ```
   It prints:
   ```text
   file
   ```
<!-- test: skip -->
```sh
reboot
```
```text
not expected of ls
```
<!-- test: power off node-1 -->
";
        let script = "# On node-2 and node-3, until the output matches\n  ls\n".to_string();
        let block =
            Block { line: 2, machines: vec![1, 2], script, mode: Mode::Repeat, expected: "file\n".into() };
        assert_eq!(steps(page, 3).expect("a valid page"), [Step::Run(block), Step::PowerOff(0)]);
    }

    #[test]
    fn no_block_is_passed_over_by_mistake() {
        for page in ["```sh\nls\n```", "```sh\n# On node-4\n```", "```bash\nls\n```", "<!-- test: skipp -->"]
        {
            assert!(steps(page, 3).is_err(), "{page}");
        }
    }
}
