//! A metadata backup that is older than a change of redundancy.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use random::content;

use super::{BACKGROUND_MAX, MIB, has, on_three_disks, with_volume, write_synced};

use crate::harness::wait::until;

pub fn after_encoding(dir: &Path) -> anyhow::Result<()> {
    let (mut up, backup) = (on_three_disks(dir), dir.join("backup").display().to_string());
    let file = with_volume(&mut up, "moved", "--redundancy replica:2")?.join("file");
    let served = up.start()?;
    write_synced(&file, &content(1, 4 * MIB))?;
    up.ask(&format!("metadata backup {backup}"))?;
    up.ask("policy set moved --redundancy ec:2+1 --wait")?;
    until(BACKGROUND_MAX, "the copies freed", || {
        Ok(served.status()?["disks"]
            .as_array()
            .is_some_and(|disks| disks.iter().all(|disk| disk["fragments"] == 4)))
    })?;
    served.stop()?;

    fs::rename(up.data.join("meta"), dir.join("lost"))?;
    let said = up.ask(&format!("metadata restore {backup}"))?;
    ensure!(!said.contains("damaged"), "{said}");
    let served = up.start()?;
    until(BACKGROUND_MAX, "the file found", || Ok(has(&file, &content(1, 4 * MIB)).is_ok()))?;
    served.stop()?;
    up.fsck()
}
