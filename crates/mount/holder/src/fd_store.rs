//! The descriptor store: mounts, and their descriptors by name.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use fuse_mount::{MountPoint, NegotiatedInit};
use rustix::net::sockopt::{set_socket_send_buffer_size, set_socket_send_buffer_size_force};

use crate::socket;
use crate::wire::Message;

/// The maximum number of stored descriptors. A mount needs one for its device, a few for clones, and one for its
/// arena.
pub(crate) const ITEMS_MAX: usize = 4096;

/// The maximum number of mounts in one holder.
pub(crate) const MOUNTS_MAX: usize = 512;

/// A socket buffer size that fits the whole store. The kernel accounts about a kilobyte for each message.
const LEFT_MAX: usize = 8 << 20;

/// The name of a descriptor, chosen by the engine: 1 to 64 of `a` to `z`, `0` to `9` and `-`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name(String);

/// The error for an invalid descriptor name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a descriptor name must be 1 to 64 characters from a-z, 0-9 and '-'")]
pub struct NameError;

impl Name {
    /// The name of the /dev/fuse descriptor with which a mount was created. Every mount has one.
    pub fn device() -> Name {
        Name("device".to_string())
    }

    /// The name of the engine's pidfd. It belongs to no mount, and only the holder may store it.
    pub fn engine() -> Name {
        Name("engine".to_string())
    }

    /// The name of the descriptor that hangs up or becomes readable when the engine dies. It belongs to no mount, and
    /// only the holder may store it.
    pub fn life() -> Name {
        Name("life".to_string())
    }

    /// The name of the shared memory into which the engine reads a mount's requests, on kernels where resending is
    /// not used. The holder asks for no resend on a mount that has this descriptor.
    pub fn requests() -> Name {
        Name("requests".to_string())
    }

    /// The name of the /dev/fuse descriptor of a mount's sync file, if it has one.
    pub fn sync_device() -> Name {
        Name("sync-device".to_string())
    }

    /// Validates `name`.
    pub fn new(name: &str) -> Result<Name, NameError> {
        let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if (1..=64).contains(&name.len()) && name.bytes().all(fits) {
            Ok(Name(name.to_string()))
        } else {
            Err(NameError)
        }
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A mount in the descriptor store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredMount {
    /// The mount's number in this holder, from 1. Number 0 is reserved for descriptors that belong to no mount.
    pub number: u32,
    /// The name of the mounted volume.
    pub volume: String,
    /// The mount point.
    pub place: MountPoint,
    /// The parameters that were negotiated with the kernel in FUSE_INIT.
    pub agreed: NegotiatedInit,
}

/// A named descriptor in the store. Clones share the same descriptor.
#[derive(Clone, Debug)]
pub struct Item {
    /// The number of the mount that the descriptor belongs to, or 0 for none.
    pub mount: u32,
    /// The descriptor's name.
    pub name: Name,
    /// The open descriptor.
    pub descriptor: Arc<OwnedFd>,
}

/// The reason why a change of the descriptor store was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeepError {
    /// The store has no mount with this number.
    #[error("mount {0} does not exist")]
    NoMount(u32),
    /// A mount's FUSE device cannot be replaced, because requests in flight belong to it.
    #[error("a mount's device cannot be replaced")]
    DeviceStays,
    /// The mount number is 0 or is used by another mount.
    #[error("mount {0} already exists")]
    Taken(u32),
    /// The store has reached its limit of mounts or descriptors.
    #[error("one process serves at most {MOUNTS_MAX} mounts, with {ITEMS_MAX} descriptors in all")]
    Full,
    /// The message is not a change of the store.
    #[error("the message does not change the descriptor store")]
    Other,
}

/// The mounts and descriptors that a holder keeps open. Engines and standbys have copies of the store.
#[derive(Clone, Debug, Default)]
pub struct FdStore {
    mounts: BTreeMap<u32, StoredMount>,
    items: BTreeMap<(u32, Name), Arc<OwnedFd>>,
}

impl FdStore {
    /// Adds a mount. Adding an identical mount again has no effect.
    pub fn add_mount(&mut self, mount: StoredMount) -> Result<(), KeepError> {
        if self.mounts.get(&mount.number) == Some(&mount) {
            return Ok(());
        }
        if self.mounts.len() == MOUNTS_MAX {
            return Err(KeepError::Full);
        }
        if mount.number == 0 || self.mounts.contains_key(&mount.number) {
            return Err(KeepError::Taken(mount.number));
        }
        self.mounts.insert(mount.number, mount);
        Ok(())
    }

    /// Stores a descriptor, replacing any descriptor of the same name. A mount's device cannot be replaced.
    pub fn put(&mut self, item: Item) -> Result<(), KeepError> {
        if item.mount != 0 && !self.mounts.contains_key(&item.mount) {
            return Err(KeepError::NoMount(item.mount));
        }
        let key = (item.mount, item.name);
        let there = self.items.contains_key(&key);
        if there && key.1 == Name::device() {
            return Err(KeepError::DeviceStays);
        }
        if !there && self.items.len() == ITEMS_MAX {
            return Err(KeepError::Full);
        }
        self.items.insert(key, item.descriptor);
        Ok(())
    }

    /// Removes a mount and all its descriptors.
    pub fn drop_mount(&mut self, number: u32) -> Result<(), KeepError> {
        self.mounts.remove(&number).ok_or(KeepError::NoMount(number))?;
        self.items.retain(|(mount, _), _| *mount != number);
        Ok(())
    }

    /// Applies a `Mount`, `Put` or `Drop` message.
    pub(crate) fn change(
        &mut self,
        message: Message,
        descriptor: Option<Arc<OwnedFd>>,
    ) -> Result<(), KeepError> {
        match (message, descriptor) {
            (Message::Mount { mount }, _) => self.add_mount(mount),
            (Message::Put { mount, name }, Some(descriptor)) => self.put(Item { mount, name, descriptor }),
            (Message::Drop { mount }, _) => self.drop_mount(mount),
            _ => Err(KeepError::Other),
        }
    }

    /// Iterates over the mounts in order of their numbers.
    pub fn mounts(&self) -> impl Iterator<Item = &StoredMount> {
        self.mounts.values()
    }

    /// Looks up a descriptor by mount number and name.
    pub fn find(&self, mount: u32, name: Name) -> Option<&Arc<OwnedFd>> {
        self.items.get(&(mount, name))
    }

    /// Iterates over the mount number and name of every stored descriptor.
    pub fn names(&self) -> impl Iterator<Item = (u32, &str)> {
        self.items.keys().map(|(mount, name)| (*mount, name.as_str()))
    }

    /// Iterates over the mounts that rely on FUSE_NOTIFY_RESEND for failover, with their devices.
    pub(crate) fn devices(&self) -> impl Iterator<Item = (&StoredMount, &Arc<OwnedFd>)> {
        let resent = |mount: &&StoredMount| self.find(mount.number, Name::requests()).is_none();
        self.mounts()
            .filter(resent)
            .filter_map(|mount| Some((mount, self.find(mount.number, Name::device())?)))
    }

    /// The messages that turn an empty store into a copy of this store.
    pub(crate) fn changes(&self) -> impl Iterator<Item = (Message, Option<Arc<OwnedFd>>)> {
        let mounts = self.mounts().map(|mount| (Message::Mount { mount: mount.clone() }, None));
        let items = self.items.iter().map(|((mount, name), descriptor)| {
            (Message::Put { mount: *mount, name: name.clone() }, Some(Arc::clone(descriptor)))
        });
        mounts.chain(items)
    }

    /// The messages that transfer the whole store: its changes, followed by an `End` message.
    pub(crate) fn messages(&self) -> impl Iterator<Item = (Message, Option<Arc<OwnedFd>>)> {
        self.changes().chain([(self.end(), None)])
    }

    /// The `End` message, which carries the number of mounts and descriptors.
    pub(crate) fn end(&self) -> Message {
        Message::End { mounts: self.mounts.len() as u32, items: self.items.len() as u32 }
    }

    /// Queues the whole store, including its descriptors, in a socket, so that it survives an exec. The new program
    /// must get the returned socket as descriptor 0, and [reads the store](crate::HolderClient::left) from there.
    ///
    /// # Errors
    /// `EAGAIN` if the store does not fit in the socket's buffer.
    pub fn leave(&self) -> std::io::Result<OwnedFd> {
        let (found, left) = socket::pair()?;
        // With many mounts, the store fits only in a buffer above the system limit, which only root can set.
        let _ = set_socket_send_buffer_size_force(&left, LEFT_MAX)
            .or_else(|_| set_socket_send_buffer_size(&left, LEFT_MAX));
        for (message, descriptor) in self.messages() {
            let beside = descriptor.as_ref().map(|descriptor| descriptor.as_fd());
            socket::send(left.as_fd(), &message, beside, socket::Wait::No)?;
        }
        Ok(found)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{FdStore, ITEMS_MAX, Item, KeepError, MOUNTS_MAX, Name, NameError, StoredMount};
    use crate::wire::Message;
    use fuse_mount::{MountMethod, MountPoint, NegotiatedInit};
    use std::sync::Arc;

    pub(crate) fn mount(number: u32) -> StoredMount {
        StoredMount {
            number,
            volume: "v".into(),
            place: MountPoint { dir: "/m".into(), way: MountMethod::Privileged, dev: (0, 7), id: 9 },
            agreed: NegotiatedInit { minor: 45, max_readahead: 1, offered: 2, flags: 3, max_write: 4 },
        }
    }

    pub(crate) fn item(mount: u32, name: &str) -> Item {
        let file = std::fs::File::open("/dev/null").expect("a descriptor");
        Item { mount, name: Name::new(name).expect("a name"), descriptor: Arc::new(file.into()) }
    }

    #[test]
    fn names_are_short_and_plain() {
        for good in ["device", "clone-12", "a"] {
            assert_eq!(Name::new(good).expect("a name").as_str(), good);
        }
        for bad in ["", "A", "a b", "a/b", "ä", &"x".repeat(65)] {
            assert_eq!(Name::new(bad), Err(NameError), "{bad}");
        }
    }

    #[test]
    fn what_belongs_to_a_mount_comes_after_it_and_goes_with_it() {
        let mut kept = FdStore::default();
        assert_eq!(kept.put(item(1, "device")), Err(KeepError::NoMount(1)));
        kept.add_mount(mount(1)).expect("kept");
        kept.add_mount(mount(1)).expect("the same");
        let other = StoredMount { volume: "w".into(), ..mount(1) };
        assert_eq!(kept.add_mount(other), Err(KeepError::Taken(1)));
        assert_eq!(kept.add_mount(mount(0)), Err(KeepError::Taken(0)));
        kept.put(item(1, "device")).expect("kept");
        assert_eq!(kept.put(item(1, "device")), Err(KeepError::DeviceStays));
        kept.put(item(1, "arena")).expect("kept");
        kept.put(item(1, "arena")).expect("exchanged");
        kept.put(item(0, "lock")).expect("kept");
        assert_eq!((kept.end(), kept.devices().count()), (Message::End { mounts: 1, items: 3 }, 1));
        kept.change(Message::Drop { mount: 1 }, None).expect("gone");
        assert_eq!(kept.change(Message::Drop { mount: 1 }, None), Err(KeepError::NoMount(1)));
        assert_eq!(kept.end(), Message::End { mounts: 0, items: 1 });
        assert!(kept.find(0, Name::new("lock").expect("a name")).is_some());
    }

    #[test]
    fn what_one_says_another_keeps() {
        let (mut kept, mut taken) = (FdStore::default(), FdStore::default());
        kept.add_mount(mount(2)).expect("kept");
        let arena = item(2, "arena");
        kept.put(arena.clone()).expect("kept");
        for (message, descriptor) in kept.changes() {
            taken.change(message, descriptor).expect("the same");
        }
        assert_eq!((taken.end(), taken.mounts().next()), (kept.end(), Some(&mount(2))));
        assert!(Arc::ptr_eq(taken.find(2, arena.name).expect("there"), &arena.descriptor));
        assert_eq!(taken.change(Message::Ready, None), Err(KeepError::Other));
    }

    #[test]
    fn root_leaves_as_much_as_is_kept_at_most() {
        if test_support::skip::unless_root() {
            return;
        }
        let mut kept = FdStore::default();
        let one = item(1, "device");
        for number in 1..=MOUNTS_MAX as u32 {
            kept.add_mount(mount(number)).expect("kept");
            kept.put(Item { mount: number, ..one.clone() }).expect("kept");
            kept.put(Item { mount: number, name: Name::requests(), ..one.clone() }).expect("kept");
        }
        kept.leave().expect("left");
    }

    #[test]
    fn no_more_is_kept_than_fits() {
        let mut kept = FdStore::default();
        let one = item(0, "x");
        for at in 0..ITEMS_MAX {
            kept.put(Item { name: Name::new(&format!("n{at}")).expect("a name"), ..one.clone() })
                .expect("kept");
        }
        assert_eq!(kept.put(one.clone()), Err(KeepError::Full));
        kept.put(Item { name: Name::new("n0").expect("a name"), ..one }).expect("exchanged");
    }
}
