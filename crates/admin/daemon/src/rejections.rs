//! Counts peers and calls that were refused, by reason.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rpc::Rejection;

/// Connections and calls that were refused, by reason.
#[derive(Default)]
pub struct Refusals(Mutex<BTreeMap<&'static str, u64>>);

impl Refusals {
    /// One more.
    pub fn count(&self, why: Rejection) {
        let mut counts = self.0.lock();
        *counts.entry(why.as_str()).or_default() += 1;
    }

    /// How many there were.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.counts_with([])
    }

    /// How many there were, together with counts from elsewhere. What never happened is left out.
    pub fn counts_with(
        &self,
        others: impl IntoIterator<Item = (&'static str, u64)>,
    ) -> BTreeMap<String, u64> {
        let mut counts = self.0.lock().clone();
        for (why, count) in others.into_iter().filter(|(_, count)| *count > 0) {
            *counts.entry(why).or_default() += count;
        }
        counts.into_iter().map(|(why, count)| (why.to_string(), count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use rpc::Rejection;

    use super::Refusals;

    #[test]
    fn one_reason_has_one_count() {
        let refusals = Refusals::default();
        for why in [Rejection::NotAllowed, Rejection::NotAllowed, Rejection::Garbage] {
            refusals.count(why);
        }
        let all = refusals.counts_with([("not-allowed", 3), ("not-yours", 1), ("late", 0)]);
        let told = [("garbage", 1), ("not-allowed", 5), ("not-yours", 1)];
        assert_eq!(all, told.map(|(why, count)| (why.to_string(), count)).into());
        assert_eq!(refusals.counts().values().sum::<u64>(), 3);
    }
}
