//! Names and ids. Kubernetes stores the ids, so their forms never change.

use std::fmt;
use std::str::FromStr;

use tonic::Status;

use crate::calls::missing;

const NAME_BYTES_MAX: usize = 128;

/// One step of a path. It is never `..`, a flag, or the name of a partial copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name(String);

impl Name {
    pub fn new(field: &str, text: &str) -> Result<Name, Status> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if text.is_empty() {
            Err(missing(field))
        } else if text.len() > NAME_BYTES_MAX
            || text.starts_with('-')
            || !text.bytes().all(is_allowed)
        {
            Err(Status::invalid_argument(format!(
                "{field} must be up to {NAME_BYTES_MAX} ASCII letters, digits, '_' and '-', and not begin with '-'"
            )))
        } else {
            Ok(Name(text.to_owned()))
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// `DIRECTORY/NAME`: a path from the [`Root`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeId {
    /// That of its storage class.
    pub directory: Name,
    pub name: Name,
}

impl FromStr for VolumeId {
    type Err = Status;

    fn from_str(text: &str) -> Result<VolumeId, Status> {
        match text
            .split_once('/')
            .map(|(above, name)| [above, name].map(|part| Name::new("", part)))
        {
            Some([Ok(directory), Ok(name)]) => Ok(VolumeId { directory, name }),
            _ if text.is_empty() => Err(missing("the volume id")),
            _ => Err(Status::not_found(
                "a volume id has the form DIRECTORY/NAME, with letters, digits, '_' and '-'",
            )),
        }
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.directory.0, self.name.0)
    }
}

/// `DIRECTORY/NAME@NUMBER`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotId {
    pub volume: VolumeId,
    /// As `ministryctl snapshot list` shows it.
    pub number: u64,
}

impl FromStr for SnapshotId {
    type Err = Status;

    fn from_str(text: &str) -> Result<SnapshotId, Status> {
        match text.split_once('@').map(|(volume, number)| (volume.parse(), number.parse())) {
            Some((Ok(volume), Ok(number))) => Ok(SnapshotId { volume, number }),
            _ if text.is_empty() => Err(missing("the snapshot id")),
            _ => Err(Status::not_found("a snapshot id has the form DIRECTORY/NAME@NUMBER")),
        }
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.volume, self.number)
    }
}

/// The directory that holds all storage classes.
#[derive(Debug, Clone)]
pub struct Root(String);

impl FromStr for Root {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Root, Self::Err> {
        let text = text.trim_end_matches('/');
        let is_plain = |path: &str| path.split('/').all(|name| !matches!(name, "" | "." | ".."));
        match text.strip_prefix('/').is_some_and(is_plain) {
            true => Ok(Root(text.to_owned())),
            false => Err("give a directory below /, such as /kubernetes"),
        }
    }
}

impl Root {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn path(&self, volume: &VolumeId) -> String {
        format!("{}/{volume}", self.0)
    }

    pub fn volume_at(&self, path: &str) -> Option<VolumeId> {
        path.strip_prefix(&self.0)?.strip_prefix('/')?.parse().ok()
    }
}
