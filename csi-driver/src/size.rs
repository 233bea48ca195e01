//! Capacity ranges of requests, as sizes of volumes.

use tonic::Status;
use types::ByteSize;
use volume_api::SIZE_STEP;

use crate::proto::csi::CapacityRange;

/// The capacity of a volume whose request has no range.
const DEFAULT: u64 = 1 << 30;

/// A capacity range, rounded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Size {
    /// The smallest size that is sufficient, in whole mebibytes.
    pub bytes: u64,
    /// The largest size that is allowed.
    pub most: u64,
}

impl Size {
    /// Parses the capacity range of a request.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for a limit that is not a size, OUT_OF_RANGE if no whole mebibytes are in the range.
    pub fn parse(range: Option<&CapacityRange>) -> Result<Size, Status> {
        let Some(range) = range else { return Ok(Size { bytes: DEFAULT, most: i64::MAX as u64 }) };
        let (least, most) = (natural(range.required_bytes)?, natural(range.limit_bytes)?);
        let (bytes, most) = match (least, most) {
            (0, 0) => {
                return Err(Status::invalid_argument("the volume size must not be 0; request 1Mi or more"));
            }
            (0, most) => (DEFAULT.min(most / SIZE_STEP * SIZE_STEP).max(SIZE_STEP), most),
            (least, 0) => (least.next_multiple_of(SIZE_STEP), i64::MAX as u64),
            (least, most) => (least.next_multiple_of(SIZE_STEP), most),
        };
        if bytes > most {
            return Err(Status::out_of_range(format!(
                "no valid size between {} and {}: volume sizes are multiples of 1 MiB; request {} and \
                 raise or remove the limit",
                ByteSize(least),
                ByteSize(most),
                ByteSize(bytes)
            )));
        }
        Ok(Size { bytes, most })
    }
}

fn natural(bytes: i64) -> Result<u64, Status> {
    let out_of_range =
        |_| Status::invalid_argument(format!("capacity {bytes} is out of range (0 bytes or more)"));
    u64::try_from(bytes).map_err(out_of_range)
}

#[cfg(test)]
mod tests {
    use super::{CapacityRange, Size};
    use tonic::Code;

    #[test]
    fn sizes_are_whole_mebibytes_within_the_range() {
        let size = |required_bytes, limit_bytes| {
            let size = Size::parse(Some(&CapacityRange { required_bytes, limit_bytes }));
            size.map(|size| size.bytes).map_err(|refused| refused.code())
        };
        assert_eq!(Size::parse(None).expect("the default").bytes, 1 << 30);
        assert_eq!(size(1, 0), Ok(1 << 20));
        assert_eq!(size((1 << 20) + 1, 0), Ok(2 << 20));
        assert_eq!(size(5 << 20, 5 << 20), Ok(5 << 20));
        assert_eq!(size(0, 5 << 20), Ok(5 << 20));
        assert_eq!(size(0, 5 << 40), Ok(1 << 30));
        assert_eq!(size(0, 1), Err(Code::OutOfRange));
        assert_eq!(size(3, 4), Err(Code::OutOfRange));
        assert_eq!(size(2 << 20, 1 << 20), Err(Code::OutOfRange));
        assert_eq!(size(i64::MAX, 0), Err(Code::OutOfRange));
        assert_eq!(size(0, 0), Err(Code::InvalidArgument));
        assert_eq!(size(-1, 0), Err(Code::InvalidArgument));
        assert_eq!(size(1, -1), Err(Code::InvalidArgument));
    }
}
