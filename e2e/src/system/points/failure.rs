//! A failed write below the metadata: the engine gives up, and the next one goes on.

use std::fs::{self, File};
use std::io::Write;

use anyhow::{Context, ensure};

use super::tracer::Tracer;
use crate::harness::served::Served;
use crate::harness::wait::until;
use crate::system::lives::WITHIN;

pub fn is_a_pause(served: &Served) -> anyhow::Result<()> {
    let engine = served.engine()?.pid;
    let tracer = Tracer::attach(served, Some("metadata"), "pwritev2", "error=EIO:when=1")?;
    let path = served.mount().join("failure");
    let mut file = File::create(&path).context("make a file")?;
    let mut written: Vec<u8> = Vec::new();
    // Other threads help the one that is traced, so not every sync meets it.
    until(WITHIN, "another engine", || {
        file.write_all(b"accepted").context("write")?;
        written.extend(b"accepted");
        file.sync_all().context("sync over the failure")?;
        // Between two of them there is none.
        Ok(served.engine().is_ok_and(|now| now.pid != engine))
    })?;
    drop(tracer);
    ensure!(fs::read(&path).context("read")? == written, "other bytes than were written");
    Ok(())
}
