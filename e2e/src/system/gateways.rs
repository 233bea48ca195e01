//! What all gateways share, tested through NFS 4.1.
//!
//! | module | has |
//! |---|---|
//! | `failover` | locks against a mount while gateways are killed, frozen, evicted and lost |
//! | `setups` | beside `holdfast up`, with a join token, and with volumes that cannot be opened |
//! | `client` | a minimal NFS 4.1 client |

mod client;
pub mod failover;
pub mod setups;

use std::fs::File;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};

const STAGE: &str = "gateways";

/// The flags of a gateway that serves the client of these tests.
const OPEN: [&str; 3] = ["--allow=127.0.0.1", "--allow-unprivileged-ports", "--squash=none"];

/// Tries to lock a whole file on a mount. The lock lasts as long as the result.
fn try_lock(path: &Path) -> anyhow::Result<Option<File>> {
    let file = File::options().write(true).open(path)?;
    let whole = libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    match fcntl(&file, FcntlArg::F_SETLK(&whole)) {
        Err(Errno::EAGAIN) => Ok(None),
        locked => Ok(locked.map(|_| Some(file))?),
    }
}
