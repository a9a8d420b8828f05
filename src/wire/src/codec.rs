//! Encoding of control messages: postcard in length-delimited frames.
//!
//! `transport` uses it on both ends of every tarpc connection. Each frame has one message and at
//! most [`CONTROL_FRAME_BYTES_MAX`] bytes.
//!
//! # Invariants
//!
//! A length is checked before memory is allocated for it, and a message fills its frame completely,
//! unless zeros [pad](crate::padding) it to exactly [`PADDED_BYTES`].
//! Fields with bulk data are [`bytes::Bytes`], which are copied as a whole. A `Vec<u8>` is encoded
//! byte by byte, which is ten times slower.
//!
//! # Failure modes
//!
//! If a message is too large for a frame, only that call fails at the sender. If a received frame
//! is too large or does not decode, the receiver closes the connection.

use std::io;
use std::pin::Pin;

use bytes::{Bytes, BytesMut};
use ministry_types::encoding::{self, Malformed};
use ministry_types::limits::{CONTROL_FRAME_BYTES_MAX, PADDED_BYTES};
use postcard::ser_flavors::Flavor;
use postcard::{BufferFull, SerializerError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tarpc::serde_transport;
use tokio_serde::{Deserializer, Serializer};
use tokio_util::codec::length_delimited::LengthDelimitedCodec;

use crate::padding::Padding;

/// Initial size of the buffer for a message. Most control messages fit, so it does not grow.
const MESSAGE_BYTES_USUAL: usize = 256;

/// Bytes that a connection collects before it writes, so that small replies share a write.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// An error while encoding or decoding a message.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The message does not fit one frame.
    #[error(
        "the message is larger than a frame may be ({CONTROL_FRAME_BYTES_MAX} bytes): send it in \
         parts"
    )]
    TooLarge,
    /// The bytes are not a message of the expected type.
    #[error("the bytes are not a message of the kind expected here: {0}")]
    Malformed(#[from] Malformed),
    /// The message has a value without an encoding, such as a path that is not UTF-8.
    #[error("the message has a value that cannot be encoded")]
    Unencodable,
    /// The frame has more bytes than the message.
    #[error("{bytes} bytes follow the message in its frame: the programs may differ in version")]
    TrailingBytes {
        /// Number of remaining bytes.
        bytes: usize,
    },
}

impl From<CodecError> for io::Error {
    fn from(error: CodecError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The buffer into which postcard encodes a message. It fails at the limit instead of allocating
/// memory for a message that cannot be sent.
struct FrameBuffer(Vec<u8>);

impl Flavor for FrameBuffer {
    type Output = Vec<u8>;
    type PushError = BufferFull;
    type FinalizeError = !;

    // Called for each byte of an id, from other crates.
    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), BufferFull> {
        if self.0.len() >= CONTROL_FRAME_BYTES_MAX {
            return Err(BufferFull);
        }
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), BufferFull> {
        if self.0.len() + bytes.len() > CONTROL_FRAME_BYTES_MAX {
            return Err(BufferFull);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<Vec<u8>, !> {
        Ok(self.0)
    }
}

/// Encodes one message.
pub fn encode<T: Serialize + ?Sized>(message: &T) -> Result<Bytes, CodecError> {
    let buffer = FrameBuffer(Vec::with_capacity(MESSAGE_BYTES_USUAL));
    match postcard::serialize_with_flavor(message, buffer) {
        Ok(bytes) => Ok(Bytes::from(bytes)),
        Err(SerializerError::PushError(BufferFull)) => Err(CodecError::TooLarge),
        Err(_) => Err(CodecError::Unencodable),
    }
}

/// Decodes one message, which must fill `bytes` completely.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (message, rest) = encoding::take(bytes)?;
    if rest.is_empty() { Ok(message) } else { Err(CodecError::TrailingBytes { bytes: rest.len() }) }
}

/// Postcard as a codec of `tokio_serde`, which tarpc uses.
#[derive(Debug, Clone, Copy, Default)]
pub struct PostcardCodec(Padding);

impl<T: Serialize> Serializer<T> for PostcardCodec {
    type Error = io::Error;

    fn serialize(mut self: Pin<&mut Self>, item: &T) -> io::Result<Bytes> {
        let bytes = encode(item)?;
        if bytes.len() >= PADDED_BYTES || !self.0.take() {
            return Ok(bytes);
        }
        let mut padded = Vec::from(bytes);
        padded.resize(PADDED_BYTES, 0);
        Ok(padded.into())
    }
}

impl<T: DeserializeOwned> Deserializer<T> for PostcardCodec {
    type Error = io::Error;

    fn deserialize(mut self: Pin<&mut Self>, bytes: &BytesMut) -> io::Result<T> {
        let (message, rest) = encoding::take(bytes).map_err(CodecError::from)?;
        if !rest.is_empty() {
            if bytes.len() != PADDED_BYTES || rest.iter().any(|byte| *byte != 0) {
                return Err(CodecError::TrailingBytes { bytes: rest.len() }.into());
            }
            self.0.note_padded();
        }
        Ok(message)
    }
}

/// A tarpc transport over a byte stream.
pub type ControlTransport<Io, Item, SinkItem> =
    serde_transport::Transport<Io, Item, SinkItem, PostcardCodec>;

/// Wraps a byte stream for tarpc, with the frame limit of control traffic.
pub fn control_transport<Io, Item, SinkItem>(io: Io) -> ControlTransport<Io, Item, SinkItem>
where
    Io: tokio::io::AsyncRead + tokio::io::AsyncWrite,
    Item: DeserializeOwned,
    SinkItem: Serialize,
{
    padded_transport(io, Padding::Idle)
}

/// As [`control_transport`], with this padding.
pub fn padded_transport<Io, Item, SinkItem>(
    io: Io,
    padding: Padding,
) -> ControlTransport<Io, Item, SinkItem>
where
    Io: tokio::io::AsyncRead + tokio::io::AsyncWrite,
    Item: DeserializeOwned,
    SinkItem: Serialize,
{
    let mut framed = LengthDelimitedCodec::builder()
        .max_frame_length(CONTROL_FRAME_BYTES_MAX)
        .length_field_type::<u32>()
        .new_framed(io);
    framed.set_backpressure_boundary(WRITE_BUFFER_BYTES);
    serde_transport::new(framed, PostcardCodec(padding))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Message {
        number: u64,
        payload: Bytes,
    }

    #[test]
    fn a_message_reads_back() {
        let message = Message { number: 7, payload: Bytes::from(vec![9; 1 << 20]) };
        let bytes = encode(&message).unwrap();
        assert_eq!(decode::<Message>(&bytes).unwrap(), message);
    }

    #[test]
    fn a_message_larger_than_a_frame_is_refused_before_it_is_sent() {
        let message = Message { number: 7, payload: vec![0; CONTROL_FRAME_BYTES_MAX].into() };
        assert!(matches!(encode(&message), Err(CodecError::TooLarge)));
    }

    #[test]
    fn damaged_bytes_are_an_error_never_a_panic() {
        let bytes = encode(&Message { number: 300, payload: Bytes::from_static(b"abc") }).unwrap();
        for cut in 0..bytes.len() {
            assert!(decode::<Message>(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert!(matches!(decode::<Message>(&longer), Err(CodecError::TrailingBytes { bytes: 1 })));
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_message_and_one_in_each_interval_are_padded_in_both_directions() {
        let round_trip = |[caller, server]: &mut [PostcardCodec; 2]| {
            let request = Pin::new(&mut *caller).serialize(&7u64).unwrap();
            let read: u64 = Pin::new(&mut *server).deserialize(&request[..].into()).unwrap();
            let reply = Pin::new(server).serialize(&read).unwrap();
            let read: u64 = Pin::new(caller).deserialize(&reply[..].into()).unwrap();
            assert_eq!((read, request.len()), (7, reply.len()));
            request.len()
        };
        let mut ends = [PostcardCodec(Padding::regular()), PostcardCodec::default()];
        for _ in 0..2 {
            assert_eq!([(); 3].map(|()| round_trip(&mut ends)), [PADDED_BYTES, 1, 1]);
            tokio::time::advance(ministry_types::limits::PADDING_INTERVAL).await;
        }
        for other in [vec![0; PADDED_BYTES - 1], vec![1; PADDED_BYTES]] {
            let read: io::Result<u64> = Pin::new(&mut ends[1]).deserialize(&other[..].into());
            assert!(read.is_err());
        }
    }

    #[test]
    fn a_length_that_lies_takes_no_memory() {
        // Number 1, then a payload that claims 2^60 bytes.
        let mut bytes = vec![1];
        bytes.extend(postcard::to_vec(&(1u64 << 60)).unwrap());
        assert!(decode::<Message>(&bytes).is_err());
    }
}
