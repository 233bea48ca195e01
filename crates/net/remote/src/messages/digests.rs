//! The request for digests of ranges of fragments, and its answer.
//!
//! Both are fields of LIST, which then lists nothing. An older agent ignores the request, and its answer has no digests.

use prost::Message;
use store::{DIGESTS_MAX, Digest, DigestRequest, Digests, ExtentKey, RangeEnds, SlotKey};
use types::{FragmentKind, GroupId};

use super::Malformed;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DigestsCall {
    /// The index of the slot.
    #[prost(uint32, tag = "1")]
    index: u32,
    /// The number of fragments that are needed to read an extent.
    #[prost(uint32, tag = "2")]
    needed: u32,
    #[prost(bytes = "vec", optional, tag = "3")]
    after: Option<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    ends: Vec<Vec<u8>>,
    /// There is one range, which the agent splits.
    #[prost(bool, tag = "5")]
    splits: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DigestsDone {
    #[prost(message, repeated, tag = "1")]
    ranges: Vec<RangeHead>,
    #[prost(uint64, tag = "2")]
    others: u64,
}

#[derive(Clone, PartialEq, Message)]
struct RangeHead {
    #[prost(bytes = "vec", tag = "1")]
    end: Vec<u8>,
    #[prost(uint64, tag = "2")]
    count: u64,
    #[prost(fixed64, tag = "3")]
    sum_low: u64,
    #[prost(fixed64, tag = "4")]
    sum_high: u64,
}

fn key(bytes: &[u8]) -> Result<ExtentKey, Malformed> {
    let bytes = bytes.try_into().map_err(|_| Malformed("the end of a range must be 20 bytes long".into()))?;
    Ok(ExtentKey::from_bytes(bytes))
}

impl DigestsCall {
    pub(crate) fn new(DigestRequest { slot, after, ends }: DigestRequest) -> DigestsCall {
        let bytes = |key: ExtentKey| key.to_bytes().to_vec();
        let (ends, splits) = match ends {
            RangeEnds::Split(last) => (vec![bytes(last)], true),
            RangeEnds::At(ends) => (ends.into_iter().map(bytes).collect(), false),
        };
        let (index, needed) = (slot.index.into(), slot.kind.needed().into());
        DigestsCall { index, needed, after: after.map(bytes), ends, splits }
    }

    pub(crate) fn read(&self, group: GroupId) -> Result<DigestRequest, Malformed> {
        let (Ok(index), Ok(needed)) = (u8::try_from(self.index), u8::try_from(self.needed)) else {
            return Err(Malformed("the slot or its number of data shards exceeds 255".into()));
        };
        let after = self.after.as_deref().map(key).transpose()?;
        let ends = self.ends.iter().map(|end| key(end)).collect::<Result<Vec<_>, _>>()?;
        let most = if self.splits { 1 } else { DIGESTS_MAX };
        if !(1..=most).contains(&ends.len()) || !after.iter().chain(&ends).is_sorted() {
            return Err(Malformed(format!("expected 1 to {most} ranges in ascending order")));
        }
        let ends = if self.splits { RangeEnds::Split(ends[0]) } else { RangeEnds::At(ends) };
        Ok(DigestRequest { slot: SlotKey { group, index, kind: FragmentKind::needing(needed) }, after, ends })
    }
}

impl DigestsDone {
    pub(crate) fn new(Digests { ranges, others }: Digests) -> DigestsDone {
        let head = |(end, Digest { count, sum }): (ExtentKey, Digest)| RangeHead {
            end: end.to_bytes().to_vec(),
            count,
            sum_low: sum as u64,
            sum_high: (sum >> 64) as u64,
        };
        DigestsDone { ranges: ranges.into_iter().map(head).collect(), others }
    }

    pub(crate) fn read(&self) -> Result<Digests, Malformed> {
        let range = |head: &RangeHead| {
            let sum = (u128::from(head.sum_high) << 64) | u128::from(head.sum_low);
            Ok((key(&head.end)?, Digest { count: head.count, sum }))
        };
        let ranges = self.ranges.iter().map(range).collect::<Result<_, Malformed>>()?;
        Ok(Digests { ranges, others: self.others })
    }
}
