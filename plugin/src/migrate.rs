//! `holdfast migrate`. The steps are in `operator::migration`, and the copy is in the crate `tree-copy`.

use std::process::ExitCode;

use anyhow::Context;
use local_server::runtime::on_workers;
use operator::Tunnel;
use operator::migration::{self, Choices, Goal, Outcome, Report};

use crate::args::MigrateArgs;
use crate::job::Watch;
use crate::output::print_line;

/// Returns when the goal of the flags is reached.
pub fn run(args: &MigrateArgs) -> anyhow::Result<ExitCode> {
    let goal = match (args.finish, args.abandon) {
        (true, _) => Goal::Finish,
        (_, true) => Goal::Abandon,
        _ => Goal::Copy,
    };
    let choices = Choices {
        goal,
        storage_class: args.storage_class.clone(),
        size: args.size,
        image: args.image.clone(),
        excluded: args.selection.exclude.clone(),
        skipped_xattrs: args.selection.skip_xattr.clone(),
        compare_all: args.selection.compare_all,
        end_backups: args.end_backups,
    };
    let (claim, tunnel) =
        (&args.claim, Tunnel::new(args.kube.options()).context("a kubeconfig is required")?);
    let outcome = on_workers()?.block_on(async {
        let (mut watch, is_terminal) = (Watch::start(), std::io::IsTerminal::is_terminal(&std::io::stderr()));
        let show = |report: Report<'_>| match report {
            // The last line of a pod's log is both its last state and its summary.
            Report::Done(step) if watch.has_just_explained(step) => {}
            Report::Done(step) => watch.line.note(step),
            Report::Waiting(state) if is_terminal => watch.line.show(state),
            Report::Waiting(state) => watch.explain(Some(state.to_owned())),
        };
        migration::run(&tunnel.client().await?, tunnel.namespace(), claim, &choices, show).await
    })?;
    print_line(match outcome {
        Outcome::Copied => {
            let command = format!("kubectl holdfast migrate {claim} --finish {}", tunnel.flags());
            format!("{claim} is copied. Stop the application, and then run: {}", command.trim_end())
        }
        Outcome::Finished { old_volume: None } => format!(
            "{claim} is already on Holdfast. To move it to another StorageClass, use --storage-class."
        ),
        Outcome::Finished { old_volume: Some(old) } => {
            format!(
                "{claim} is on Holdfast. Its old PersistentVolume, {}, was kept.",
                crate::text::escaped(&old)
            )
        }
        Outcome::Unclaimed(old) => {
            format!(
                "{claim} has no migration, but it was deleted or replaced. Its old data is kept in PersistentVolume {old}, which has no claim."
            )
        }
        Outcome::Abandoned => format!("{claim} has no migration, and its data is on its old volume."),
    })?;
    Ok(ExitCode::SUCCESS)
}
