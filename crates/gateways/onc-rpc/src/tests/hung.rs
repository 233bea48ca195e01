//! Connections that hang, and calls that wait for long, beside healthy ones.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::{ECHO, READ, Rig, WAIT_AND_READ, data, echo, is_closed, until};
use crate::xdr::Encoder;
use crate::{Client, Limits, PAYLOAD_MAX};

const NEVER: Duration = Duration::from_secs(3_600);

/// Clients that ask for more than their sockets hold, and read nothing.
fn hung_readers(rig: &Rig, count: usize) -> Vec<Client> {
    let mut clients: Vec<Client> = (0..count).map(|_| rig.client()).collect();
    for client in &mut clients {
        (0..48).for_each(|_| _ = client.send(READ, &Encoder::new()).unwrap());
    }
    clients
}

fn read(client: &mut Client) {
    assert!(client.call(READ, &Encoder::new()).unwrap().len() > PAYLOAD_MAX);
}

#[test]
fn fifty_hung_readers_leave_memory_for_a_healthy_one() {
    let rig =
        Rig::start(echo(), Limits { transfer_timeout: NEVER, stall_timeout: NEVER, ..Limits::default() });
    let _hung = hung_readers(&rig, 50);
    until(|| rig.echo.reads_asked.load(SeqCst) == 50 * 48 && rig.server.reply_memory.is_short());
    let mut healthy = rig.client();
    (0..10).for_each(|_| read(&mut healthy));
    // Besides the server's 128 MiB, each socket holds a few replies.
    assert!(rig.echo.reads.load(SeqCst) < 50 * 48 / 2);
}

#[test]
fn hung_connections_are_closed_when_they_hold_all_memory() {
    let stall_timeout = Duration::from_millis(500);
    let limits = Limits { memory: 0, transfer_timeout: NEVER, stall_timeout, ..Limits::default() };
    let rig = Rig::start(echo(), limits);
    let _hung = hung_readers(&rig, 3);
    until(|| rig.echo.reads_asked.load(SeqCst) == 3 * 48);
    // On a loaded machine, the healthy client may count as stalled too.
    until(|| rig.client().call(READ, &Encoder::new()).is_ok());
    until(|| rig.echo.reads.load(SeqCst) > 2 * 48);

    let mut in_a_call = rig.client();
    in_a_call.send_raw(&[0x80, 0x10, 0, 0, 1]).unwrap();
    assert!(is_closed(&mut in_a_call));
}

#[test]
fn a_stalled_connection_stays_open_while_there_is_memory() {
    let rig = Rig::start(echo(), Limits { stall_timeout: Duration::from_millis(1), ..Limits::default() });
    let mut paused = hung_readers(&rig, 1).remove(0);
    until(|| rig.echo.reads.load(SeqCst) >= 32);
    std::thread::sleep(Duration::from_millis(50));
    (0..48).for_each(|_| drop(paused.receive().unwrap()));
}

#[test]
fn a_thousand_waiting_reads_delay_no_other_call_of_their_connection() {
    let rig = Rig::start(echo(), Limits::default());
    let mut client = rig.client();
    (0..1_000).for_each(|_| _ = client.send(WAIT_AND_READ, &Encoder::new()).unwrap());
    client.call(ECHO, &data(b"small")).unwrap();
    read(&mut client);
    assert_eq!(rig.echo.waiting.load(SeqCst), 1_000);
}
