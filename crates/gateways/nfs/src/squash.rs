//! Maps the credentials of a call to the user for whom it runs.

use gateway::Caller;
use onc_rpc::AuthSys;

use crate::exports::Policy;

/// The customary ID of the anonymous user and group.
pub const NOBODY: u32 = 65_534;

/// chown(2) takes this ID as "no change", so no file may be created with it.
const INVALID_ID: u32 = u32::MAX;

/// Which IDs are replaced by the anonymous ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Squash {
    /// User 0 and group 0.
    Root,
    /// All users and groups.
    All,
    /// None: root on a client is root in the volume.
    None,
}

pub(crate) fn caller(policy: &Policy, auth: Option<&AuthSys>) -> Caller {
    let Some(auth) = auth.filter(|_| policy.squash != Squash::All) else {
        return Caller::new(policy.anonymous_uid, policy.anonymous_gid, Vec::new());
    };
    let is_squashed = |id| id == INVALID_ID || (id == 0 && policy.squash == Squash::Root);
    let group = |gid: &u32| if is_squashed(*gid) { policy.anonymous_gid } else { *gid };
    let uid = if is_squashed(auth.uid) { policy.anonymous_uid } else { auth.uid };
    Caller::new(uid, group(&auth.gid), auth.groups.iter().map(group).collect())
}

#[cfg(test)]
mod tests {
    use gateway::Caller;
    use onc_rpc::AuthSys;

    use super::{Policy, Squash, caller};

    #[test]
    fn users_and_all_their_groups_are_squashed() {
        for (squash, id, expected) in [
            (Squash::Root, 0, Caller::new(8, 9, vec![9, 5])),
            (Squash::Root, 1, Caller::new(1, 1, vec![9, 5])),
            (Squash::All, 1, Caller::new(8, 9, vec![])),
            (Squash::None, 0, Caller::new(0, 0, vec![0, 5])),
            (Squash::None, u32::MAX, Caller::new(8, 9, vec![0, 5])),
        ] {
            let policy = Policy { squash, anonymous_uid: 8, anonymous_gid: 9, ..Policy::default() };
            assert_eq!(caller(&policy, Some(&AuthSys { uid: id, gid: id, groups: vec![0, 5] })), expected);
            assert_eq!(caller(&policy, None), Caller::new(8, 9, vec![]));
        }
    }
}
