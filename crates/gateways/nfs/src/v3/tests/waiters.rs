//! Calls that wait for a hung mount. Time is paused.

use std::time::Duration;

use gateway::{Caller, Ino};
use gateway_fixture::Lease;
use onc_rpc::{PAYLOAD_MAX, Program, SMALL};
use tokio::time::timeout;

use super::{after_status, on, start};
use crate::Status;
use crate::v3::procedure::Procedure;
use crate::v3::request::UNSTABLE;

#[tokio::test(start_paused = true)]
async fn waiting_reads_hold_no_memory_and_waiting_writes_only_some() {
    let (fixture, mut client, root) = start().await;
    let (file, gateway) = (client.create(&root, "f").await.unwrap(), fixture.gateway());
    let ino = gateway.volumes()[0].lookup(&Caller::ROOT, Ino::ROOT, b"f").await.unwrap().ino;
    fixture.lease_to_hung_mount(&[ino], Lease::Write).await;
    let len = PAYLOAD_MAX as u32;
    let read = client.next_call(Procedure::Read as u32, &on(&file).u64(0).u32(len).to_vec());
    let write = on(&file).u64(0).u32(len).u32(UNSTABLE).opaque(&vec![1; PAYLOAD_MAX]).to_vec();
    let writes = [(); 9].map(|()| client.next_call(Procedure::Write as u32, &write));

    let mut waiting: Vec<_> = writes[..8].iter().chain([&read]).map(|call| client.nfs.call(call)).collect();
    for call in &mut waiting {
        assert!(timeout(Duration::from_millis(100), call).await.is_err());
    }
    assert_eq!(after_status(client.nfs.call(&writes[8]).await), Err(Status::JUKEBOX));
    assert_eq!(read.reserved_reply(), SMALL);
    for call in waiting {
        after_status(call.await).unwrap();
    }
    assert!(read.reserved_reply() > PAYLOAD_MAX);
}
