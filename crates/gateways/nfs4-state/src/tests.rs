use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use core::time::Duration;
use namespace::LockRange;
use types::{Ino, VolumeId};

use crate::table::STATES_PER_CLIENT;
use crate::{
    Admission, CLIENTS_MAX, Channel, ClientId, DeviceId, Fence, FileId, Identity, Locker, Mode, Name, Result,
    Row, Sequence, SessionId, Share, StateId, Status,
};

type State = crate::State<()>;

const FILE: FileId = FileId { volume: VolumeId(1), ino: Ino(2) };
const SHARED: Share = Share { access: Mode::BOTH, deny: Mode::NONE };
const ALL: LockRange = LockRange::whole(true);
const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2050);

fn boot(number: u32) -> State {
    State::new(number, Duration::from_secs(30))
}

fn bytes(start: u64, last: u64) -> LockRange {
    LockRange { start, last, exclusive: true }
}

fn identity(name: &[u8], verifier: u64) -> Identity {
    Identity { name: Name::of(name), verifier, principal: None }
}

fn request(session: SessionId, sequence: u32) -> Sequence {
    Sequence { session, slot: 0, sequence, operations: 2, size: 100, principal: None, connection: 1 }
}

impl State {
    fn wait(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.tick(Duration::from_secs(1));
        }
    }

    fn connect(&mut self, name: &[u8], verifier: u64) -> SessionId {
        let record = self.exchange_id(identity(name, verifier), false).unwrap();
        self.create_session(record.client, record.sequence, None, [Channel::MAX; 2]).unwrap().id
    }

    fn mount(&mut self, name: &[u8]) -> ClientId {
        let client = self.connect(name, 1).client;
        self.reclaim_complete(client).unwrap();
        client
    }

    fn open_as(&mut self, client: ClientId, share: Share) -> Result<StateId> {
        self.open(client, FILE, Name::of(b"opener"), share, ())
    }

    fn lock(&mut self, client: ClientId, range: LockRange, is_reclaim: bool) -> Result<Row> {
        let locker = Locker::New(Name::of(b"locker"), self.open_as(client, SHARED)?);
        let plan = self.plan_lock(client, FILE, locker, range, is_reclaim)?;
        let row = plan.row();
        self.apply(plan).map(|_| row)
    }

    fn beat(&mut self, fence: &mut Fence) {
        fence.renew(self.heartbeat(fence.heartbeat(ADDRESS)), self.now, self.now);
    }

    fn lay_out(&mut self, client: ClientId) -> Result<DeviceId> {
        let open = self.open_as(client, SHARED)?;
        self.get_layout(client, FILE, open, Mode::WRITE).map(|(_, device)| device)
    }
}

/// A server whose client "a" has locked bytes 10 to 29.
fn with_lock() -> (State, ClientId, Row) {
    let mut state = boot(1);
    let client = state.mount(b"a");
    let row = state.lock(client, bytes(10, 29), false).unwrap();
    (state, client, row)
}

fn with_data_server(state: &mut State) -> Fence {
    let mut fence = Fence::new(DeviceId(7));
    state.beat(&mut fence);
    state.beat(&mut fence);
    fence
}

#[test]
fn the_owner_of_a_stored_lock_never_changes() {
    assert_eq!(with_lock().2.owner, 8_380_861_356_126_673_075);
}

#[test]
fn a_retry_never_runs_twice() {
    let mut state = boot(1);
    let first = request(state.connect(b"a", 1), 1);
    assert_eq!(state.begin(&Sequence { sequence: 0, ..first }), Err(Status::SeqMisordered));
    assert_eq!(state.begin(&first), Ok(Admission::Run(Channel::MAX)));
    assert_eq!(state.begin(&first), Err(Status::Delay));
    state.finish(&first, Some(Box::new([1])));
    assert_eq!(state.begin(&first), Ok(Admission::Replay(Box::new([1]))));
    assert_eq!(state.begin(&Sequence { principal: Some(5), ..first }), Err(Status::SeqFalseRetry));
    assert_eq!(state.begin(&Sequence { sequence: 3, ..first }), Err(Status::SeqMisordered));
    assert_eq!(boot(2).begin(&first), Err(Status::BadSession));
}

#[test]
fn only_a_lock_that_stayed_in_force_is_reclaimed() {
    let (mut state, row) = (boot(2), with_lock().2);
    state.inherit(row, bytes(10, 29));
    state.inherit(row, LockRange { exclusive: false, ..bytes(40, 49) });
    let [owner, other] = [b"a", b"b"].map(|name| state.connect(name, 1).client);
    assert_eq!(state.lock(other, bytes(10, 29), true), Err(Status::ReclaimBad));
    assert_eq!(state.lock(owner, bytes(10, 30), true), Err(Status::ReclaimBad));
    assert_eq!(state.lock(owner, bytes(40, 49), true), Err(Status::ReclaimBad));
    assert_eq!(state.lock(owner, bytes(10, 19), true), Ok(row));
    state.reclaim_complete(other).unwrap();
    assert_eq!(state.stale_rows(), []);
    state.reclaim_complete(owner).unwrap();
    assert_eq!(state.take_surplus(row), [bytes(0, 9), bytes(20, LockRange::LAST)]);
    assert_eq!(state.lock(owner, bytes(20, 29), true), Err(Status::NoGrace));
}

#[test]
fn unclaimed_locks_end_with_the_grace_period() {
    let (mut state, row) = (boot(2), with_lock().2);
    state.inherit(row, bytes(10, 29));
    state.wait(89);
    assert_eq!(state.stale_rows(), []);
    state.wait(1);
    assert_eq!(state.take_surplus(row), [ALL]);
    let late = state.connect(b"a", 1).client;
    assert_eq!(state.lock(late, bytes(10, 29), true), Err(Status::NoGrace));
}

#[test]
fn a_silent_client_expires_but_a_pause_of_the_server_does_not_count() {
    let (mut state, _, row) = with_lock();
    state.tick(Duration::from_secs(3600));
    state.wait(89);
    assert_eq!(state.stale_rows(), []);
    state.wait(1);
    assert_eq!(state.take_surplus(row), [ALL]);
    assert!(state.counts().iter().all(|(_, count)| *count == 0));
}

#[test]
fn a_restarted_client_keeps_its_old_locks_until_its_requests_have_ended() {
    let (mut state, client, row) = with_lock();
    let write = request(SessionId { client, number: 1 }, 1);
    state.begin(&write).unwrap();
    state.wait(200);
    let restarted = state.connect(b"a", 2).client;
    state.reclaim_complete(restarted).unwrap();
    state.wait(1);
    assert_eq!(state.lock(restarted, bytes(0, 4), false), Err(Status::Delay));
    state.finish(&write, None);
    state.wait(1);
    // The late unlock of the old record must spare the new record's lock in the same row.
    assert_eq!(state.lock(restarted, bytes(0, 4), false), Ok(row));
    assert_eq!(state.take_surplus(row), [bytes(5, LockRange::LAST)]);
}

#[test]
fn a_lock_that_is_granted_after_the_close_is_undone() {
    let mut state = boot(1);
    let client = state.mount(b"a");
    let open = state.open_as(client, SHARED).unwrap();
    let plan = state.plan_lock(client, FILE, Locker::New(Name::of(b"x"), open), ALL, false).unwrap();
    let row = plan.row();
    state.close(client, FILE, open).unwrap();
    assert_eq!(state.apply(plan), Err(Status::BadStateId));
    assert_eq!(state.take_surplus(row), [ALL]);
}

#[test]
fn a_reservation_binds_others_while_its_lease_lasts() {
    let mut state = boot(1);
    let [holder, other] = [b"a", b"b"].map(|name| state.mount(name));
    let open = state.open_as(holder, Share { access: Mode::READ, deny: Mode::WRITE }).unwrap();
    assert_eq!(state.open_as(other, SHARED), Err(Status::ShareDenied));
    assert_eq!(state.check_io(other, FILE, StateId::ANONYMOUS, Mode::WRITE), Err(Status::Locked));
    assert_eq!(state.check_io(other, FILE, open, Mode::READ), Err(Status::BadStateId));
    assert_eq!(state.check_io(holder, FILE, open, Mode::WRITE), Err(Status::OpenMode));
    state.wait(31);
    assert_eq!(state.open_as(other, SHARED), Err(Status::Delay));
    state.wait(1);
    state.open_as(other, SHARED).unwrap();
}

#[test]
fn locks_outlast_the_writes_of_a_revoked_layout() {
    let (mut state, client, row) = with_lock();
    let mut fence = with_data_server(&mut state);
    let device = state.lay_out(client).unwrap();
    let write = fence.admit(device, client, state.now).unwrap();
    for _ in 0..200 {
        state.wait(1);
        state.beat(&mut fence);
    }
    assert_eq!(fence.admit(device, client, state.now), None);
    assert_eq!(state.stale_rows(), []);
    fence.finish(write);
    state.beat(&mut fence);
    state.wait(1);
    assert_eq!(state.stale_rows(), [row]);
}

#[test]
fn a_data_server_that_is_cut_off_stops_before_the_locks_end() {
    let (mut state, client, _) = with_lock();
    let mut fence = with_data_server(&mut state);
    let other = state.mount(b"b");
    let device = state.lay_out(client).unwrap();
    state.connect(b"a", 2);
    while fence.admit(device, client, state.now).is_some() {
        state.wait(1);
        assert_eq!(state.stale_rows(), []);
    }
    state.wait(5);
    assert_eq!(state.stale_rows().len(), 1);
    assert_eq!(state.lay_out(other), Err(Status::LayoutUnavailable));
    state.beat(&mut fence);
    state.beat(&mut fence);
    assert_eq!(fence.admit(device, other, state.now), None);
    assert!(fence.admit(state.lay_out(other).unwrap(), other, state.now).is_some());
}

#[test]
fn an_error_on_a_data_server_sends_the_client_through_the_gateway() {
    let (mut state, client, _) = with_lock();
    with_data_server(&mut state);
    state.note_io_error(client, FILE, None).unwrap();
    assert_eq!(state.lay_out(client), Err(Status::LayoutUnavailable));
    state.wait(30);
    with_data_server(&mut state);
    state.lay_out(client).unwrap();
}

#[test]
fn state_is_bounded() {
    let mut state = boot(1);
    let [greedy, modest] = [b"a", b"b"].map(|name| state.mount(name));
    let owner = Name::of(b"x");
    let opens =
        (0..).map_while(|ino| state.open(greedy, FileId { ino: Ino(ino), ..FILE }, owner, SHARED, ()).ok());
    assert_eq!(opens.take(2 * STATES_PER_CLIENT).count(), STATES_PER_CLIENT);
    state.open_as(modest, SHARED).unwrap();

    let sessions: Vec<_> = (0..20).map(|_| state.connect(b"b", 1)).collect();
    assert!(state.sessions_of(modest).eq(sessions[12..].iter().copied()));

    let names = (0..CLIENTS_MAX).map(|number| identity(&number.to_be_bytes(), 1));
    assert_eq!(names.filter(|name| state.exchange_id(*name, false).is_err()).count(), 2);
    state.wait(31);
    state.mount(b"c");
}
