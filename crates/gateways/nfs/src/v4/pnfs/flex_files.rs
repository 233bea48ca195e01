//! The XDR of flexible file layouts (RFC 8435): loosely coupled, with one mirror and one stripe.

use std::net::SocketAddr;

use nfs4_state::{DeviceId, StateId};
use onc_rpc::PAYLOAD_MAX;
use onc_rpc::xdr::{DecodeError, Decoder, Encoder};

use super::DATA_VERSION;
use crate::v4::wire::{Put, Wire};

/// An upper bound for the size of the result of LAYOUTGET.
pub(crate) const LAYOUT_MAX: u32 = 256;

const NO_LAYOUTCOMMIT: u32 = 1;

const REPORTS_MAX: usize = 256;
const ERRORS_PER_REPORT: usize = 8;

/// Encodes `ff_layout4`.
pub(crate) fn layout(device: DeviceId, handle: &[u8]) -> Vec<u8> {
    let (stripe_unit, mirrors, stripes, efficiency, statistics_period) = (0, 1, 1, 0, 0);
    // Data servers go by the handle, and ignore the user and the group.
    let nobody = crate::NOBODY.to_string();
    let mut out = Encoder::new();
    out.u64(stripe_unit).length(mirrors).length(stripes);
    out.put(&device).u32(efficiency).put(&StateId::ANONYMOUS).length(1).opaque(handle);
    out.opaque(nobody.as_bytes()).opaque(nobody.as_bytes());
    out.u32(NO_LAYOUTCOMMIT).u32(statistics_period).to_vec()
}

/// Encodes `ff_device_addr4`, with a universal address (RFC 5665, section 5.2.3).
pub(crate) fn device_address(address: SocketAddr) -> Vec<u8> {
    let network = if address.is_ipv4() { "tcp" } else { "tcp6" };
    let [high, low] = address.port().to_be_bytes();
    let (minor_version, is_tightly_coupled) = (0, false);
    let mut out = Encoder::new();
    out.length(1).opaque(network.as_bytes()).opaque(format!("{}.{high}.{low}", address.ip()).as_bytes());
    out.length(1).u32(DATA_VERSION).u32(minor_version).length(PAYLOAD_MAX).length(PAYLOAD_MAX);
    out.bool(is_tightly_coupled).to_vec()
}

/// Decodes the errors in `ff_layoutreturn4`: each data server with its status.
pub(crate) fn errors(body: &[u8]) -> Result<Vec<(DeviceId, u32)>, DecodeError> {
    if body.is_empty() {
        return Ok(Vec::new());
    }
    let reports = Decoder::new(body).array(REPORTS_MAX, |input| {
        let (_offset, _length, _state) = (input.u64()?, input.u64()?, StateId::decode(input)?);
        input.array(ERRORS_PER_REPORT, |input| {
            let (device, status, _operation) = (DeviceId::decode(input)?, input.u32()?, input.u32()?);
            Ok((device, status))
        })
    })?;
    Ok(reports.concat())
}
