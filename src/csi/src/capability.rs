//! Checks how Kubernetes wants to use a volume.

use ministry_fuse::mount_table::FILE_SYSTEM_TYPE;
use tonic::Status;

use crate::calls::missing;
use crate::messages::{Mode, VolumeCapability};

/// Mount options that choose no other directory, credentials, file or address.
const OPTIONS: &str = "ro rw cache cache_size kernel_cache dirsync sync async exec noexec nosuid nodev relatime noatime \
    strictatime diratime nodiratime snapshot slow max_background read_ahead threads io hard soft";
/// Mount options that are accepted, but have no effect.
const IGNORED_OPTIONS: &str = "readdirplus noreaddirplus";

pub struct Capability {
    pub options: Vec<String>,
    pub is_read_only: bool,
    /// The `fsGroup` of the pod.
    pub group: Option<u32>,
}

impl Capability {
    pub fn new(wanted: Option<&VolumeCapability>) -> Result<Capability, Status> {
        let wanted = wanted.ok_or_else(|| missing("the volume capability"))?;
        let mode =
            wanted.access_mode.as_ref().map(|of| of.mode()).filter(|mode| *mode != Mode::Unknown);
        let mode = mode.ok_or_else(|| missing("the access mode"))?;
        let Some(mount) = &wanted.mount else {
            return Err(Status::invalid_argument("only volumeMode Filesystem is offered"));
        };
        if !["", "ministry", FILE_SYSTEM_TYPE].contains(&mount.fs_type.as_str()) {
            return Err(Status::invalid_argument("fsType must be empty, or ministry"));
        }
        let options = mount.mount_flags.iter().flat_map(|flags| flags.split(',')).map(option);
        let options: Vec<String> = options.collect::<Result<_, _>>()?;
        let group = Some(&mount.volume_mount_group)
            .filter(|group| !group.is_empty())
            .map(|group| group.parse());
        Ok(Capability {
            is_read_only: matches!(mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly)
                || options.iter().any(|option| option == "ro" || option.starts_with("snapshot=")),
            group: group
                .transpose()
                .map_err(|_| Status::invalid_argument("the mount group must be a number"))?,
            options,
        })
    }
}

fn option(text: &str) -> Result<String, Status> {
    let name = text.split('=').next().unwrap_or_default();
    if OPTIONS.split(' ').chain(IGNORED_OPTIONS.split(' ')).any(|allowed| allowed == name)
        && !text.contains('"')
        || text == "permissions=idmap"
    {
        return Ok(text.to_owned());
    }
    Err(Status::invalid_argument(format!(
        "the mount option {name:?} is not allowed; these are, without quotes: {OPTIONS}"
    )))
}
