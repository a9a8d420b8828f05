//! Opens and creates the files of an object, and judges whether they can be used.

use std::sync::Arc;

use ministry_types::InodeId;
use parking_lot::Mutex;

use super::super::ChunkError;
use super::super::checksums::{
    BLOCK, HEADER_BYTES, HEADER_USED, Header, HeaderError, RESET_MARK, STAMP_BYTES, is_zero,
    owner_stamp,
};
use super::BlockFiles;
use crate::disk::{Disk, DiskFile};

/// Why no block of an object can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Defect {
    /// The header is zeros, or absent. A loss of power does that to a new object.
    Headerless,
    /// Any other reason.
    Other,
}

type File = Arc<dyn DiskFile>;

fn open_file(disk: &dyn Disk, path: &str) -> Result<Option<File>, ChunkError> {
    disk.open(path, false).map_err(ChunkError::from_io("open", path))
}

fn create_file(disk: &dyn Disk, path: &str) -> Result<File, ChunkError> {
    let file = disk.open(path, true).map_err(ChunkError::from_io("open", path))?;
    file.ok_or_else(|| ChunkError::Io(format!("cannot create {path}")))
}

impl BlockFiles {
    /// Opens the files at `path` (without extension), and creates one that is missing. `None`: both are.
    pub(in super::super) fn open(
        disk: &dyn Disk,
        path: &str,
    ) -> Result<Option<BlockFiles>, ChunkError> {
        let (data_path, sums_path) = (format!("{path}.data"), format!("{path}.sum"));
        let (data, sums) = (open_file(disk, &data_path)?, open_file(disk, &sums_path)?);
        if data.is_none() && sums.is_none() {
            return Ok(None);
        }
        let is_complete = data.is_some() && sums.is_some();
        let data = data.map_or_else(|| create_file(disk, &data_path), Ok)?;
        let sums = sums.map_or_else(|| create_file(disk, &sums_path), Ok)?;
        let mut files = BlockFiles::of(path, data, sums);
        files.has_new_names = !is_complete;
        files.data_bytes = files.data_size()?;
        files.defect = files.read_header()?;
        if files.defect.is_none() && files.has_lost_checksums()? {
            files.defect = Some(Defect::Other);
        }
        Ok(Some(files))
    }

    /// Creates the files of an object that has none.
    pub(in super::super) fn create(disk: &dyn Disk, path: &str) -> Result<BlockFiles, ChunkError> {
        let mut files = BlockFiles::with_files(disk, path)?;
        files.set_truncate_sequence(0)?;
        Ok(files)
    }

    /// Returns empty files that are unusable until they get a truncate sequence. That is durable before data is removed.
    pub(in super::super) fn reset(disk: &dyn Disk, path: &str) -> Result<BlockFiles, ChunkError> {
        let mut files = BlockFiles::with_files(disk, path)?;
        if files.is_foreign()? {
            files = files.replace(disk)?;
        }
        files.defect = Some(Defect::Other);
        files.write_head(RESET_MARK)?;
        files.handles().sync_sums()?;
        // The files stay, because the folder for a rescue may have a link to the data.
        files.data.set_size(0).map_err(files.data_failed("truncate"))?;
        files.sums.set_size(RESET_MARK.len() as u64).map_err(files.sums_failed("truncate"))?;
        Ok(files)
    }

    fn is_foreign(&self) -> Result<bool, ChunkError> {
        let mut bytes = Vec::new();
        self.sums
            .read_into(&mut bytes, 0, HEADER_BYTES as usize)
            .map_err(self.sums_failed("read"))?;
        Ok(Header::read(&bytes, &self.path) == Err(HeaderError::Foreign))
    }

    /// Puts new files in the place of another object's, which may still have them open.
    fn replace(mut self, disk: &dyn Disk) -> Result<BlockFiles, ChunkError> {
        let (data, sums) = (self.data_path(), self.sums_path());
        let new = format!("{sums}.new");
        self.sums = create_file(disk, &new)?;
        self.write_head(RESET_MARK)?;
        self.handles().sync_sums()?;
        disk.rename(&new, &sums).map_err(ChunkError::from_io("rename", &new))?;
        disk.remove(&data).map_err(ChunkError::from_io("remove", &data))?;
        BlockFiles::with_files(disk, &self.path)
    }

    fn with_files(disk: &dyn Disk, path: &str) -> Result<BlockFiles, ChunkError> {
        let data = create_file(disk, &format!("{path}.data"))?;
        Ok(BlockFiles::of(path, data, create_file(disk, &format!("{path}.sum"))?))
    }

    fn of(path: &str, data: File, sums: File) -> BlockFiles {
        let number = path.rsplit('/').next().and_then(|name| name.split('.').next());
        let inode = number.and_then(|number| u64::from_str_radix(number, 16).ok());
        BlockFiles {
            path: path.to_owned(),
            data,
            sums,
            data_bytes: 0,
            header: Header::default(),
            header_lock: Arc::default(),
            shadow: inode.map(InodeId).filter(|inode| inode.is_shadow()),
            defect: None,
            has_new_names: true,
            counts: Mutex::default(),
            stream: 0..0,
        }
    }

    /// Reads the header, and repairs a damaged one of its two copies.
    fn read_header(&mut self) -> Result<Option<Defect>, ChunkError> {
        let mut bytes = Vec::new();
        self.sums
            .read_into(&mut bytes, 0, HEADER_BYTES as usize)
            .map_err(self.sums_failed("read"))?;
        match Header::read(&bytes, &self.path) {
            Ok(header) => self.header = header,
            Err(HeaderError::Missing) => return Ok(Some(Defect::Headerless)),
            Err(HeaderError::Damaged | HeaderError::Foreign) => return Ok(Some(Defect::Other)),
            Err(error @ HeaderError::Newer(_)) => {
                return Err(ChunkError::DamagedStore(format!("{}: {error}", self.sums_path())));
            }
        }
        if !bytes.starts_with(&self.header.encode()) {
            self.write_header(self.header)?;
        }
        Ok(None)
    }

    /// Returns whether the last block has data, and lies behind the end of the checksums. If both files were cut, the
    /// lost blocks would read as holes.
    fn has_lost_checksums(&self) -> Result<bool, ChunkError> {
        let blocks = self.data_bytes.div_ceil(BLOCK);
        if blocks <= self.sums_end()? {
            return Ok(false);
        }
        Ok(!is_zero(&self.unverified(blocks - 1)?))
    }

    /// Fails if the open files were cut or have lost their header. Their blocks could look like holes then.
    pub(super) fn verify_unchanged(&self) -> Result<(), ChunkError> {
        if self.defect.is_some() {
            return Ok(());
        }
        let mut bytes = Vec::new();
        self.sums
            .read_into(&mut bytes, 0, HEADER_USED + STAMP_BYTES)
            .map_err(self.sums_failed("read"))?;
        let is_unchanged = Header::read(&bytes, &self.path) == Ok(self.header)
            && self.data_size()? >= self.data_bytes;
        if is_unchanged { Ok(()) } else { Err(ChunkError::Damaged { block: 0 }) }
    }

    /// Makes the object unusable if its open files were cut or have lost their header.
    pub(in super::super) fn notice_changes(&mut self) -> Result<(), ChunkError> {
        match self.verify_unchanged() {
            Err(ChunkError::Damaged { .. }) => self.defect = Some(Defect::Other),
            other => other?,
        }
        Ok(())
    }

    /// Returns why the object cannot be used, if so.
    pub(in super::super) fn defect(&self) -> Option<Defect> {
        self.defect
    }

    /// Returns whether a file was created, whose name is not durable yet.
    pub(in super::super) fn has_new_names(&self) -> bool {
        self.has_new_names
    }

    /// Adds the stamp of the owner if the header lacks it. A full disk is no error.
    pub(in super::super) fn stamp(&mut self) -> Result<(), ChunkError> {
        let mut found = Vec::new();
        let read = self.sums.read_into(&mut found, HEADER_USED as u64, STAMP_BYTES);
        read.map_err(self.sums_failed("read"))?;
        match found == owner_stamp(&self.path) {
            true => Ok(()),
            false => self.write_header(self.header).or_else(|error| match error {
                ChunkError::NoSpace => Ok(()),
                error => Err(error),
            }),
        }
    }

    pub(super) fn write_header(&self, header: Header) -> Result<(), ChunkError> {
        let mut bytes = header.encode().to_vec();
        bytes.extend(owner_stamp(&self.path));
        self.write_head(&bytes)
    }

    fn write_head(&self, bytes: &[u8]) -> Result<(), ChunkError> {
        let _only_writer = self.header_lock.lock();
        self.sums.write_at(bytes, 0).map_err(|failure| self.sums_failed("write")(failure.error))
    }
}
