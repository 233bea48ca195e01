//! Applies `--threads` and `--memory` before a server starts.

use daemon::sizing::{DEFAULT_METADATA_THREADS_MAX, DEFAULT_THREADS_MAX, Requested};

use crate::args::{Command, GatewayWhat, MetadataArgs, MetadataWhat, Shared, SizingArgs};

/// Sizes this process if the command is a server.
pub fn configure(command: &Command) -> anyhow::Result<()> {
    let (args, threads_max) = match command {
        // Only its engine serves, but an invalid variable must be reported before anything is mounted.
        Command::Up(args) => return requested(args.sizing).map(drop),
        Command::Engine(args) => (args.sizing, DEFAULT_THREADS_MAX),
        Command::Agent(args) => (args.sizing, DEFAULT_THREADS_MAX),
        Command::Replicator(args) => (args.sizing, DEFAULT_THREADS_MAX),
        Command::Shared(Shared::Metadata(MetadataArgs { what: MetadataWhat::Serve(args) })) => {
            (args.sizing, DEFAULT_METADATA_THREADS_MAX)
        }
        Command::Gateway(args) => match &args.what {
            GatewayWhat::S3(args) => (args.common.sizing, DEFAULT_THREADS_MAX),
            GatewayWhat::Nfs(args) => (args.common.sizing, DEFAULT_THREADS_MAX),
            GatewayWhat::NfsData(args) => (args.common.sizing, DEFAULT_THREADS_MAX),
            // Samba does the work.
            GatewayWhat::Smb(_) => return Ok(()),
        },
        _ => return Ok(()),
    };
    requested(args)?.install(threads_max)?;
    allocator::purge_in_background();
    Ok(())
}

fn requested(SizingArgs { threads, memory }: SizingArgs) -> anyhow::Result<Requested> {
    Requested { threads, memory }.or_from_env()
}
