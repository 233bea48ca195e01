//! The kernel's permission check, repeated for the one request that skips it: the creation of a file that turns out to exist.

use std::fs;

use namespace::{Attr, Cred};

use super::{Process, field_of, has_mapped_ids, shares_user_namespace};
use crate::op::Ctx;

/// The capability that overrides modes and ACLs, by its number in linux/capability.h.
const CAP_DAC_OVERRIDE: u32 = 1;

impl Ctx {
    /// Whether the kernel would certainly grant the caller the `wanted` bits (4 to read, 2 to write) of a file with this access ACL.
    ///
    /// Returns `false` if the caller's process is not visible, or may see IDs that differ from the stored
    /// ones.
    pub fn surely_has_access(self, attr: &Attr, acl: Option<&[u8]>, wanted: u16) -> bool {
        let read = |name: &str| {
            fs::read(format!("/proc/{}/{name}", self.pid))
                .map(|text| String::from_utf8_lossy(&text).into_owned())
        };
        match (read("status"), read("mountinfo")) {
            (Ok(status), Ok(mounts)) if shares_user_namespace(self.pid) && !has_mapped_ids(&mounts) => {
                is_granted(self.cred, &status, |is_in| attr.allows(acl, self.cred.uid, is_in, wanted))
                    == Some(true)
            }
            _ => false,
        }
    }
}

/// Whether the process with this proc_pid_status(5) has access. `allows` decides that for an unprivileged
/// user, given a test for group membership.
///
/// `None` if the request's credentials are not the process's own, as can happen with overlayfs and io_uring.
fn is_granted(cred: Cred, status: &str, allows: impl Fn(&dyn Fn(u32) -> bool) -> bool) -> Option<bool> {
    let ids = |name| -> Option<Vec<u32>> {
        field_of(status, name)?.split_ascii_whitespace().map(|id| id.parse().ok()).collect()
    };
    let (process, gids, groups) = (Process::parse(status)?, ids("Gid")?, ids("Groups")?);
    let is_in = |gid| gid == cred.gid || groups.contains(&gid);
    (process.uid == cred.uid && gids.get(3) == Some(&cred.gid))
        .then(|| process.may(CAP_DAC_OVERRIDE) || allows(&is_in))
}

#[cfg(test)]
mod tests {
    use super::{Cred, is_granted};

    #[test]
    fn groups_and_capabilities_come_from_the_process_if_the_request_is_its_own() {
        let granted = |(uid, gid), capabilities: &str, group| {
            let status =
                format!("Uid:\t1\t1\t1\t5\nGid:\t1\t1\t1\t6\nGroups:\t20 30 \nCapEff:\t{capabilities}\n");
            is_granted(Cred { uid, gid }, &status, |is_in| is_in(group))
        };
        assert_eq!(
            [6, 30, 1].map(|group| granted((5, 6), "0", group)),
            [Some(true), Some(true), Some(false)]
        );
        assert_eq!([granted((5, 6), "2", 1), granted((5, 6), "fd", 1)], [Some(true), Some(false)]);
        assert_eq!([granted((1, 6), "2", 6), granted((5, 1), "2", 6)], [None, None]);
    }
}
