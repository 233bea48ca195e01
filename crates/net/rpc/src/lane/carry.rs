//! A lane while it is connected: sends its calls and takes their answers.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use super::{Kind, Lane, moved};
use crate::frame::{What, code_from_wire};
use crate::liveness::Pings;
use crate::message::{Refused, RefusedCode};
use crate::peer::{Connected, Peer};
use crate::socket::Socket;
use crate::transports::{self, Transport};
use crate::upgrade::client::{Control, Upgrade};
use crate::wire::{Broken, Reader, Writer};

impl Lane {
    /// Sends calls and takes answers until the connection breaks, or the peer is at another address.
    pub(super) async fn carry(
        &self,
        connection: Connected<Socket>,
        address: SocketAddr,
        peer: &mut Peer,
    ) -> Result<(), Broken> {
        let Connected { reader, writer, name, answers_rdma_requests } = connection;
        self.pulse.beat();
        self.state.connected(name.as_ref());
        let (silence, control) = (peer.silence(), Control::default());
        if matches!(&self.kind, Kind::Extra { first, .. } if first.has_rdma()) {
            // An extra lane gets no calls until it has RDMA too.
            control.is_needed.notify_one();
        }
        let upgrade =
            Upgrade { lane: self, peer: peer.clone(), control: &control, name, answers_rdma_requests };
        // Canceling any branch is safe, because the whole connection ends with the first one to finish.
        tokio::select! {
            // Read pending input before checking the keepalive timeout: this process may have been suspended.
            biased;
            end = self.take_answers(Reader::new(reader, &self.pulse, silence), Some(&control)) => end,
            end = self.send(writer, peer.limits.ping_every(), Some(&control)) => end,
            () = self.pulse.stops(silence) => Err(Broken::Silent),
            () = moved(&mut peer.to, address) => Ok(()),
            () = self.becomes_idle() => Err(Broken::Idle),
            () = self.reconnect.notified() => Ok(()),
            // Last, because a busy RDMA connection uses up the task's turn.
            why = upgrade.run() => Err(why),
        }
    }

    /// Returns when a connection on demand is no longer in use.
    async fn becomes_idle(&self) {
        let (Kind::OnDemand { idle: period, .. } | Kind::Extra { idle: period, .. }) = self.kind else {
            return std::future::pending().await;
        };
        loop {
            let before = self.calls().idle_after();
            tokio::time::sleep(period).await;
            if before.is_some() && self.calls().idle_after() == before {
                return;
            }
        }
    }

    fn count(&self, transport: Transport, sent: usize, received: usize) {
        self.traffic.add(transport, sent, received);
        transports::count(transport, sent, received);
    }

    /// Reads the answers of one transport. Only TCP has `control`.
    pub(crate) async fn take_answers<R: AsyncRead + Unpin>(
        &self,
        mut reader: Reader<'_, R>,
        control: Option<&Control>,
    ) -> Result<(), Broken> {
        let transport = Transport::with_control(control.is_some());
        loop {
            let begun = reader.begin().await?;
            let header = begun.header;
            let message = reader.finish(begun).await?;
            let answer = match (header.what, control) {
                (What::Answer, _) => {
                    self.count(transport, 0, header.head + header.bulk);
                    Ok(message)
                }
                (What::Refused, _) if code_from_wire(header.kind) == RefusedCode::Elsewhere => {
                    self.calls().was_not_done(header.call);
                    return Err(Broken::Elsewhere(String::from_utf8_lossy(&message.head).into_owned()));
                }
                (What::Refused, _) => Err(Refused {
                    code: code_from_wire(header.kind),
                    why: String::from_utf8_lossy(&message.head).into_owned(),
                }),
                (What::RdmaOffer, Some(control)) => {
                    control.offered(header.call, message);
                    continue;
                }
                _ => return Err(Broken::Unexpected),
            };
            let mut calls = self.calls();
            if let Some(control) = control.filter(|_| calls.allows_rdma(header.call)) {
                control.is_needed.notify_one();
            }
            calls.answered(header.call, answer);
        }
    }

    /// Sends the calls of one transport, and pings. Only TCP has `control`.
    pub(crate) async fn send<W: AsyncWrite + Unpin>(
        &self,
        mut writer: Writer<W>,
        every: Duration,
        control: Option<&Control>,
    ) -> Result<(), Broken> {
        let transport = Transport::with_control(control.is_some());
        let mut pings = Pings::new(every);
        loop {
            loop {
                if let Some((number, request)) = control.and_then(Control::take_request) {
                    writer.message(What::RdmaRequest, number, None, &request).await?;
                }
                let Some((number, request_id, message)) = self.calls().next(transport) else { break };
                self.count(transport, message.bytes(), 0);
                writer.push(What::Call, number, Some(request_id), &message).await?;
                pings.postpone();
            }
            let in_flight = self.calls().in_flight();
            if writer.waits_for_more(in_flight).await {
                continue;
            }
            writer.flush().await?;
            tokio::select! {
                () = self.more[transport as usize].notified() => {}
                () = pings.due() => writer.ping().await?,
            }
        }
    }
}
