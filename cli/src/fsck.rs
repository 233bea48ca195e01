//! `holdfast fsck`: chooses between the check of a stopped data directory and that of a running server.

use std::process::ExitCode;

use daemon::admin_client::is_served;
use daemon::data_dir::{DataDir, Found, admin_socket, inspect};
use daemon::runtime::on_this_thread;
use daemon::tuning::Tuning;
use metadata::owner::{self, Owner};
use recovery::fsck::offline;

use crate::args::FsckArgs;
use crate::terminal::Stdio;

/// Checks a stopped data directory or a running cluster; the exit code is 0 if all is well and 1 if not.
pub fn run(args: &FsckArgs) -> anyhow::Result<ExitCode> {
    let (tuning, runtime) = (Tuning::from_env()?, on_this_thread()?);
    let is_running = |data| {
        anyhow::Ok(match inspect(data)? {
            Found::Ours(identity) => {
                matches!(owner::of(data, &identity), Owner::Replica | Owner::OneMachine)
                    && runtime.block_on(is_served(&admin_socket(data)))
            }
            Found::Blank => false,
        })
    };
    match args.server.data() {
        Some(data) if !is_running(data)? => {
            let store = plugin::bucket::store(&args.store)?;
            plugin::check::report(&offline(&DataDir::open(data)?, store, &tuning, &Stdio)?, args.json)
        }
        _ => plugin::check::fsck(args),
    }
}
