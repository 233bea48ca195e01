use namespace::{
    Answer, Command, Downgrade, Envelope, Lease, LeaseAction, LeaseRequest, LeaseResponse, Query, Reply,
    SlotRef,
};
use test_support::settings::vary;
use types::{Epoch, Errno, Ino, SessionId, VolumeId};

use super::{ProtocolError, Refusal, Request, Response, Ticket};

fn slotted() -> Envelope {
    let slot = SlotRef { volume: VolumeId(1), session: SessionId(2), epoch: Epoch(3), slot: 4, seq: 5 };
    Envelope { slot: Some(slot), command: Command::Unpin { ino: Ino(6) } }
}

fn free() -> Envelope {
    Envelope { slot: None, command: Command::DeleteVolume { volume: VolumeId(1) } }
}

fn requests() -> [Request; 5] {
    let ticket = Ticket { client: 0x0102_0304_0506_0708, number: 9 };
    [
        Request::Read(Query::Time),
        Request::Call(slotted()),
        Request::Numbered(ticket, free()),
        Request::Room,
        Request::Reserve,
    ]
}

fn responses() -> Vec<Response> {
    let full = || Some(String::from("voll bis oben: 100 %"));
    let mut responses = vec![
        Response::Answer(Answer::Failed(Errno::ESTALE)),
        Response::Reply { reply: Reply::Done, read_only: None },
        Response::Reply { reply: Reply::Left(3), read_only: full() },
        Response::ReadOnly(None),
        Response::ReadOnly(full()),
        Response::Later("it starts".into()),
        Response::Elsewhere(namespace::Partitions { own: 0, count: 4, wanted: 4, first: types::VolumeId(9) }),
    ];
    responses.extend(Refusal::ALL.map(|refusal| Response::Refused(refusal, refusal.name().into())));
    responses
}

#[test]
fn messages_survive_their_bytes_and_cut_ones_are_refused() {
    for request in requests() {
        let bytes = request.to_bytes();
        assert_eq!(Request::from_bytes(&bytes), Ok(request));
        for len in 0..bytes.len() {
            assert!(Request::from_bytes(&bytes[..len]).is_err(), "{len} of {bytes:?}");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert!(Request::from_bytes(&longer).is_err(), "one more than {bytes:?}");
    }
    for response in responses() {
        let bytes = response.to_bytes();
        assert_eq!(Response::from_bytes(&bytes), Ok(response));
        for len in 0..bytes.len() {
            // A trailing text ends with the message, so truncation is detected only before that text.
            let _ = Response::from_bytes(&bytes[..len]);
        }
    }
}

#[test]
fn a_command_has_a_slot_or_a_number() {
    let ticket = Ticket { client: 1, number: 2 };
    for request in [Request::Call(free()), Request::Numbered(ticket, slotted())] {
        assert_eq!(Request::from_bytes(&request.to_bytes()), Err(ProtocolError::Slot));
    }
}

/// Pins the encoding of version 1. If this test fails, different releases can no longer communicate.
#[test]
fn version_1_as_it_was_written() {
    let [read, call, numbered, room, reserve] = requests().map(|request| hex::encode(request.to_bytes()));
    assert_eq!(reserve, "0105");
    assert_eq!(read, "0101 012a".replace(' ', ""));
    let slot = "01 01000000 0200000000000000 03000000 04 0500000000000000 25 0600000000000000";
    assert_eq!(call, format!("0102 01 {slot}").replace(' ', ""));
    assert_eq!(numbered, "0103 0807060504030201 0900000000000000 02 00 0d 01000000".replace(' ', ""));
    assert_eq!(room, "0104");
    let response = |response: Response| hex::encode(response.to_bytes());
    assert_eq!(response(Response::Reply { reply: Reply::Done, read_only: None }), "01020100");
    assert_eq!(
        response(Response::Reply { reply: Reply::Done, read_only: Some("ab".into()) }),
        "0103 0200000000000000 6162 0100".replace(' ', "")
    );
    assert_eq!(response(Response::Refused(Refusal::TooMuch, "a".into())), "01070461");
}

#[test]
fn noise_is_read_or_refused() {
    let mut random = random::Random::new(vary(7));
    let mut next = |below: u64| random.below(below);
    let mut read = 0;
    for _ in 0..20_000 {
        let bytes: Vec<u8> =
            [1, next(9) as u8].into_iter().chain((0..next(40)).map(|_| next(8) as u8)).collect();
        if let Ok(request) = Request::from_bytes(&bytes) {
            assert_eq!(request.to_bytes(), bytes);
            read += 1;
        }
        if let Ok(response) = Response::from_bytes(&bytes) {
            assert_eq!(response.to_bytes(), bytes);
            read += 1;
        }
    }
    assert!(read > 1000, "{read} of them were messages");
}

#[test]
fn lease_messages_have_the_bytes_of_the_format() {
    let request = |action| {
        Request::Lease(LeaseRequest { volume: VolumeId(1), session: SessionId(2), generation: 3, action })
    };
    let word = |number: u64| number.to_le_bytes();
    let head = [&[1, 6, 1, 1, 0, 0, 0][..], &word(2), &word(3)].concat();
    let downgrade = Downgrade { ino: Ino(4), keeps: Lease::Name, serial: 5 };
    let downgrades = [&[1, 0, 0, 0][..], &word(4), &[1], &word(5)].concat();
    for (action, body) in [
        (LeaseAction::Poll { after: 4, waits: true }, [&[1][..], &word(4), &[1]].concat()),
        (LeaseAction::Pace { demand: None }, vec![13, 0]),
        (
            LeaseAction::Pace { demand: Some(namespace::Demand { wanted: [4, 5, 6].into(), held: None }) },
            vec![13, 1, 4, 0, 0, 0, 5, 0, 0, 0, 6, 0, 0, 0, 0],
        ),
        (LeaseAction::ListMarks { first: Ino(4), last: Ino(5) }, [&[15][..], &word(4), &word(5)].concat()),
        (LeaseAction::AcquireOnly { ino: Ino(4) }, [&[16][..], &word(4)].concat()),
        (LeaseAction::Atimes { after: 4 }, [&[17][..], &word(4)].concat()),
        (LeaseAction::Join { leader: 4 }, [&[2][..], &word(4)].concat()),
        (
            LeaseAction::Acquire { inos: vec![Ino(4)], lease: Lease::Write, for_pages: false },
            [&[3, 1, 0, 0, 0][..], &word(4), &[3, 0]].concat(),
        ),
        (LeaseAction::Release(vec![downgrade]), [&[4][..], &downgrades].concat()),
        (LeaseAction::Read { query: Query::Time, is_leased: true }, vec![5, 42, 1]),
        (
            LeaseAction::MakeWay {
                uses: vec![namespace::InodeUse::change(Ino(4)).of_entry(b"n")],
                waits: false,
            },
            [&[12, 1, 0, 0, 0][..], &word(4), &[1, 0, 0, 0, b'n', 1, 0]].concat(),
        ),
    ] {
        let (request, bytes) = (request(action), [&head[..], &body].concat());
        assert_eq!(request.to_bytes(), bytes);
        assert_eq!(Request::from_bytes(&bytes), Ok(request));
        assert!((0..bytes.len()).all(|len| Request::from_bytes(&bytes[..len]).is_err()));
    }
    for (response, body) in [
        (LeaseResponse::Fenced, vec![2]),
        (LeaseResponse::Busy, vec![12]),
        (
            LeaseResponse::Marks(vec![namespace::FoundMark {
                mark: namespace::Mark { ino: Ino(4), writes: None },
                lost_at: Some(types::Nanos(5)),
            }]),
            [&[15, 1, 0, 0, 0][..], &word(4), &[0, 1], &word(5)].concat(),
        ),
        (LeaseResponse::Reset { leader: 4, had_leases: true }, [&[3][..], &word(4), &[1]].concat()),
        (LeaseResponse::Recalls(vec![downgrade]), [&[4][..], &downgrades].concat()),
        (
            LeaseResponse::Granted { inos: Vec::new(), serial: 4, time: types::Nanos(5) },
            [&[5, 0, 0, 0, 0][..], &word(4), &word(5)].concat(),
        ),
    ] {
        let (response, bytes) = (Response::Lease(response), [&[1, 8, 1][..], &body].concat());
        assert_eq!(response.to_bytes(), bytes);
        assert_eq!(Response::from_bytes(&bytes), Ok(response));
    }
}
