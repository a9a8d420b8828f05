//! The node service. To *stage* a volume is to mount it once for this machine. To *publish* it is to bind that mount into a pod.

use std::path::{Path, PathBuf};

use bpfman_csi::v1 as csi;
use csi::node_service_capability::{Rpc, Type, rpc};
use csi::volume_usage::Unit;
use rustix::fs::StatVfs;
use tonic::{Code, Request, Response, Status};

use crate::calls::{Calls, Reply, missing, not_offered};
use crate::capability::Capability;
use crate::mounter::{Action, Order};
use crate::mounts;
use crate::names::VolumeId;

pub struct Service {
    name: String,
    mounter: PathBuf,
    calls: Calls,
}

impl Service {
    pub fn new(name: String, mounter: PathBuf) -> Service {
        Service { name, mounter, calls: Calls::default() }
    }
}

async fn publish(mounter: PathBuf, request: csi::NodePublishVolumeRequest) -> Result<(), Status> {
    let target = mounts::place("the target path", &request.target_path)?;
    let wanted = Capability::new(request.volume_capability.as_ref())?;
    let (volume, is_read_only) =
        (request.volume_id.parse::<VolumeId>()?, request.readonly || wanted.is_read_only);
    let staged = mounts::place("the staging path", &request.staging_target_path)
        .map_err(|error| Status::failed_precondition(error.message()))?;
    match mounts::find(&volume, &target, Code::AlreadyExists)? {
        Some(_) if mounts::is_dead(&target).await? => mounts::detach(&target).await?,
        Some(bound) if bound.has_option("ro") == is_read_only => return Ok(()),
        Some(_) => {
            return Err(Status::already_exists(
                "the volume is published there with another access",
            ));
        }
        None => {}
    }
    // The kubelet does not notice that a restart of the mounter has ended the mount.
    if mounts::find(&volume, &staged, Code::FailedPrecondition)?.is_none()
        || mounts::is_dead(&staged).await?
    {
        Order {
            volume: request.volume_id,
            place: staged.clone(),
            action: Action::Mount(wanted.options),
        }
        .send(&mounter)
        .await?;
    }
    if let Some(group) = wanted.group.filter(|_| !is_read_only) {
        mounts::at(&staged, move |top| mounts::give_to_group(top, group)).await?;
    }
    mounts::at(&target, move |target| mounts::bind(&staged, target, is_read_only)).await?;
    // If the mount is missing here, the pod would write to the machine's disk.
    if let Err(error) = mounts::find(&volume, &target, Code::Unavailable) {
        return mounts::detach(&target).await.and(Err(error));
    }
    Ok(())
}

async fn unpublish(volume: VolumeId, target: PathBuf) -> Result<(), Status> {
    while mounts::find(&volume, &target, Code::FailedPrecondition)?.is_some() {
        mounts::detach(&target).await?;
    }
    mounts::at(&target, mounts::remove_mount_point).await
}

fn usage(of: &StatVfs) -> Vec<csi::VolumeUsage> {
    let row = |unit: Unit, size: u64, total: u64, free: u64, available: u64| {
        let [total, used, available] = [total, total.saturating_sub(free), available]
            .map(|count| count.saturating_mul(size).try_into().unwrap_or(i64::MAX));
        csi::VolumeUsage { total, used, available, unit: unit.into() }
    };
    vec![
        row(Unit::Bytes, of.f_frsize, of.f_blocks, of.f_bfree, of.f_bavail),
        row(Unit::Inodes, 1, of.f_files, of.f_ffree, of.f_ffree),
    ]
}

#[tonic::async_trait]
impl csi::node_server::Node for Service {
    async fn node_get_capabilities(
        &self,
        _: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Reply<csi::NodeGetCapabilitiesResponse> {
        let offered = [
            rpc::Type::StageUnstageVolume,
            rpc::Type::GetVolumeStats,
            rpc::Type::VolumeCondition,
            rpc::Type::VolumeMountGroup,
        ];
        let wrap = |kind: rpc::Type| csi::NodeServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: kind.into() })),
        };
        Ok(Response::new(csi::NodeGetCapabilitiesResponse {
            capabilities: offered.map(wrap).into(),
        }))
    }

    async fn node_get_info(
        &self,
        _: Request<csi::NodeGetInfoRequest>,
    ) -> Reply<csi::NodeGetInfoResponse> {
        Ok(Response::new(csi::NodeGetInfoResponse {
            node_id: self.name.clone(),
            ..Default::default()
        }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<csi::NodeStageVolumeRequest>,
    ) -> Reply<csi::NodeStageVolumeResponse> {
        let request = request.into_inner();
        let place = mounts::place("the staging path", &request.staging_target_path)?;
        let action = Action::Mount(Capability::new(request.volume_capability.as_ref())?.options);
        Order { volume: request.volume_id, place, action }.send(&self.mounter).await?;
        Ok(Response::new(csi::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<csi::NodeUnstageVolumeRequest>,
    ) -> Reply<csi::NodeUnstageVolumeResponse> {
        let request = request.into_inner();
        let place = mounts::place("the staging path", &request.staging_target_path)?;
        Order { volume: request.volume_id, place, action: Action::Unmount }
            .send(&self.mounter)
            .await?;
        Ok(Response::new(csi::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<csi::NodePublishVolumeRequest>,
    ) -> Reply<csi::NodePublishVolumeResponse> {
        let request = request.into_inner();
        self.calls
            .run(
                "NodePublishVolume",
                request.target_path.clone(),
                publish(self.mounter.clone(), request),
            )
            .await?;
        Ok(Response::new(csi::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Reply<csi::NodeUnpublishVolumeResponse> {
        let request = request.into_inner();
        let target = mounts::place("the target path", &request.target_path)?;
        self.calls
            .run(
                "NodeUnpublishVolume",
                request.target_path,
                unpublish(request.volume_id.parse()?, target),
            )
            .await?;
        Ok(Response::new(csi::NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<csi::NodeGetVolumeStatsRequest>,
    ) -> Reply<csi::NodeGetVolumeStatsResponse> {
        let request = request.into_inner();
        if request.volume_path.is_empty() {
            return Err(missing("the volume path"));
        }
        let (volume, absent) =
            (request.volume_id.parse()?, || Status::not_found("the volume is not mounted there"));
        let place = mounts::place("", &request.volume_path).map_err(|_| absent())?;
        mounts::find(&volume, &place, Code::NotFound)?.ok_or_else(absent)?;
        let found =
            mounts::at(&place, |top: &Path| top.metadata().and(Ok(rustix::fs::statvfs(top)?)))
                .await;
        let message =
            found.as_ref().map_or_else(Status::message, |_| "the mount answers").to_owned();
        Ok(Response::new(csi::NodeGetVolumeStatsResponse {
            volume_condition: Some(csi::VolumeCondition { abnormal: found.is_err(), message }),
            usage: found.as_ref().map(usage).unwrap_or_default(),
        }))
    }

    async fn node_expand_volume(
        &self,
        _: Request<csi::NodeExpandVolumeRequest>,
    ) -> Reply<csi::NodeExpandVolumeResponse> {
        not_offered()
    }
}
