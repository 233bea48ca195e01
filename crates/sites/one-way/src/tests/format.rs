//! The bytes of docs/FORMATS/replication.md. Sites of different releases depend on them.

use namespace::replication::{Offer, Outline, Record};
use types::{Ino, Nanos};

use crate::frame;
use crate::protocol::{Delivery, Request};

#[test]
fn requests_have_their_documented_bytes() {
    let outline = Outline {
        name: "a".into(),
        size: 7,
        used: 8,
        next_ino: Ino(9),
        is_encrypted: false,
        is_block: false,
    };
    let offer = Offer {
        epoch: 2,
        base: Some(3),
        point: 4,
        time: Nanos(5),
        age: 6,
        is_final: true,
        volumes: vec![outline],
    };
    let records = vec![
        Record::Link { dir: Ino(1), name: "a".into(), ino: Ino(2) },
        Record::Data { ino: Ino(2), offset: 3, len: 1, at: 0 },
    ];
    let page = Delivery { volume: 3, cursor: Vec::new(), next: None, records, parts: vec![vec![0xff]] };
    let cases = [
        (
            Request::Offer { attempt: 1, offer },
            "01 01 0100000000000000 0200000000000000 01 0300000000000000 0400000000000000 0500000000000000
             0600000000000000 01 01000000 01000000 61 0700000000000000 0800000000000000 0900000000000000 00",
        ),
        (
            Request::Page { attempt: 1, number: 2, page },
            "01 02 0100000000000000 0200000000000000 03000000 00000000 00 02000000
             04 0100000000000000 01000000 61 0200000000000000
             07 0200000000000000 0300000000000000 01000000 00000000
             01000000 01000000 ff",
        ),
        (Request::Finish { attempt: 1, number: 2 }, "01 03 0100000000000000 0200000000000000"),
    ];
    for (request, expected) in cases {
        let frame = frame::encode(&request);
        let hex = hex::encode(&frame[..frame.len() - 4]);
        assert_eq!(hex, expected.split_whitespace().collect::<String>());
    }
}
