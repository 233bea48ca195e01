//! The task of a lasting or on-demand lane: connects, carries calls, and reconnects with backoff.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use types::Backoff;

use super::{Ending, Kind, Lane, changed, moved};
use crate::peer::{CONNECT_WITHIN, ConnectError, Connected, Peer, find};
use crate::socket::Socket;
use crate::transports::Transport;
use crate::wire::Broken;

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest pause if the peer is one of several servers, because another one soon replaces it.
const SEEK_PAUSE_MAX: Duration = Duration::from_millis(100);

/// A connection that lasts this long resets the backoff.
const GOOD_LIFE: Duration = Duration::from_secs(1);

/// What a lane remembers from one attempt to connect to the next.
struct Attempts {
    backoff: Backoff,
    /// The timeout of the next attempt. It doubles whenever it expires.
    timeout: Duration,
    /// Whether a failure was logged since the last connection.
    has_warned: bool,
    failing_since: Option<Instant>,
}

impl Lane {
    /// Keeps the lane connected and carries its calls. Never returns; dropping it ends all calls.
    pub(crate) async fn run(self: Arc<Lane>, mut peer: Peer) {
        let _ending = Ending(self.clone());
        let mut attempts = Attempts {
            backoff: Backoff::new(PAUSE_MIN, if peer.seek.is_some() { SEEK_PAUSE_MAX } else { PAUSE_MAX }),
            timeout: peer.connects_within(),
            has_warned: false,
            failing_since: None,
        };
        loop {
            let address = self.next_address(&mut peer, &mut attempts).await;
            let mut to = peer.to.clone();
            let connected = tokio::select! {
                connected = tokio::time::timeout(attempts.timeout, peer.connect(address)) => connected,
                () = moved(&mut to, address), if self.is_on_demand() => continue,
            };
            match connected.unwrap_or(Err(ConnectError::Late(attempts.timeout))) {
                Ok(connection) => {
                    match self.use_connection(connection, address, &mut peer, &mut attempts).await {
                        Err(Broken::Idle) => continue,
                        end => leave_address(&mut peer, address, end).await,
                    }
                }
                Err(why) => self.connect_failed(why, address, &peer, &mut attempts),
            }
            pause(&mut peer, &mut attempts.backoff).await;
        }
    }

    /// Waits until the lane needs a connection and the peer's address is known.
    async fn next_address(&self, peer: &mut Peer, attempts: &mut Attempts) -> SocketAddr {
        loop {
            while self.is_on_demand() && self.calls().idle_after().is_some() {
                attempts.failing_since = None;
                self.more[Transport::Tcp as usize].notified().await;
            }
            let address = *peer.to.borrow_and_update();
            if let Some(address) = address {
                return address;
            }
            self.calls().unreachable();
            tokio::select! {
                () = changed(&mut peer.to) => {}
                () = self.more[Transport::Tcp as usize].notified() => {}
            }
        }
    }

    /// Carries calls over a new connection, and returns why it ended.
    async fn use_connection(
        &self,
        connection: Connected<Socket>,
        address: SocketAddr,
        peer: &mut Peer,
        attempts: &mut Attempts,
    ) -> Result<(), Broken> {
        tracing::debug!(%address, role = %peer.role, "connected");
        (attempts.has_warned, attempts.failing_since) = (false, None);
        if let Some(seek) = &peer.seek {
            seek.reached(address);
        }
        let began = Instant::now();
        self.mistrust.send_replace(None);
        self.connected.send_replace(true);
        let end = self.carry(connection, address, peer).await;
        self.connected.send_replace(false);
        self.state.disconnected();
        self.calls().connection_lost();
        if began.elapsed() >= GOOD_LIFE {
            attempts.backoff.reset();
            attempts.timeout = peer.connects_within();
        }
        end
    }

    /// Reports a failed attempt to the waiting calls, to the log, and to the search for the peer.
    fn connect_failed(&self, why: ConnectError, address: SocketAddr, peer: &Peer, attempts: &mut Attempts) {
        let is_late = matches!(why, ConnectError::Late(_));
        if is_late {
            attempts.timeout = (attempts.timeout * 2).min(CONNECT_WITHIN);
        }
        self.calls().unreachable();
        let (is_mistrust, why) = (why.is_mistrust(), why.report(&peer.who, address));
        self.mistrust.send_replace(is_mistrust.then(|| why.clone()));
        if !attempts.has_warned {
            tracing::warn!(%address, role = %peer.role, %why, "cannot connect; retrying");
            attempts.has_warned = true;
        }
        let is_overdue =
            attempts.failing_since.get_or_insert_with(Instant::now).elapsed() >= peer.limits.silence;
        match &self.kind {
            // Pings over an older connection must not hide that the peer accepts no new one.
            Kind::OnDemand { lasting, .. } if is_mistrust || is_overdue => {
                lasting.reconnect.notify_waiters();
                attempts.failing_since = None;
            }
            Kind::OnDemand { .. } | Kind::Extra { .. } => {}
            Kind::Lasting if is_late => peer.is_silent(address),
            Kind::Lasting => peer.not_at(address, &[]),
        }
    }
}

/// Logs why a connection has ended, and continues the search for the peer, at the address of a redirect if there was one.
async fn leave_address(peer: &mut Peer, address: SocketAddr, end: Result<(), Broken>) {
    let mut redirects = Vec::new();
    match end {
        Err(Broken::Elsewhere(place)) => {
            tracing::debug!(%address, role = %peer.role, place, "redirected to another server");
            redirects = find(&place).await;
        }
        Err(why) => {
            tracing::info!(%address, role = %peer.role, %why, "lost a connection");
            if matches!(why, Broken::Silent) {
                peer.is_silent(address);
            }
        }
        Ok(()) => {}
    }
    peer.not_at(address, &redirects);
}

/// Waits before the next attempt. A new address ends the pause, unless it comes from the lane's own search.
async fn pause(peer: &mut Peer, backoff: &mut Backoff) {
    if peer.seek.is_some() {
        return tokio::time::sleep(backoff.next_pause()).await;
    }
    tokio::select! {
        () = tokio::time::sleep(backoff.next_pause()) => {}
        () = changed(&mut peer.to) => backoff.reset(),
    }
}
