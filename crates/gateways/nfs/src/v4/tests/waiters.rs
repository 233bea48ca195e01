//! Requests that wait for a hung mount. Time is paused.

use std::time::Duration;

use gateway::{Caller, CreateMode, Ino, SetAttr};
use gateway_fixture::{Fixture, Lease};
use nfs4_state::{StateId, Status};
use onc_rpc::{AuthSys, Call, Header, PAYLOAD_MAX, Peer, Program, SMALL};
use tokio::time::timeout;

use super::client::{Client, Ops, USER, start};
use crate::v4::ops::Op;
use crate::v4::server::COMPOUND;
use crate::v4::wire::Put;

#[tokio::test(start_paused = true)]
async fn waiters_hold_no_memory_and_at_most_half_of_the_slots() {
    let fixture = Fixture::new(&["data"]).await;
    let gateway = fixture.gateway();
    let (volume, mut inos) = (gateway.volume("data").unwrap(), vec![Ino::ROOT]);
    for name in ["stuck", "free"] {
        let mode = CreateMode::Guarded(SetAttr { mode: Some(0o666), ..SetAttr::default() });
        inos.push(volume.create(&Caller::ROOT, Ino::ROOT, name.as_bytes(), mode).await.unwrap().attr.ino);
    }
    let [root, stuck, free] = inos[..] else { unreachable!() };
    let server = start(gateway.clone()).await;
    let session = Client::mount(&server).await.session;
    fixture.lease_to_hung_mount(&[stuck], Lease::Write).await;
    let on = |slot: u32, ino| {
        let sequence =
            Ops::default().op(Op::Sequence, |out| out.put(&session).u32(1).u32(slot).u32(slot).bool(false));
        sequence.op(Op::PutFh, |out| out.opaque(&crate::handle(volume, ino)))
    };
    let read = |ops: Ops| ops.op(Op::Read, |out| out.put(&StateId::ANONYMOUS).u64(0).u32(PAYLOAD_MAX as u32));

    for (ops, error) in [
        (read(on(32, stuck)), Some(Status::Delay)),
        (on(33, root).named(Op::Lookup, "stuck"), Some(Status::Delay)),
        (on(34, root).named(Op::Remove, "stuck"), Some(Status::Delay)),
        (on(35, root).create("stuck"), Some(Status::Delay)),
        (read(on(36, free)), None),
        (on(37, root).named(Op::Lookup, "free"), None),
    ] {
        let reply = timeout(Duration::from_secs(1), ops.send(&server, USER, 0)).await;
        assert_eq!(reply.expect("it waits").err(), error);
    }

    let auth = Some(AuthSys { uid: USER, gid: USER, groups: Vec::new() });
    let header = Header { procedure: COMPOUND, auth, ..Header::default() }.encode().to_vec();
    let peer = Peer { address: ([127, 0, 0, 1], 1).into(), connection: 1 };
    let call = Call::parse([header, read(on(31, stuck)).encode()].concat(), peer).unwrap();
    let mut waiting = server.call(&call);
    assert!(timeout(Duration::from_secs(5), &mut waiting).await.is_err());
    assert_eq!(call.reserved_reply(), SMALL);
    assert_eq!(waiting.await.unwrap().to_vec()[..4], [0; 4]);
    assert!(call.reserved_reply() > PAYLOAD_MAX);
}
