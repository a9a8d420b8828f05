//! Packs the data of a large cache into buffers of one size, which an allocator can back with huge pages.

use bytes::{Buf, BytesMut};

/// The size of a huge page.
pub(super) const SEGMENT_BYTES: usize = 2 << 20;
/// Unused bytes at its start. On AMD processors, the kernel copies seven times as slowly if the target lies 16 bytes further
/// into its page than the source, and large buffers from `malloc` begin 16 bytes into theirs.
const SKEW: usize = 2048;

/// The segment that is being filled.
#[derive(Debug, Default)]
pub(super) struct Segments {
    number: u64,
    rest: BytesMut,
}

impl Segments {
    /// Splits data, only at multiples of `block`. Returns each part with an empty buffer for it, and the number of its segment.
    pub fn place<'a>(
        &mut self,
        mut data: &'a [u8],
        block: usize,
    ) -> Vec<(&'a [u8], BytesMut, u64)> {
        let mut parts = Vec::new();
        while !data.is_empty() {
            if self.rest.capacity() < block {
                self.number += 1;
                self.rest = BytesMut::with_capacity(SEGMENT_BYTES);
                self.rest.resize(SKEW, 0);
                self.rest.advance(SKEW);
            }
            let (part, later) = data.split_at(data.len().min(self.rest.capacity() / block * block));
            let rest = self.rest.split_off(part.len());
            parts.push((part, std::mem::replace(&mut self.rest, rest), self.number));
            data = later;
        }
        parts
    }
}
