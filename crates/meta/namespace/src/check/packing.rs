//! Checks the rows of repacking: the uses of pages, members and their carriers, the totals and the index.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::ExtentId;

use super::data::AnyBody;
use super::extents::References;
use super::{Check, Fault};
use crate::keys::{self, kind};
use crate::packing::account::{Reference, State};
use crate::packing::count::map_prefixes;
use crate::packing::rows::{self, ExtentSpace, Totals, class};
use crate::packing::uses::Uses;
use crate::row::data::{Extent, Role};
use crate::rows::RowsError;

/// A sum over the bytes in use that depends on their pages. Equal sums stand for equal counts, so no second copy of those is needed.
fn digest(uses: &Uses) -> u64 {
    let weighted = (1_u64..).zip(uses.by_page()).map(|(page, used)| {
        let weight = page.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (weight ^ weight >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9).wrapping_mul(*used)
    });
    weighted.fold(0, u64::wrapping_add)
}

impl Check<'_> {
    /// Also adds the members of carriers to the counted references.
    pub(super) fn packing(&mut self, references: &mut References) -> Result<(), RowsError> {
        let (key, mut has_rows) = (rows::prefix(self.id, class::TOTALS), false);
        self.each(kind::PACKING, |_, _, _: AnyBody| has_rows = true)?;
        if !has_rows {
            return Ok(());
        }
        let totals: Option<Totals> = self.one(&key)?;
        let has_counted = |key: &[u8]| totals.as_ref().is_some_and(|totals| totals.has_counted(key));
        self.page_uses(totals.as_ref().is_some_and(|totals| totals.cursor.is_none()))?;
        let (mut space, mut lost) = (ExtentSpace::default(), None);
        self.reread(
            &super::scan::Keys::under(keys::prefix(self.id, kind::EXTENT)),
            |check, key, _: Extent| {
                let Some(id) = keys::extent_of(key) else { return };
                let checked = check.packed_extent(id, references, has_counted(key).then_some(&mut space));
                lost = lost.take().or(checked.err());
            },
        )?;
        let mut listed = 0;
        self.each_under(rows::prefix(self.id, class::CANDIDATE), |_, _, _: AnyBody| listed += 1)?;
        let stored = totals.map(|totals| totals.space).unwrap_or_default();
        self.compare(&key, "extents", stored.extents, space.extents);
        self.compare(&key, "stored bytes", stored.stored, space.stored);
        self.compare(&key, "dead bytes", stored.dead, space.dead);
        self.compare(&key, "held bytes", stored.held, space.held);
        self.compare(&key, "candidates", stored.candidates, space.candidates);
        self.compare(&key, "indexed candidates", listed, space.candidates);
        self.each_under(rows::prefix(self.id, class::MEMBERS), |check, key, _: Vec<ExtentId>| {
            match rows::extent_in(key).map(|id| check.peek::<Extent>(&keys::extent(id))) {
                Some(Ok(Some(Extent { role: Role::Carrier, live: 1.., .. }))) => {}
                Some(Err(error)) => lost = Some(error),
                _ => check.problem(key, Fault::WrongState),
            }
        })?;
        lost.map_or(Ok(()), Err)
    }

    /// Checks one extent against its carrier and the index, and adds it to `space` if its row is counted.
    fn packed_extent(
        &mut self,
        id: ExtentId,
        references: &mut References,
        space: Option<&mut ExtentSpace>,
    ) -> Result<(), RowsError> {
        let Some(state) = State::read(self.rows, id)? else { return Ok(()) };
        let key = keys::extent(id);
        if let Some((space, share)) = space.zip(state.share()) {
            space.add(share, 1);
            if let Some(fill) = share.fill
                && self.rows.get(&rows::candidate(fill, id))?.is_none()
            {
                self.problem(&key, Fault::BadPacking("is missing from the index of candidates"));
            }
        }
        let (Some((carrier, needed)), Role::Member(member)) = (state.membership(), state.extent.role) else {
            return Ok(());
        };
        references.add(carrier, 0, needed.into());
        let end =
            member.offset.saturating_add(state.extent.codec.packed_len(state.extent.plain_len, &member.kept));
        let stored = self.peek::<Extent>(&keys::extent(carrier))?;
        if stored.is_none_or(|stored| stored.role != Role::Carrier || stored.stored_len < end) {
            self.problem(&key, Fault::NoExtent(carrier));
        }
        let members = self.peek::<Vec<ExtentId>>(&rows::of_extent(class::MEMBERS, carrier))?;
        if members.is_none_or(|members| !members.contains(&id)) {
            self.problem(&key, Fault::BadPacking("is not among the members of its carrier"));
        }
        if state.complete().is_none_or(|uses| !uses.pages().is_subset(&member.kept)) {
            self.problem(&key, Fault::BadPacking("has a page in use that its carrier lacks"));
        }
        Ok(())
    }

    /// Checks the complete use rows against the map rows. Once the volume `is_counted`, all must be complete.
    fn page_uses(&mut self, is_counted: bool) -> Result<(), RowsError> {
        let (mut left, mut lost) = (BTreeMap::<ExtentId, u64>::new(), None);
        self.each_under(rows::prefix(self.id, class::USES), |check, key, uses: Uses| {
            let Some(id) = rows::extent_in(key) else { return };
            match check.peek::<Extent>(&keys::extent(id)) {
                Ok(Some(extent)) if extent.live == uses.sum() => _ = left.insert(id, digest(&uses)),
                Ok(Some(extent)) if is_counted => check.compare(key, "bytes in use", uses.sum(), extent.live),
                Ok(Some(_)) => {}
                Ok(None) => check.problem(key, Fault::NoExtent(id)),
                Err(error) => lost = Some(error),
            }
        })?;
        let prefixes = if left.is_empty() { Vec::new() } else { map_prefixes(self.rows, self.id)? };
        for prefix in prefixes {
            self.rows.scan(&prefix, &keys::after(&prefix), false, &mut |key, value| {
                if let Some((id, Reference { offset, len, .. })) = Reference::of(key, value, 1)
                    && let Some(sum) = left.get_mut(&id)
                {
                    let mut own = Uses::none(offset.saturating_add(len as u32));
                    own.add(offset, len, 1);
                    *sum = sum.wrapping_sub(digest(&own));
                }
                true
            })?;
        }
        for (id, _) in left.into_iter().filter(|(_, sum)| *sum != 0) {
            self.problem(&keys::extent(id), Fault::BadPacking("has wrong counts of the pages in use"));
        }
        lost.map_or(Ok(()), Err)
    }
}
