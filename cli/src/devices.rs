//! `holdfast agent --list-devices`: what an agent would do with each device.

use std::path::{Path, PathBuf};

use node_agent::devices::{self, Action, DeviceOptions};
use serde::Serialize;
use types::ByteSize;

use crate::output::{note, print};
use crate::server::print_json;
use crate::table::Table;

#[derive(Serialize)]
struct Row {
    path: String,
    bytes: Option<u64>,
    class: Option<&'static str>,
    action: &'static str,
    reason: String,
}

/// Prints the devices that the options match. `named` has the disks of `--disk`.
pub fn list(
    options: &DeviceOptions,
    named: &[PathBuf],
    data: Option<&Path>,
    json: bool,
) -> anyhow::Result<()> {
    let devices = devices::list(options, named, data)?;
    let rows = devices.iter().map(|device| {
        let (action, reason) = match &device.action {
            Action::Keep => ("keep", "it is a disk of this agent".to_owned()),
            Action::Adopt => ("adopt", "it is a disk of this cluster, and keeps its data".to_owned()),
            Action::Format => ("format", "it is blank".to_owned()),
            Action::Skip(why) => ("skip", why.to_string()),
        };
        let class = options.class_of(&device.path, &devices).map(|(class, _)| class.as_str());
        Row { path: device.path.display().to_string(), bytes: device.bytes, class, action, reason }
    });
    let rows: Vec<Row> = rows.collect();
    if json {
        return print_json(&rows);
    }
    if rows.is_empty() {
        note("no device matches");
        return Ok(());
    }
    let mut table = Table::new(&["DEVICE", "SIZE", "CLASS", "ACTION", "WHY"]);
    for Row { path, bytes, class, action, reason } in rows {
        let size = bytes.map_or("-".to_owned(), |bytes| ByteSize(bytes).to_string());
        table.row([path, size, class.unwrap_or("-").to_owned(), action.to_owned(), reason]);
    }
    print(table)
}
