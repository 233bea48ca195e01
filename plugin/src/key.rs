//! `holdfast key`: lists, restores and deletes the earlier keys of an encrypted volume.

use std::process::ExitCode;

use anyhow::bail;
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest};
use status::keys::{KeyAction, KeyRequest, KeysReport};

use crate::args::{KeyArgs, KeyWhat};
use crate::confirm::Question;
use crate::output::print;
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::time;

/// Runs a subcommand of `key`.
pub fn run(args: &KeyArgs) -> anyhow::Result<ExitCode> {
    let (server, runtime) = (Server::of(&args.server)?, on_this_thread()?);
    let ask = |volume: &str, action| {
        let request = AdminRequest::Keys(KeyRequest { volume: volume.to_owned(), action });
        match runtime.block_on(server.ask(request))? {
            AdminAnswer::Keys(report) => Ok(report),
            _ => bail!(UNEXPECTED),
        }
    };
    match &args.what {
        KeyWhat::List { volume, json: true } => print_json(&ask(volume, KeyAction::List)?),
        KeyWhat::List { volume, json: false } => print(table(ask(volume, KeyAction::List)?)),
        KeyWhat::Restore { volume, number } => print(table(ask(volume, KeyAction::Restore(*number))?)),
        KeyWhat::Delete { volume, numbers, yes } => {
            let earlier = ask(volume, KeyAction::List)?.earlier;
            if let Some(number) =
                numbers.iter().find(|number| !earlier.iter().any(|key| key.number == **number))
            {
                bail!("volume {volume} has no key {number}; {} shows its keys", server.command("key list"));
            }
            let text =
                format!("Delete these keys of {volume} for good? If no other key works, its files are lost.");
            Question::new(text).required("delete the keys").ask(*yes)?;
            print(table(ask(volume, KeyAction::Delete(numbers.clone()))?))
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

/// A master key, such as `2` or `2 of volumes in the KMS`.
pub(crate) fn master_key(version: Option<u32>, kms_key: Option<&str>) -> Option<String> {
    match (version, kms_key) {
        (Some(version), Some(name)) => Some(format!("{version} of {name} in the KMS")),
        (None, Some(name)) => Some(format!("{name} in the KMS")),
        (version, None) => version.map(|version| version.to_string()),
    }
}

fn table(report: KeysReport) -> Table {
    let version = |version: Option<u32>, kms_key: Option<String>| {
        master_key(version, kms_key.as_deref()).unwrap_or_else(|| "none".into())
    };
    let mut table = Table::new(&["KEY", "VERSION", "REPLACED", "BY"]);
    let restored = report.earlier.iter().find(|key| key.current);
    let current = restored.map_or("current".into(), |key| format!("current ({})", key.number));
    for key in report.earlier {
        let by = key.replaced_by.unwrap_or_else(|| "key restore or operator".into());
        table.row([
            key.number.to_string(),
            version(key.key_version, key.wrapped_by),
            time(key.replaced_at),
            by,
        ]);
    }
    table.row([current, version(report.key_version, report.wrapped_by), "-".into(), "-".into()]);
    table
}
