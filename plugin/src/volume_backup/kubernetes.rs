//! `kubectl holdfast backup restore`: restores the volumes of a backup into claims. `operator::restore` creates the resources.

use anyhow::anyhow;
use operator::Tunnel;
use operator::restore::{Choices, Started};
use status::volume_backup::{BackedUpVolume, BackupEntry, RestoreReport, VolumeBackupRequest};

use super::restore::{outcome, restore_in};
use super::{ask, report, warn};
use crate::args::BackupRestoreArgs;
use crate::job::Watch;
use crate::output::print_line;
use crate::server::{Server, print_json};
use crate::text::escaped;

/// Returns whether all files are complete.
pub(super) async fn restore(
    server: &Server,
    tunnel: &Tunnel,
    backup: &BackupEntry,
    volumes: &[&BackedUpVolume],
    args: &BackupRestoreArgs,
) -> anyhow::Result<bool> {
    let (client, namespace) = (tunnel.client().await?, tunnel.namespace());
    let choices = Choices {
        name: args.name.clone(),
        namespace: args.claim.to_namespace.clone(),
        storage_class: args.claim.storage_class.clone(),
        node: args.options.values.get(types::VolumeOptions::NODE).cloned(),
        partial: args.partial,
        unencrypted: args.unencrypted,
        dry_run: false,
    };
    // The API server's messages may quote the saved claim.
    let printable = |error: anyhow::Error| anyhow!("{}", escaped(&format!("{error:#}")));
    let all =
        operator::restore::start(&client, namespace, backup, volumes, &choices).await.map_err(printable)?;
    for started in all.iter().filter(|_| !args.no_wait) {
        let mut watch = Watch::start();
        let show = |state: &str| watch.explain(Some(format!("{}: {}", started.claim, escaped(state))));
        operator::restore::wait(&client, namespace, started, show).await.map_err(printable)?;
    }

    // The leader has no record of a restore that has not begun, or that ended long ago.
    let mut restores = Vec::new();
    for RestoreReport { spec, .. } in report(server).await?.restores {
        if all.iter().any(|started| started.volume == spec.name) {
            restores
                .push(restore_in(ask(server, VolumeBackupRequest::ShowRestore { name: spec.name }).await?)?);
        }
    }
    for Started { claim, volume, was_done } in &all {
        let line = match (was_done, args.no_wait) {
            (true, _) => {
                warn(format_args!(
                    "claim {claim} was restored from this backup before, and is left as it is"
                ));
                continue;
            }
            (false, true) => {
                format!("{claim}: restoring into Volume {volume}; the claim is bound when that is done")
            }
            (false, false) => format!("{claim}: restored from backup {}", backup.id),
        };
        if !args.json {
            print_line(escaped(&line))?;
        }
    }
    let mut is_whole = true;
    for restore in &restores {
        is_whole &= outcome(restore)?;
    }
    if args.json {
        print_json(&restores)?;
    }
    Ok(is_whole)
}
