//! Reads and writes frames of file data, without additional copies of payloads.
//!
//! [`super::DataStreams`] and the storekeeper use it. A receiver reads the lengths first
//! ([`FrameReader::lengths`]), so it can allocate memory or reject the frame before it reads the
//! payload.
//!
//! # Invariants
//!
//! Lengths are checked before memory is allocated (in `wire`). No other frame comes between a
//! header and its payload. If a call fails or is dropped, the stream is out of step and must be
//! closed.

use bytes::{Bytes, BytesMut};
use ministry_types::encoding;
use ministry_types::limits::PADDED_BYTES;
use ministry_wire::data::{
    Frame, FrameError, FrameLengths, PREFIX_BYTES, decode_prefix, encode_padded_head,
};
use ministry_wire::padding::Padding;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// Buffer for small reads. Payloads bypass it.
const READ_BUFFER_BYTES: usize = 16 << 10;
/// Payloads up to this size are written together with their header.
const COPIED_PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// Size up to which small frames are collected before they are written.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// Reads frames from a stream.
#[derive(Debug)]
pub struct FrameReader<R> {
    reader: BufReader<R>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader for a stream.
    pub fn new(reader: R) -> FrameReader<R> {
        FrameReader { reader: BufReader::with_capacity(READ_BUFFER_BYTES, reader) }
    }

    /// Reads the lengths of the next frame. Returns `None` if the stream was closed between frames.
    pub async fn lengths(&mut self) -> Result<Option<FrameLengths>, FrameError> {
        let mut prefix = [0; PREFIX_BYTES];
        let first = self.reader.read(&mut prefix).await?;
        if first == 0 {
            return Ok(None);
        }
        let (_, rest) = prefix.split_at_mut(first);
        self.reader.read_exact(rest).await?;
        decode_prefix(&prefix).map(Some)
    }

    /// Reads the frame whose lengths were just read.
    pub async fn frame<H: DeserializeOwned>(
        &mut self,
        lengths: FrameLengths,
    ) -> Result<Frame<H>, FrameError> {
        let header = self.header(lengths).await?;
        let payload = self.payload(lengths).await?;
        Ok(Frame { header, payload })
    }

    /// Reads the header of that frame. Its payload must be read next.
    pub async fn header<H: DeserializeOwned>(
        &mut self,
        lengths: FrameLengths,
    ) -> Result<H, FrameError> {
        Ok(encoding::decode_first(&self.exactly(lengths.header).await?)?)
    }

    /// Reads the payload of the frame whose header was just read.
    pub async fn payload(&mut self, lengths: FrameLengths) -> Result<Bytes, FrameError> {
        Ok(self.exactly(lengths.payload).await?.freeze())
    }

    /// Discards that payload without storing it.
    pub async fn skip_payload(&mut self, lengths: FrameLengths) -> Result<(), FrameError> {
        let mut payload = (&mut self.reader).take(lengths.payload as u64);
        let thrown = tokio::io::copy_buf(&mut payload, &mut tokio::io::sink()).await?;
        if thrown != lengths.payload as u64 {
            return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
        }
        Ok(())
    }

    async fn exactly(&mut self, length: usize) -> Result<BytesMut, FrameError> {
        let mut bytes = BytesMut::with_capacity(length);
        let mut rest = (&mut self.reader).take(length as u64);
        while bytes.len() < length {
            if rest.read_buf(&mut bytes).await? == 0 {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
            }
        }
        Ok(bytes)
    }
}

/// Writes frames to a stream. Small ones are collected, large payloads are not copied.
#[derive(Debug)]
pub struct FrameWriter<W> {
    writer: W,
    buffer: BytesMut,
    /// Decides which headers are padded.
    pub padding: Padding,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    /// Creates a writer for a stream.
    pub fn new(writer: W) -> FrameWriter<W> {
        FrameWriter { writer, buffer: BytesMut::new(), padding: Padding::Idle }
    }

    /// Writes a frame. It may stay in the buffer until [`FrameWriter::flush`].
    pub async fn put<H: Serialize>(
        &mut self,
        header: &H,
        payload: &Bytes,
    ) -> Result<(), FrameError> {
        let length = if self.padding.take() { PADDED_BYTES } else { 0 };
        encode_padded_head(header, length, payload.len(), &mut self.buffer)?;
        if payload.len() <= COPIED_PAYLOAD_BYTES_MAX {
            self.buffer.extend_from_slice(payload);
            if self.buffer.len() >= WRITE_BUFFER_BYTES {
                self.empty_buffer().await?;
            }
            return Ok(());
        }
        self.empty_buffer().await?;
        self.writer.write_all(payload).await?;
        Ok(())
    }

    /// Writes the buffer and flushes the stream.
    pub async fn flush(&mut self) -> Result<(), FrameError> {
        self.empty_buffer().await?;
        self.writer.flush().await?;
        Ok(())
    }

    async fn empty_buffer(&mut self) -> Result<(), FrameError> {
        if !self.buffer.is_empty() {
            self.writer.write_all(&self.buffer).await?;
            self.buffer.clear();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ministry_wire::data::{DataOutcome, DataReply};

    fn reply(id: u64) -> DataReply {
        DataReply { id, result: Ok(DataOutcome::Data { checksums: vec![1, 2, 3] }) }
    }

    #[tokio::test]
    async fn frames_of_every_size_arrive_in_order_and_whole() {
        let sizes = [0, 1, 5_000, COPIED_PAYLOAD_BYTES_MAX + 1, 1 << 20, 7];
        let (near, far) = tokio::io::duplex(10_000);
        let sender = tokio::spawn(async move {
            let mut writer = FrameWriter::new(near);
            for (id, size) in sizes.iter().enumerate() {
                let payload = Bytes::from(vec![id as u8; *size]);
                writer.put(&reply(id as u64), &payload).await.unwrap();
            }
            writer.flush().await.unwrap();
        });
        let mut reader = FrameReader::new(far);
        for (id, size) in sizes.iter().enumerate() {
            let lengths = reader.lengths().await.unwrap().unwrap();
            assert_eq!(lengths.payload, *size);
            if id == 3 {
                let header: DataReply = reader.header(lengths).await.unwrap();
                assert_eq!(header.id, 3);
                reader.skip_payload(lengths).await.unwrap();
                continue;
            }
            let frame: Frame<DataReply> = reader.frame(lengths).await.unwrap();
            assert_eq!(frame.header, reply(id as u64));
            assert_eq!(frame.payload, vec![id as u8; *size]);
        }
        assert!(reader.lengths().await.unwrap().is_none());
        sender.await.unwrap();
    }

    #[tokio::test]
    async fn a_stream_that_ends_within_a_frame_is_an_error() {
        let (near, far) = tokio::io::duplex(10_000);
        let mut writer = FrameWriter::new(near);
        writer.put(&reply(1), &Bytes::from_static(b"0123456789")).await.unwrap();
        writer.buffer.truncate(writer.buffer.len() - 1);
        writer.flush().await.unwrap();
        drop(writer);
        let mut reader = FrameReader::new(far);
        let lengths = reader.lengths().await.unwrap().unwrap();
        assert!(reader.frame::<DataReply>(lengths).await.is_err());
    }
}
