//! The packs of a series that a new backup may refer to: those that are current, readable and not known to be corrupt.

use std::collections::BTreeSet;

use backup_format::{HiddenObject, PackId, PackList, Presence, SeriesId};

use super::{DAMAGED_PACKS_MAX, Worker};
use crate::Error;

pub(super) struct Intact {
    /// Each with its size.
    packs: BTreeSet<(PackId, u64)>,
    /// How many of the needed packs somebody had deleted or overwritten.
    pub(super) hidden: u64,
}

impl Intact {
    pub(super) fn has(&self, pack: PackId, size: u64) -> bool {
        self.packs.contains(&(pack, size))
    }

    pub(super) fn has_all(&self, packs: &PackList) -> bool {
        packs.iter().all(|(pack, info)| self.has(pack, info.size))
    }
}

impl Worker<'_> {
    /// Lists the series' packs, which takes one request for each 16 GiB. A short listing only causes needless uploads. The `needed`
    /// packs that are hidden are recovered, which is cheaper than uploading their data again.
    pub(super) async fn intact_packs(
        self,
        series: SeriesId,
        needed: Option<&PackList>,
    ) -> Result<Intact, Error> {
        let (reported, known) =
            (self.repository.damage_reports(series).await?.damage.packs, &self.job.damaged_packs);
        // The caller's list may be cut short. If the reports do not have the rest, any earlier pack may be damaged.
        let is_cut_short = known.len() >= DAMAGED_PACKS_MAX && known.is_disjoint(&reported);
        let trusted_from = known.first().filter(|_| is_cut_short);
        let (mut packs, mut hidden, mut objects) = (BTreeSet::new(), Vec::new(), Vec::new());
        for (pack, versions) in self.repository.packs(series).await? {
            if reported.contains(&pack) || known.contains(&pack) || Some(&pack) < trusted_from {
                continue;
            }
            let info = needed.and_then(|needed| needed.get(pack));
            match (Presence::of(&versions, info.map(|info| info.size)), info) {
                (Presence::Current | Presence::Doubtful, _) => {
                    packs.extend(versions.last().map(|last| (pack, last.size)))
                }
                (Presence::Hidden, Some(info)) => {
                    hidden.push((pack, info.size));
                    objects.push(HiddenObject { name: pack.object(series), versions, hash: info.hash });
                }
                _ => {}
            }
        }
        for (pack, is_recovered) in hidden.iter().zip(self.repository.recover(&objects).await?) {
            packs.extend(is_recovered.then_some(*pack));
        }
        Ok(Intact { packs, hidden: hidden.len() as u64 })
    }
}
