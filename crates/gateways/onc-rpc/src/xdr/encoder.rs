//! Writes XDR items. Buffers of file data are attached instead of copied.

use crate::xdr::{UNIT, padding};

/// A message under construction.
#[derive(Clone, Default, Debug)]
pub struct Encoder {
    inline: Vec<u8>,
    /// Each buffer, with the offset in `inline` at which it belongs. The offsets ascend.
    attached: Vec<(usize, Vec<u8>)>,
}

/// The position of a number that is known only after later items have been written.
#[derive(Clone, Copy, Debug)]
pub struct Placeholder(usize);

impl Encoder {
    /// An empty message.
    pub fn new() -> Encoder {
        Encoder::default()
    }

    /// The size of the message in bytes.
    pub fn len(&self) -> usize {
        self.inline.len() + self.attached.iter().map(|(_, bytes)| bytes.len()).sum::<usize>()
    }

    /// Whether nothing has been written.
    pub fn is_empty(&self) -> bool {
        self.inline.is_empty()
    }

    /// Writes an `unsigned int`, or the value of an enumeration.
    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.fixed(&value.to_be_bytes())
    }

    /// Writes an `unsigned hyper`.
    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.fixed(&value.to_be_bytes())
    }

    /// Writes a `hyper`.
    pub fn i64(&mut self, value: i64) -> &mut Self {
        self.fixed(&value.to_be_bytes())
    }

    /// Writes a `bool`.
    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u32(value.into())
    }

    /// Writes `opaque[N]`, or items that are already encoded.
    pub fn fixed(&mut self, bytes: &[u8]) -> &mut Self {
        self.inline.extend_from_slice(bytes);
        self.pad(bytes.len())
    }

    /// Writes `opaque<>` or `string<>`.
    pub fn opaque(&mut self, bytes: &[u8]) -> &mut Self {
        self.length(bytes.len()).fixed(bytes)
    }

    /// Writes `opaque<>` without copying the bytes.
    pub fn attach(&mut self, bytes: Vec<u8>) -> &mut Self {
        let len = bytes.len();
        self.length(len);
        self.attached.push((self.inline.len(), bytes));
        self.pad(len)
    }

    /// Writes the length of an array or a count of bytes, which must be below 2^32.
    pub fn length(&mut self, len: usize) -> &mut Self {
        self.u32(u32::try_from(len).expect("messages are far smaller than 4 GiB"))
    }

    /// Writes an array of `unsigned int`.
    pub fn u32s(&mut self, values: &[u32]) -> &mut Self {
        values.iter().fold(self.length(values.len()), |out, value| out.u32(*value))
    }

    /// Writes the items of another message, without copying its attached buffers.
    pub fn append(&mut self, other: Encoder) -> &mut Self {
        let base = self.inline.len();
        self.attached.extend(other.attached.into_iter().map(|(at, bytes)| (base + at, bytes)));
        self.inline.extend_from_slice(&other.inline);
        self
    }

    /// Writes an `unsigned int` whose value [`Encoder::fill`] sets later.
    pub fn placeholder(&mut self) -> Placeholder {
        let at = self.inline.len();
        self.u32(0);
        Placeholder(at)
    }

    /// Sets the value of a placeholder of this message.
    pub fn fill(&mut self, Placeholder(at): Placeholder, value: u32) {
        self.inline[at..at + UNIT].copy_from_slice(&value.to_be_bytes());
    }

    /// The message in pieces, for a vectored write.
    pub fn slices(&self) -> Vec<&[u8]> {
        let (mut slices, mut from) = (Vec::new(), 0);
        for (at, bytes) in &self.attached {
            slices.extend([&self.inline[from..*at], bytes]);
            from = *at;
        }
        slices.push(&self.inline[from..]);
        slices
    }

    /// A copy of the message in one piece.
    pub fn to_vec(&self) -> Vec<u8> {
        self.slices().concat()
    }

    fn pad(&mut self, len: usize) -> &mut Self {
        self.inline.extend_from_slice(&[0; UNIT][..padding(len)]);
        self
    }
}
