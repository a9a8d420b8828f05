//! Packs the data of a large cache into buffers of one size, which an allocator can back with huge pages.

use bytes::{Bytes, BytesMut};

/// The size of a huge page.
pub(super) const SEGMENT_BYTES: usize = 2 << 20;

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
            }
            let (part, later) = data.split_at(data.len().min(self.rest.capacity() / block * block));
            self.rest.extend_from_slice(part);
            parts.push((self.rest.split().freeze(), self.number));
            data = later;
        }
        parts
    }
}
