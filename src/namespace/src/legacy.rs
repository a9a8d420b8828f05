//! Commands and records in the format of release 880a9c3.
//!
//! Stored types only gain variants, so today's types decode all that is not named here.

use ministry_types::format::NAMESPACE_FORMAT;
use ministry_types::operations::Operation;
use ministry_types::{Attributes, ChangeStamp, Epoch, InodeId, SessionId, Timestamp, encoding};
use serde::de::DeserializeOwned;

use crate::Namespace;
use crate::posix::data::WriteOrigin;
use crate::sessions::unlogged::{Unlogged, WrittenState};
use crate::state::acl_kinds::AclsKept;
use crate::state::command::{Command, DecodeError, decode, encode};
use crate::state::keys::Kind;
use crate::state::legacy_rules::Rules;
use crate::state::records::{DirectoryRecord, GivenRecord, Ruled, Work};

const FORMAT: u8 = 5;

// The positions of the variants whose fields have changed.
const CHANGE: u8 = 5;
const ADOPT: u8 = 10;
const SETTLE: u8 = 11;
const WRITE_AGAIN: u8 = 12;
const WITHOUT_ROOM: u8 = 14;
const OPERATION_SETTLE: u8 = 17;

/// The fields of an inode record before `changed_in`.
type LegacyInode =
    (Attributes, Option<DirectoryRecord>, bool, AclsKept, u64, u64, Timestamp, Timestamp, u32);

impl Namespace {
    /// Decodes a logged command of any release. Returns it with the rules that it must be applied by.
    pub fn decode_logged(&self, bytes: &[u8]) -> Result<(Namespace, Command), DecodeError> {
        let Some((&FORMAT, body)) = bytes.split_first() else {
            return Ok((*self, Command::decode(bytes)?));
        };
        let mut reader = Reader(body);
        let command = reader.command()?;
        match reader.0.len() {
            0 => Ok((Namespace { rules: Rules::Legacy, ..*self }, command)),
            count => Err(DecodeError::Malformed(format!("{count} trailing bytes"))),
        }
    }

    /// Returns a record of 880a9c3 in today's format. `None`: it has that format.
    pub fn convert_record(&self, key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, DecodeError> {
        let subject = self.keys.subject(key);
        let body = match value.split_first() {
            // Content has no format byte.
            _ if matches!(subject, Some((Kind::Content, _))) => return Ok(None),
            None | Some((&NAMESPACE_FORMAT, _)) => return Ok(None),
            Some((&FORMAT, body)) => body,
            Some((&found, _)) => return Err(DecodeError::Format { found }),
        };
        if let Some((Kind::Inode, _)) = subject {
            return with_changed_in(value).map(Some);
        }
        let value = [&[NAMESPACE_FORMAT], body].concat();
        let inode = key.last_chunk().map(|number| InodeId(u64::from_be_bytes(*number)));
        if inode.is_some_and(|inode| key == self.keys.given(inode)) {
            let given: GivenRecord = decode(&value)?;
            let record = with_changed_in(&given.record)?;
            return Ok(Some(encode(&GivenRecord { record, ..given })));
        }
        Ok(Some(value))
    }
}

impl Work<'_> {
    /// Applies a write that an earlier minister acknowledged, unless the file has a newer one.
    pub(crate) fn legacy_write_again(&mut self, operation: &Operation) -> Ruled<()> {
        let (inode, time) = (operation.routing_inode(), self.time);
        if self.records().inode_here(inode)?.is_some_and(|record| record.newest_write < time) {
            self.carry_out_write(operation, WriteOrigin::Client)?;
            self.edit_inode(inode, |record| record.newest_write = time)?;
        }
        Ok(())
    }
}

/// Converts an inode record, or that of a transferred directory, which begins with one.
fn with_changed_in(value: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut reader = Reader(value);
    match reader.take()? {
        FORMAT => Ok([&encode(&(reader.take::<LegacyInode>()?, Epoch(0))), reader.0].concat()),
        found => Err(DecodeError::Format { found }),
    }
}

/// The bytes that are still to be decoded. The fields of a literal are taken in the order in which they are written.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let (value, rest) =
            encoding::take(self.0).map_err(|error| DecodeError::Malformed(error.to_string()))?;
        self.0 = rest;
        Ok(value)
    }

    /// Takes the position of a variant, if it is this one.
    fn take_variant(&mut self, position: u8) -> bool {
        self.0.strip_prefix(&[position]).map(|rest| self.0 = rest).is_some()
    }

    fn option<T>(
        &mut self,
        take: fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.take::<bool>()?.then(|| take(self)).transpose()
    }

    fn command(&mut self) -> Result<Command, DecodeError> {
        Ok(if self.take_variant(CHANGE) {
            let (epoch, session, slot, sequence, caller, time) = self.take()?;
            let operation = self.operation()?;
            Command::Change { epoch, session, slot, sequence, caller, time, operation }
        } else if self.take_variant(ADOPT) {
            let (epoch, record, generation): (_, Vec<u8>, _) = self.take()?;
            // A damaged record is rejected when it is applied.
            let record = with_changed_in(&record).unwrap_or_default();
            Command::Adopt { epoch, record, generation }
        } else if self.take_variant(SETTLE) {
            let (epoch, count): (_, usize) = self.take()?;
            let unlogged = (0..count).map(|_| self.unlogged()).collect::<Result<_, _>>()?;
            Command::Settle { epoch, unlogged, then: self.option(Self::command)?.map(Box::new) }
        } else if self.take_variant(WRITE_AGAIN) {
            let (epoch, caller, time) = self.take()?;
            let (stamp, session) = (ChangeStamp { time, epoch }, SessionId::default());
            Command::WriteAgain { epoch, caller, stamp, operation: self.operation()?, session }
        } else if self.take_variant(WITHOUT_ROOM) {
            Command::WithoutRoom { epoch: self.take()?, change: Box::new(self.command()?) }
        } else {
            self.take()?
        })
    }

    fn operation(&mut self) -> Result<Operation, DecodeError> {
        if self.take_variant(OPERATION_SETTLE) {
            return Ok(Operation::Settle { inode: self.take()?, data_only: false });
        }
        self.take()
    }

    fn unlogged(&mut self) -> Result<Unlogged, DecodeError> {
        Ok(Unlogged {
            users: Default::default(),
            inode: self.take()?,
            written: self.option(Self::written)?,
            atime: self.take()?,
            writers: Vec::new(),
            answered: self.take()?,
        })
    }

    fn written(&mut self) -> Result<WrittenState, DecodeError> {
        Ok(WrittenState {
            size: self.take()?,
            allocated_bytes: self.take()?,
            data_end: self.take()?,
            permissions: self.take()?,
            mtime: self.take()?,
            ctime: self.take()?,
            newest_write: self.take()?,
            changed_in: Epoch(0),
            content: self.take()?,
            allocations: self.take()?,
        })
    }
}
