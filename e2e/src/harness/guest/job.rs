//! A shell script that runs in the guest, with a TCP connection as its standard input and output.
//!
//! The script is sent first, ended by a zero byte. After its output, the guest sends [`EXIT_MARKER`] and the exit status.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};

use super::GUEST;

pub(super) const PORT: u16 = 7000;

const EXIT_MARKER: &str = "\x1eexit ";

/// A script that prints nothing for this long hangs.
const SILENCE_MAX: Duration = Duration::from_secs(8 * 60);

/// A running script.
pub struct Job {
    script: String,
    stream: BufReader<TcpStream>,
    status: Option<String>,
}

impl Job {
    pub(super) fn start(script: &str) -> anyhow::Result<Job> {
        let mut stream = TcpStream::connect((GUEST, PORT)).context("connect to the guest")?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        stream.write_all(format!("{script}\0").as_bytes())?;
        Ok(Job { script: script.to_owned(), stream: BufReader::new(stream), status: None })
    }

    /// Writes a line to the script's standard input.
    pub fn send(&mut self, line: &str) -> anyhow::Result<()> {
        self.stream.get_mut().write_all(format!("{line}\n").as_bytes()).context("write to the guest")
    }

    /// Waits for the next line of output, and returns it without its newline. Fails if the script ends instead.
    pub fn line(&mut self) -> anyhow::Result<String> {
        let line = self.read()?.unwrap_or_default();
        ensure!(self.status.is_none(), "`{}` ended early in the guest: {line}", self.script);
        Ok(line.trim_end_matches('\n').to_owned())
    }

    /// Closes the script's input and waits for its end. Returns the remaining output; any exit status but 0 is an error.
    pub fn finish(mut self) -> anyhow::Result<String> {
        // The guest may have closed the connection already.
        let _ = self.stream.get_ref().shutdown(Shutdown::Write);
        let mut output = String::new();
        while let Some(line) = self.read().with_context(|| format!("`{}` printed:\n{output}", self.script))? {
            output.push_str(&line);
        }
        let status = self.status.unwrap_or_default();
        ensure!(status == "0", "`{}` exited with {status} in the guest:\n{output}", self.script);
        Ok(output)
    }

    /// Reads up to the next newline or the end of the output. Returns `None` after that end.
    fn read(&mut self) -> anyhow::Result<Option<String>> {
        if self.status.is_some() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        ensure!(
            self.stream.read_until(b'\n', &mut bytes).context("read from the guest")? > 0,
            "the guest closed the connection"
        );
        let line = String::from_utf8_lossy(&bytes);
        let Some((output, status)) = line.split_once(EXIT_MARKER) else { return Ok(Some(line.into_owned())) };
        self.status = Some(status.trim().to_owned());
        Ok(Some(output.to_owned()))
    }
}
