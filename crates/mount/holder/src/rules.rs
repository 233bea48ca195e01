//! Message handling: the effect of each message, and which peers may send it.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::fd_store::{FdStore, KeepError, Name};
use crate::holder::{Holder, watch};
use crate::socket;
use crate::wire::{Message, Role};

impl Holder {
    /// Handles a message from peer `id`, and queues the response.
    pub(crate) fn answer(&mut self, id: u64, message: Message, descriptor: Option<Arc<OwnedFd>>) {
        let answer = self.handle_message(id, message, descriptor);
        let Some(peer) = self.peers.get_mut(&id) else { return };
        match answer {
            Ok(Some(message)) => peer.say(message),
            Ok(None) => {}
            Err(why) => {
                tracing::warn!(why, "rejected a message");
                peer.refuse(why);
            }
        }
    }

    fn handle_message(
        &mut self,
        id: u64,
        message: Message,
        descriptor: Option<Arc<OwnedFd>>,
    ) -> Result<Option<Message>, String> {
        let role = self.peers.get(&id).and_then(|peer| peer.role);
        let gives = self.gives(id);
        let engine = self.engine_peer == Some(id);
        match (&message, role) {
            (Message::Hello { role }, None) => return self.greet(id, *role),
            (_, None) => return Err("the first message must be a hello".to_string()),
            (Message::Take, Some(role))
                if self.empty_until.is_none() && (engine || role == Role::Standby) =>
            {
                self.give(id);
                return Ok(None);
            }
            (Message::Put { name, .. }, _) if engine && [Name::engine(), Name::life()].contains(name) => {
                return Err("only the holder may store the engine's process descriptors".to_string());
            }
            (Message::Mount { .. } | Message::Put { .. } | Message::Drop { .. }, _) if engine => {
                self.change(message, descriptor).map_err(|e| e.to_string())?;
            }
            (Message::End { .. }, _) if gives => self.adopt(id, &message)?,
            (_, _) if gives => {
                let given = self.giver.as_mut().map(|(_, given)| given.change(message, descriptor));
                given.transpose().map_err(|e| e.to_string())?;
            }
            (Message::Succeed, _) if self.follows(id) && !self.stopping && self.next.is_none() => {
                self.succeeded = true;
                for (_, peer) in self.peers.iter_mut().filter(|(other, peer)| **other != id && peer.follows) {
                    peer.say(Message::Succeed);
                }
                self.flush_followers();
            }
            (Message::Replace { program }, Some(Role::Standby))
                if !self.follows(id) && self.starts_engines =>
            {
                self.replace(id, program.clone())?;
                return Ok(None);
            }
            (Message::Abandon, Some(Role::Standby)) if !self.follows(id) => {
                if !self.waits_for_successor() {
                    return Err("the mounts are still being served".to_string());
                }
                self.abandoned = true;
            }
            (Message::Ready, _) if engine => self.serves(),
            (Message::Bye { failed }, _) if engine => self.bye = Some(failed.clone()),
            _ => return Err("the message is not allowed from this peer or in this state".to_string()),
        }
        Ok(Some(Message::Done))
    }

    fn follows(&self, id: u64) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.follows)
    }

    fn greet(&mut self, id: u64, role: Role) -> Result<Option<Message>, String> {
        let mut start = self.starts;
        let waits = role == Role::Engine && self.next_greets(id);
        if role == Role::Engine && self.engine_peer != Some(id) && !waits {
            let orphan =
                self.engine.as_ref().is_some_and(|engine| engine.is_inherited) && self.engine_peer.is_none();
            if self.giver.is_some() || !(orphan || self.empty_until.is_some()) {
                return Err("this holder already has an engine".to_string());
            }
            self.giver = Some((id, FdStore::default()));
            start += 1;
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.role = Some(role);
        }
        if self.engine_peer == Some(id) {
            self.welcome_engine(id);
            return Ok(None);
        }
        // During an upgrade, the new engine gets its `Welcome` only after the old engine has died.
        Ok((!waits).then_some(Message::Welcome { start, life: false }))
    }

    /// Sends the `Welcome` that lets an engine of this holder proceed. It carries a socket whose closing signals the
    /// engine's death. If that socket cannot be created, the holder relies on the pidfd alone.
    pub(crate) fn welcome_engine(&mut self, id: u64) {
        let mut theirs = None;
        if let (Ok((life, end)), Some(engine)) = (socket::pair(), &mut self.engine) {
            engine.life = Arc::new(life);
            theirs = Some(Arc::new(end));
            let life = Arc::clone(&engine.life);
            self.keep(Name::life(), life);
        }
        self.tell(id, Message::Welcome { start: self.starts, life: theirs.is_some() }, theirs);
    }

    fn give(&mut self, id: u64) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        for (message, descriptor) in self.kept.messages() {
            peer.say_with_descriptor(message, descriptor);
        }
        peer.follows = peer.role == Some(Role::Standby);
    }

    /// Stores one of the descriptors through which the engine is monitored.
    pub(crate) fn keep(&mut self, name: Name, descriptor: Arc<OwnedFd>) {
        if let Err(error) = self.change(Message::Put { mount: 0, name }, Some(descriptor)) {
            tracing::warn!(%error, "cannot send the engine's process descriptor to the standbys");
        }
    }

    /// Changes the descriptor store, and forwards the change to the standbys.
    fn change(&mut self, message: Message, descriptor: Option<Arc<OwnedFd>>) -> Result<(), KeepError> {
        self.kept.change(message.clone(), descriptor.clone())?;
        for peer in self.peers.values_mut().filter(|peer| peer.follows) {
            peer.say_with_descriptor(message.clone(), descriptor.clone());
        }
        self.flush_followers();
        Ok(())
    }

    pub(crate) fn gives(&self, id: u64) -> bool {
        self.giver.as_ref().is_some_and(|(giver, _)| *giver == id)
    }

    /// Completes the adoption of an engine, if the descriptors that it sent match the counts in `end`.
    fn adopt(&mut self, id: u64, end: &Message) -> Result<(), String> {
        let given = self.giver.as_ref().map(|(_, given)| given.clone()).unwrap_or_default();
        if given.end() != *end {
            return Err("the mounts and descriptors received do not match the declared counts".to_string());
        }
        if self.empty_until.is_some() {
            self.engine =
                Some(watch(&given).ok_or("cannot monitor the engine: it sent no process descriptor")?);
            (self.adopted)();
        }
        for (message, descriptor) in given.changes() {
            match self.change(message, descriptor) {
                // This holder may already have the device, from the previous holder.
                Ok(()) | Err(KeepError::DeviceStays) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        (self.empty_until, self.giver, self.engine_peer) = (None, None, Some(id));
        self.starts += 1;
        let pid = self.engine.as_ref().and_then(|engine| engine.pid);
        tracing::info!(pid, "adopted a running engine that had lost its holder");
        if let Some(engine) = self.engine.as_ref().filter(|_| self.stopping) {
            engine.ask_to_end();
        }
        Ok(())
    }

    fn serves(&mut self) {
        let Some(engine) = &mut self.engine else { return };
        engine.serves = true;
        self.stopping_idle = false;
        tracing::info!(start = self.starts, pid = engine.pid, after = ?engine.started.elapsed(), "the engine is serving");
        if self.stopping {
            engine.ask_to_end();
        }
        self.end_trial(true);
    }

    /// Sends the queued messages to the standbys, and disconnects those that are gone or lag too far.
    fn flush_followers(&mut self) {
        self.peers.retain(|_, peer| !peer.follows || peer.flush().is_ok());
    }
}
