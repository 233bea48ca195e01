//! Runs the steps of a check that follows a page of the manual. They are shell functions, and run inside the lab.

use std::fs;
use std::process::Command;

use anyhow::Context;
use tooling::{shell, tree};

use super::namespace_of;
use crate::harness::page;
use crate::kubernetes::lab::Lab;

/// The functions of `steps.sh` and of one check's script.
pub struct Steps<'a> {
    lab: &'a Lab,
    test: &'a str,
}

impl<'a> Steps<'a> {
    /// Fills the check's directory in the lab with its script `TEST.sh`, the chart, the binary and the page's commands.
    ///
    /// A check named `GROUP-PART` also gets the functions of `GROUP.sh`.
    pub fn new(lab: &'a Lab, test: &'a str, manual: &str, image: &str) -> anyhow::Result<Steps<'a>> {
        let (dir, namespace) = (lab.dir().join(test), namespace_of(test));
        lab.run(&format!("rm -rf /srv/{test}; mkdir -p /srv/{test}/{{manual,bin}}"))?;
        let mut script = format!("NAMESPACE={namespace} IMAGE={image}\n");
        let group = test.split_once('-').map(|(group, _)| group);
        for name in std::iter::once("steps").chain(group).chain([test]) {
            script += &read(&format!("e2e/src/kubernetes/checks/{name}.sh"))?;
        }
        fs::write(dir.join("steps.sh"), script)?;
        shell::read(Command::new("cp").arg("-r").arg(tree::root().join("charts")).arg(&dir))?;
        fs::copy(tree::holdfast(), dir.join("bin/holdfast"))?;
        fs::hard_link(dir.join("bin/holdfast"), dir.join("bin/kubectl-holdfast"))?;
        let steps = Steps { lab, test };
        steps.add_page(manual)?;
        Ok(steps)
    }

    /// Adds the commands of a page of the manual.
    pub fn add_page(&self, manual: &str) -> anyhow::Result<()> {
        let dir = self.lab.dir().join(self.test);
        let text = read(manual)?.replace(" apps", &format!(" {}", namespace_of(self.test)));
        for section in text.lines().filter_map(|line| line.strip_prefix("## ")) {
            for (index, block) in page::commands(&text, section).iter().flatten().enumerate() {
                fs::write(dir.join(format!("manual/{section}.{}", index + 1)), block)?;
            }
        }
        Ok(())
    }

    /// Runs a command without single quotes, and returns its output. The lab's `log/TEST.log` gets a trace.
    pub fn run(&self, step: &str) -> anyhow::Result<String> {
        let test = self.test;
        let shell = format!("BASH_XTRACEFD=9 timeout 900 bash -euxo pipefail -c '. ./steps.sh; {step}'");
        Ok(self.lab.run(&format!("cd /srv/{test}; {shell} 9>> /srv/log/{test}.log"))?.trim().to_owned())
    }
}

fn read(path: &str) -> anyhow::Result<String> {
    fs::read_to_string(tree::root().join(path)).with_context(|| format!("read {path}"))
}

impl Drop for Steps<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.run("stop_all") {
            println!("{}: cannot stop the background processes: {error:#}", self.test);
        }
    }
}
