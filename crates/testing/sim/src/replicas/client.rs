//! Simulated clients: each retries a command at one replica after the other until the leader has answered it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use clock::{Clock, SimClock};
use meta_raft::{Partition, SimRows, Tenure, draw, sleep};
use namespace::{Answer, Command, Cred, Envelope, NewKind, Query, Reply, Rows, SlotRef};
use parking_lot::Mutex;
use types::{Ino, SessionId, VolumeId};

use super::World;
use super::history::{Found, History, Read, Write};
use super::machine::Trouble;
use super::net::Net;

const CRED: Cred = Cred { uid: 0, gid: 0 };

/// Names and inodes of all files.
pub fn files(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<(Vec<u8>, u64)>, String> {
    let all = Query::ReadDir { volume, ino: Ino(1), after: 2, max: 100_000, attrs: false };
    match namespace::query(rows, &all) {
        Ok(Answer::Entries(entries)) => {
            Ok(entries.into_iter().map(|entry| (entry.name, entry.ino.0)).collect())
        }
        other => Err(format!("a list of files is {other:?}")),
    }
}

/// How many files there are; now and then which, the less often the more there are.
fn look(rows: &dyn Rows, volume: VolumeId) -> Result<Found, String> {
    let count = match namespace::query(rows, &Query::Volume { volume }) {
        // But for the root.
        Ok(Answer::Volume(info)) => info.inodes - 1,
        other => return Err(format!("a volume is {other:?}")),
    };
    match draw().is_multiple_of(1 + count / 32) {
        true => Ok(Found::Files(files(rows, volume)?.into_iter().map(|(_, ino)| ino).collect())),
        false => Ok(Found::Count(count)),
    }
}

/// What a future gives, if it does within `span`. Otherwise it is dropped.
async fn within<T>(span: Duration, future: impl Future<Output = T>) -> Option<T> {
    let (mut future, mut over) = (pin!(future), pin!(sleep(span)));
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => over.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// The timeout of a request, after which a client tries another replica: a leader that is cut off gives no answer.
fn patience() -> Duration {
    Duration::from_millis(20 + draw() % 300)
}

/// A client.
pub struct Client {
    name: String,
    number: u8,
    addresses: Vec<String>,
    net: Net,
    clock: SimClock,
    trouble: Trouble,
}

impl Client {
    /// One that uses the slot `number`.
    pub fn new(world: &World, number: u8) -> Client {
        Client {
            name: format!("c{number}"),
            number,
            addresses: world.addresses.clone(),
            net: world.net.clone(),
            clock: world.clock.clone(),
            trouble: Arc::clone(&world.trouble),
        }
    }

    /// Sends a request to one machine after the other, each time from another one on, until it gets to one that leads. Answers in which
    /// tenure that does.
    async fn leader(&self) -> (&str, Partition<SimRows>, Tenure) {
        loop {
            let first = draw() as usize % self.addresses.len();
            for address in self.addresses.iter().cycle().skip(first).take(self.addresses.len()) {
                if !self.net.reaches(&self.name, address).await {
                    continue;
                }
                // Only now: what served there when the request was sent may have lost its power since, and its rows with it.
                let Some(partition) = self.net.at(address) else { continue };
                let leads = partition.standing().borrow().leads;
                if let Some(tenure) = leads {
                    return (address.as_str(), partition, tenure);
                }
            }
            sleep(Duration::from_millis(5 + draw() % 20)).await;
        }
    }

    /// Has a command run by a leader, however often it has to be sent.
    pub async fn call(&self, envelope: Envelope) -> Reply {
        let bytes = namespace::encode_envelope(&envelope).len();
        loop {
            let (address, partition, tenure) = self.leader().await;
            let reply = within(patience(), partition.call_in(Some(tenure), envelope.clone(), bytes)).await;
            let at = self.clock.elapsed();
            tracing::debug!(client = self.name, address, ?tenure, ?reply, ?at, "a reply");
            if let Some(Ok(reply)) = reply
                && self.net.reaches(address, &self.name).await
            {
                return reply;
            }
        }
    }

    /// Looks at all files, at a leader.
    async fn read(&self, volume: VolumeId) -> Result<Found, String> {
        loop {
            let (address, partition, tenure) = self.leader().await;
            let found = look(&partition.view(), volume)?;
            // After the rows were read, as the service does it.
            let is_confirmed = within(patience(), partition.confirm(tenure)).await == Some(true);
            let at = self.clock.elapsed();
            tracing::debug!(client = self.name, address, ?tenure, is_confirmed, ?found, ?at, "a read");
            if is_confirmed && self.net.reaches(address, &self.name).await {
                return Ok(found);
            }
        }
    }

    /// Makes a volume and a session. What comes twice has the same reply.
    pub async fn prepare(&self) -> SlotRef {
        let free = |command| Envelope { slot: None, command };
        let name = b"sim".to_vec();
        let volume =
            Command::CreateVolume { name, limit: 1 << 30, hash_key: [3; 16], mode: 0o755, cred: CRED };
        // A second one is there already.
        self.call(free(volume)).await;
        let volume = VolumeId(1);
        self.call(free(Command::RegisterNode { node: 1, incarnation: 1 })).await;
        loop {
            let session = SessionId(1);
            let open = Command::OpenNumbered { volume, node: 1, incarnation: 1, session, nonce: 5 };
            if let Reply::Session(session) = self.call(free(open)).await {
                return SlotRef { volume, session: session.session, epoch: session.epoch, slot: 0, seq: 0 };
            }
        }
    }

    /// Makes files and looks at them, until it is over.
    pub async fn work(&self, slot: SlotRef, history: &Mutex<History>, is_over: &AtomicBool) {
        let history = || history.lock();
        let mut seq = 0;
        while !is_over.load(Ordering::Relaxed) {
            // Each is busy for two of six seconds, at another time than the others: what is lost shows all the same, and costs less.
            let is_busy = (self.clock.elapsed().as_secs() / 2 + u64::from(self.number)).is_multiple_of(3);
            sleep(Duration::from_millis(draw() % if is_busy { 30 } else { 250 })).await;
            let sent = self.clock.elapsed();
            if draw().is_multiple_of(3) {
                match self.read(slot.volume).await {
                    Ok(found) => history().reads.push(Read { sent, answered: self.clock.elapsed(), found }),
                    Err(why) => self.fail(why),
                }
                continue;
            }
            seq += 1;
            let name = format!("{}-{seq}", self.name).into_bytes();
            let place = history().writes.len();
            history().writes.push(Write { name: name.clone(), sent, answered: None });
            let (parent, kind) = (Ino(1), NewKind::File);
            let command = Command::Create { parent, name, kind, mode: 0o644, umask: 0, cred: CRED };
            let slot = SlotRef { slot: self.number, seq, ..slot };
            match self.call(Envelope { slot: Some(slot), command }).await {
                Reply::Attr(attr) => {
                    history().writes[place].answered = Some((self.clock.elapsed(), attr.ino.0));
                }
                other => {
                    self.fail(format!("a new file was answered {other:?}: its command ran twice, or never"));
                }
            }
        }
    }

    fn fail(&self, why: String) {
        self.trouble.lock().get_or_insert(why);
    }
}
