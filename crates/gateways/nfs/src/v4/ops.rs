//! The table of operations (RFC 8881, section 18).

mod attributes;
mod data;
mod handles;
mod layouts;
mod listing;
mod locks;
mod names;
mod opens;
mod sessions;

use nfs4_state::Status;

use crate::v4::failure::{Result, fail};
use crate::v4::request::Request;

macro_rules! operations {
    ($($variant:ident = $code:literal, $name:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u32)]
        pub(crate) enum Op {
            $($variant = $code,)*
        }

        impl Op {
            pub fn from_code(code: u32) -> Op {
                match code {
                    $($code => Op::$variant,)*
                    _ => Op::Illegal,
                }
            }

            pub fn name(self) -> &'static str {
                match self {
                    $(Op::$variant => $name,)*
                }
            }
        }
    };
}

operations! {
    Access = 3, "ACCESS";
    Close = 4, "CLOSE";
    Commit = 5, "COMMIT";
    Create = 6, "CREATE";
    DelegPurge = 7, "DELEGPURGE";
    DelegReturn = 8, "DELEGRETURN";
    GetAttr = 9, "GETATTR";
    GetFh = 10, "GETFH";
    Link = 11, "LINK";
    Lock = 12, "LOCK";
    LockT = 13, "LOCKT";
    LockU = 14, "LOCKU";
    Lookup = 15, "LOOKUP";
    LookupP = 16, "LOOKUPP";
    NVerify = 17, "NVERIFY";
    Open = 18, "OPEN";
    OpenAttr = 19, "OPENATTR";
    OpenConfirm = 20, "OPEN_CONFIRM";
    OpenDowngrade = 21, "OPEN_DOWNGRADE";
    PutFh = 22, "PUTFH";
    PutPubFh = 23, "PUTPUBFH";
    PutRootFh = 24, "PUTROOTFH";
    Read = 25, "READ";
    ReadDir = 26, "READDIR";
    ReadLink = 27, "READLINK";
    Remove = 28, "REMOVE";
    Rename = 29, "RENAME";
    Renew = 30, "RENEW";
    RestoreFh = 31, "RESTOREFH";
    SaveFh = 32, "SAVEFH";
    SecInfo = 33, "SECINFO";
    SetAttr = 34, "SETATTR";
    SetClientId = 35, "SETCLIENTID";
    SetClientIdConfirm = 36, "SETCLIENTID_CONFIRM";
    Verify = 37, "VERIFY";
    Write = 38, "WRITE";
    ReleaseLockOwner = 39, "RELEASE_LOCKOWNER";
    BackchannelCtl = 40, "BACKCHANNEL_CTL";
    BindConnToSession = 41, "BIND_CONN_TO_SESSION";
    ExchangeId = 42, "EXCHANGE_ID";
    CreateSession = 43, "CREATE_SESSION";
    DestroySession = 44, "DESTROY_SESSION";
    FreeStateId = 45, "FREE_STATEID";
    GetDirDelegation = 46, "GET_DIR_DELEGATION";
    GetDeviceInfo = 47, "GETDEVICEINFO";
    GetDeviceList = 48, "GETDEVICELIST";
    LayoutCommit = 49, "LAYOUTCOMMIT";
    LayoutGet = 50, "LAYOUTGET";
    LayoutReturn = 51, "LAYOUTRETURN";
    SecInfoNoName = 52, "SECINFO_NO_NAME";
    Sequence = 53, "SEQUENCE";
    SetSsv = 54, "SET_SSV";
    TestStateId = 55, "TEST_STATEID";
    WantDelegation = 56, "WANT_DELEGATION";
    DestroyClientId = 57, "DESTROY_CLIENTID";
    ReclaimComplete = 58, "RECLAIM_COMPLETE";
    Illegal = 10044, "ILLEGAL";
}

impl Op {
    /// Whether the operation may be sent alone, without SEQUENCE.
    pub fn is_sessionless(self) -> bool {
        matches!(
            self,
            Op::BindConnToSession
                | Op::ExchangeId
                | Op::CreateSession
                | Op::DestroySession
                | Op::DestroyClientId
        )
    }
}

impl Request<'_> {
    pub async fn run(&mut self, op: Op) -> Result {
        match op {
            Op::Access => self.access().await,
            Op::Close => self.close().await,
            Op::Commit => self.commit().await,
            Op::Create => self.create().await,
            Op::GetAttr => self.get_attr().await,
            Op::GetFh => self.get_handle(),
            Op::Link => self.link().await,
            Op::Lock => self.lock().await,
            Op::LockT => self.test_lock().await,
            Op::LockU => self.unlock().await,
            Op::Lookup => self.lookup().await,
            Op::LookupP => self.lookup_parent().await,
            Op::NVerify => self.verify(false).await,
            Op::Open => self.open().await,
            Op::OpenDowngrade => self.downgrade(),
            Op::PutFh => self.put_handle(),
            Op::PutPubFh => self.put_root(),
            Op::PutRootFh => self.put_root(),
            Op::Read => self.read().await,
            Op::ReadDir => self.read_dir().await,
            Op::ReadLink => self.read_link().await,
            Op::Remove => self.remove().await,
            Op::Rename => self.rename().await,
            Op::RestoreFh => self.restore_handle(),
            Op::SaveFh => self.save_handle(),
            Op::SecInfo => self.security_info().await,
            Op::SetAttr => self.set_attr().await,
            Op::Verify => self.verify(true).await,
            Op::Write => self.write().await,
            Op::BackchannelCtl => self.backchannel_control(),
            Op::BindConnToSession => self.bind_connection(),
            Op::ExchangeId => self.exchange_id(),
            Op::CreateSession => self.create_session(),
            Op::DestroySession => self.destroy_session(),
            Op::FreeStateId => self.free_state(),
            Op::GetDeviceInfo => self.device_info(),
            Op::LayoutCommit => self.commit_layout(),
            Op::LayoutGet => self.get_layout().await,
            Op::LayoutReturn => self.return_layout(),
            Op::SecInfoNoName => self.security_info_no_name().await,
            Op::TestStateId => self.test_states(),
            Op::DestroyClientId => self.destroy_client(),
            Op::ReclaimComplete => self.reclaim_complete(),
            _ => fail(Status::NotSupp),
        }
    }
}
