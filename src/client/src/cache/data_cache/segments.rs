//! Packs the data of a large cache into buffers of one size, which an allocator can back with huge pages.

use bytes::{Buf, Bytes, BytesMut};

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
    /// Copies data, and splits it only at multiples of `block`. Returns the parts with the numbers of their segments.
    pub fn pack(&mut self, mut data: &[u8], block: usize) -> Vec<(Bytes, u64)> {
        let mut parts = Vec::new();
        while !data.is_empty() {
            if self.rest.capacity() < block {
                self.number += 1;
                self.rest = BytesMut::with_capacity(SEGMENT_BYTES);
                self.rest.resize(SKEW, 0);
                self.rest.advance(SKEW);
            }
            let (part, later) = data.split_at(data.len().min(self.rest.capacity() / block * block));
            self.rest.extend_from_slice(part);
            parts.push((self.rest.split().freeze(), self.number));
            data = later;
        }
        parts
    }
}
