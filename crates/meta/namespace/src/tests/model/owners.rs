//! Random commands while user and group quotas are set, counted and removed.

use proptest::prelude::{ProptestConfig, any, prop, proptest};
use types::{Errno, Ino};

use super::{HASH_BITS, Pair, Seed, cred, done, pick};
use crate::{Command, Cred, Owner, OwnerLimits, PlacementChange};

impl Pair {
    /// Sets, counts or removes a quota. Soft limits are exceeded, but their grace period never ends here, so no command
    /// is refused.
    fn change_owner_quota(&mut self, seed: u64) {
        let owner = pick(&Owner::both(1000, 100), seed / 8);
        let limits = OwnerLimits { soft_bytes: Some(8192), soft_inodes: Some(2), ..OwnerLimits::default() };
        let command = match seed % 8 {
            0 | 1 => Command::OwnerQuota(owner, Some(limits)),
            2 | 3 => Command::OwnerQuota(owner, None),
            _ => Command::CountQuota { steps: pick(&[1, 3], seed / 8) },
        };
        assert!(matches!(done(self.run(command)), Ok(()) | Err(Errno::EBUSY | Errno::ENODATA)));
    }

    /// Checks that each account equals the sum of the owner's files in the reference filesystem.
    fn compare_accounts(&self) {
        let accounting = self.world.accounting();
        for owner in (0..3).map(cred).flat_map(|Cred { uid, gid }| Owner::both(uid, gid)) {
            let (mut bytes, mut inodes) = (0, 0);
            for (ino, node) in &self.model.nodes {
                if accounting.has_quotas() && Owner::both(node.uid, node.gid).contains(&owner) {
                    bytes += self.world.attr(Ino(*ino)).unwrap().allocated;
                    inodes += 1;
                }
            }
            let account = self.world.account(owner);
            assert_eq!((account.bytes.used, account.inodes.used), (bytes, inodes), "{owner:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn accounts_equal_the_files_of_their_owners(seeds in prop::collection::vec(any::<(Seed, u64)>(), 1..80)) {
        let mut pair = Pair::new(HASH_BITS);
        pair.world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        for (seed, quota) in seeds {
            pair.step(seed);
            if quota.is_multiple_of(3) {
                pair.world.assert_sound();
                pair.change_owner_quota(quota / 3);
            }
        }
        pair.world.count_owners();
        pair.reclaim_all();
        pair.compare_accounts();
    }
}
