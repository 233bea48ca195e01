//! An RDMA connection beside a TCP connection, and the frames that set it up. docs/FORMATS/rdma.md describes them.
//!
//! The client requests it over TCP, so only an authenticated peer can make a server lock memory. It ends with the TCP
//! connection, which alone decides whether the peer is alive.

pub(crate) mod client;
pub(crate) mod server;

use std::time::Duration;

use rdma::{ADDRESSES_MAX, Offer, Window};

use crate::frame::SHORT_HEAD_MAX;
use crate::message::Message;

/// The timeout from a request to the hello over RDMA. It leaves time to try every address.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The kinds of an offer's frame.
const OFFERED: u16 = 0;
const DECLINED: u16 = 1;

/// The kind of an extra lane's request. It has the large window, and is declined once half of the locked memory is used.
const EXTRA_WINDOW: u16 = 3;

/// Extra lanes must leave locked memory for the first lanes of other links.
fn has_memory_for_extra_lane() -> bool {
    rdma::locked_bytes() < rdma::LOCKED_MAX / 2
}

const NO_MEMORY_FOR_EXTRA_LANE: &str = "the remaining locked memory is reserved for other links";

fn window_to_wire(window: Window) -> u16 {
    match window {
        Window::Small => 1,
        Window::Large => 2,
    }
}

fn window_from_wire(kind: u16) -> Option<Window> {
    if kind == EXTRA_WINDOW {
        return Some(Window::Large);
    }
    [Window::Small, Window::Large].into_iter().find(|window| window_to_wire(*window) == kind)
}

/// Encodes an offer, or why there is none.
fn offer_to_wire(offer: Result<&Offer, &str>) -> Message {
    let (kind, head) = match offer {
        Ok(Offer { ticket, addresses }) => {
            let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
            (OFFERED, [ticket, addresses.join(" ").as_bytes()].concat())
        }
        Err(why) => (DECLINED, why.as_bytes()[..why.floor_char_boundary(SHORT_HEAD_MAX)].to_vec()),
    };
    Message { kind, head, bulk: Vec::new() }
}

fn offer_from_wire(message: &Message) -> Result<Offer, String> {
    if message.kind != OFFERED {
        return Err(String::from_utf8_lossy(&message.head).into_owned());
    }
    let offer = message.head.split_first_chunk().and_then(|(ticket, addresses)| {
        let addresses = str::from_utf8(addresses).ok()?.split(' ').take(ADDRESSES_MAX);
        Some(Offer {
            ticket: *ticket,
            addresses: addresses.map(|at| at.parse().ok()).collect::<Option<_>>()?,
        })
    });
    offer.ok_or_else(|| "its offer is malformed".into())
}

#[cfg(test)]
mod tests {
    use rdma::Offer;

    use super::{offer_from_wire, offer_to_wire};
    use crate::message::Message;

    #[test]
    fn an_offer_is_the_ticket_and_then_the_addresses() {
        let addresses = ["192.0.2.1:7", "[2001:db8::1]:9"].map(|at| at.parse().unwrap()).into();
        let offer = Offer { ticket: *b"0123456789abcdef", addresses };
        let message = offer_to_wire(Ok(&offer));
        assert_eq!(
            (message.kind, &message.head[..]),
            (0, &b"0123456789abcdef192.0.2.1:7 [2001:db8::1]:9"[..])
        );
        assert_eq!(offer_from_wire(&message), Ok(offer));
        assert_eq!(offer_from_wire(&offer_to_wire(Err("no device"))), Err("no device".into()));
        for bytes in [0, 15, 16, 20, 28] {
            let cut = Message { head: message.head[..bytes].to_vec(), ..Message::default() };
            assert_eq!(offer_from_wire(&cut), Err("its offer is malformed".into()), "{bytes} bytes");
        }
    }
}
