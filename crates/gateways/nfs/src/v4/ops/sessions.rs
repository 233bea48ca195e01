//! Operations on clients, sessions and stateids.

use nfs4_state::{Channel, ClientId, Identity, Name, SessionId, StateId, Status};
use onc_rpc::xdr::{DecodeError, Decoder};
use onc_rpc::{AUTH_NONE, AUTH_SYS, AuthSys};

use crate::v4::failure::{Result, ensure, fail};
use crate::v4::request::Request;
use crate::v4::wire::{OPAQUE_MAX, Put, Wire};

const USE_NON_PNFS: u32 = 0x0001_0000;
const USE_PNFS_MDS: u32 = 0x0002_0000;
const UPDATE_CONFIRMED: u32 = 0x4000_0000;
const CONFIRMED: u32 = 0x8000_0000;

/// All flags that a client may send with EXCHANGE_ID, and with CREATE_SESSION.
const EXCHANGE_FLAGS: u32 = 0x4007_0103;
const SESSION_FLAGS: u32 = 0x7;

const SP4_NONE: u32 = 0;
const SP4_SSV: u32 = 2;
const RPCSEC_GSS: u32 = 6;
const FORE_CHANNEL: u32 = 1;
const FORE_OR_BOTH_CHANNELS: u32 = 3;

const CALLBACK_FLAVORS_MAX: usize = 16;
const TESTED_STATES_MAX: usize = 4096;

impl Request<'_> {
    pub(super) fn exchange_id(&mut self) -> Result {
        let (verifier, name, flags) =
            (self.args.u64()?, Name::of(self.args.opaque(OPAQUE_MAX)?), self.args.u32()?);
        // State protection needs Kerberos.
        match self.args.u32()? {
            SP4_NONE => {}
            SP4_SSV => return fail(Status::EncrAlgUnsupp),
            _ => return fail(Status::Inval),
        }
        let _implementation = self.args.optional(|args| {
            Ok((args.opaque(OPAQUE_MAX)?, args.opaque(OPAQUE_MAX)?, args.i64()?, args.u32()?))
        })?;
        ensure(flags & !EXCHANGE_FLAGS == 0, Status::Inval)?;
        let identity = Identity { name, verifier, principal: self.principal() };
        let record = self.state().exchange_id(identity, flags & UPDATE_CONFIRMED != 0)?;

        let role = if self.server.options.pnfs { USE_PNFS_MDS } else { USE_NON_PNFS };
        let flags = if record.is_confirmed { role | CONFIRMED } else { role };
        self.out.put(&record.client).u32(record.sequence).u32(flags).u32(SP4_NONE);
        // Clients reclaim only from a server of the same scope, and merge their mounts of servers with the same owner.
        let gateway = self.server.gateway();
        let (minor_id, scope) = (0, [&gateway.cluster(), gateway.name().as_bytes()].concat());
        self.out.u64(minor_id).opaque(&scope).opaque(&scope).length(0);
        Ok(())
    }

    pub(super) fn create_session(&mut self) -> Result {
        let (client, sequence, flags) =
            (ClientId::decode(&mut self.args)?, self.args.u32()?, self.args.u32()?);
        let channels = [Channel::decode(&mut self.args)?, Channel::decode(&mut self.args)?];
        self.backchannel_control()?;
        ensure(flags & !SESSION_FLAGS == 0, Status::Inval)?;
        let session = self.state().create_session(client, sequence, self.principal(), channels)?;
        // This fails only for a retry whose session has been destroyed since.
        self.state().bind(session.id, self.call.peer.connection).ok();
        // The session is not persistent, and has no backchannel.
        let granted_flags = 0;
        self.out.put(&session.id).u32(sequence).u32(granted_flags).put(&session.fore).put(&session.back);
        Ok(())
    }

    /// Skips the program and the credentials for callbacks.
    pub(super) fn backchannel_control(&mut self) -> Result {
        self.args.u32()?;
        self.args.array(CALLBACK_FLAVORS_MAX, skip_callback_credentials)?;
        Ok(())
    }

    pub(super) fn bind_connection(&mut self) -> Result {
        let (session, channels, _rdma) =
            (SessionId::decode(&mut self.args)?, self.args.u32()?, self.args.bool()?);
        ensure(matches!(channels, FORE_CHANNEL | FORE_OR_BOTH_CHANNELS), Status::Inval)?;
        self.state().bind(session, self.call.peer.connection)?;
        self.out.put(&session).u32(FORE_CHANNEL).bool(false);
        Ok(())
    }

    pub(super) fn destroy_session(&mut self) -> Result {
        let session = SessionId::decode(&mut self.args)?;
        ensure(self.is_last || self.session != Some(session), Status::NotOnlyOp)?;
        Ok(self.state().destroy_session(session, self.call.peer.connection)?)
    }

    pub(super) fn destroy_client(&mut self) -> Result {
        let client = ClientId::decode(&mut self.args)?;
        Ok(self.state().destroy_client(client)?)
    }

    pub(super) fn reclaim_complete(&mut self) -> Result {
        // The form for one filesystem matters only after a migration.
        if self.args.bool()? {
            return self.current.node().map(drop);
        }
        Ok(self.state().reclaim_complete(self.client()?)?)
    }

    pub(super) fn test_states(&mut self) -> Result {
        let (ids, client) = (self.args.array(TESTED_STATES_MAX, StateId::decode)?, self.client()?);
        let state = self.state();
        self.out.length(ids.len());
        for id in ids {
            self.out.u32(state.test_state(client, id).err().map_or(0, |status| status as u32));
        }
        Ok(())
    }

    pub(super) fn free_state(&mut self) -> Result {
        let id = self.state_id()?;
        Ok(self.state().free_state(self.client()?, id)?)
    }
}

fn skip_callback_credentials(args: &mut Decoder<'_>) -> std::result::Result<(), DecodeError> {
    match args.u32()? {
        AUTH_NONE => Ok(()),
        AUTH_SYS => AuthSys::decode(args).map(drop),
        RPCSEC_GSS => {
            let _service_and_handles = (args.u32()?, args.opaque(OPAQUE_MAX)?, args.opaque(OPAQUE_MAX)?);
            Ok(())
        }
        other => Err(DecodeError::Undefined(other)),
    }
}
