//! The controller service: checks the requests about [`volumes`] and [`snapshots`].

mod cluster;
mod snapshots;
mod volumes;

use std::path::PathBuf;
use std::sync::Arc;

use bpfman_csi::v1 as csi;
use csi::controller_service_capability::{Rpc, Type, rpc};
use tonic::{Code, Request, Response, Status};

use self::cluster::Cluster;
use self::volumes::Capacity;
use crate::calls::{Calls, Reply, missing, not_offered};
use crate::capability::Capability;
use crate::names::{Name, Root, SnapshotId, VolumeId};

type Parameters = std::collections::HashMap<String, String>;

pub struct Service {
    cluster: Arc<Cluster>,
    calls: Calls,
}

impl Service {
    pub fn new(admin: PathBuf, root: Root) -> anyhow::Result<Service> {
        Ok(Service { cluster: Arc::new(Cluster::new(admin, root)?), calls: Calls::default() })
    }
}

/// The sidecars add parameters of their own.
fn check_parameters(given: &Parameters, known: &[&str]) -> Result<(), Status> {
    match given
        .keys()
        .find(|key| !known.contains(&key.as_str()) && !key.starts_with("csi.storage.k8s.io/"))
    {
        Some(key) => {
            Err(Status::invalid_argument(format!("the parameter {key:?} is not one of {known:?}")))
        }
        None => Ok(()),
    }
}

fn check_capabilities(all: &[csi::VolumeCapability]) -> Result<(), Status> {
    all.iter().try_for_each(|one| Capability::new(Some(one)).map(drop))
}

fn source(given: &csi::VolumeContentSource) -> Result<SnapshotId, Status> {
    match &given.r#type {
        Some(csi::volume_content_source::Type::Snapshot(snapshot)) => snapshot.snapshot_id.parse(),
        _ => Err(Status::invalid_argument("only a snapshot can be the source of a volume")),
    }
}

/// What does not exist counts as deleted.
fn deleted<T: Default>(result: Result<(), Status>) -> Reply<T> {
    match result {
        Err(error) if error.code() != Code::NotFound => Err(error),
        _ => Ok(Response::new(T::default())),
    }
}

#[tonic::async_trait]
impl csi::controller_server::Controller for Service {
    async fn controller_get_capabilities(
        &self,
        _: Request<csi::ControllerGetCapabilitiesRequest>,
    ) -> Reply<csi::ControllerGetCapabilitiesResponse> {
        let offered = [
            rpc::Type::CreateDeleteVolume,
            rpc::Type::ExpandVolume,
            rpc::Type::CreateDeleteSnapshot,
            rpc::Type::ListSnapshots,
        ];
        let wrap = |kind: rpc::Type| csi::ControllerServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: kind.into() })),
        };
        Ok(Response::new(csi::ControllerGetCapabilitiesResponse {
            capabilities: offered.map(wrap).into(),
        }))
    }

    async fn create_volume(
        &self,
        request: Request<csi::CreateVolumeRequest>,
    ) -> Reply<csi::CreateVolumeResponse> {
        let request = request.into_inner();
        request.volume_capabilities.first().ok_or_else(|| missing("the volume capability"))?;
        check_capabilities(&request.volume_capabilities)?;
        check_parameters(&request.parameters, &["directory"])?;
        check_parameters(&request.mutable_parameters, &[])?;
        let directory = request.parameters.get("directory").map_or("", String::as_str);
        let id = VolumeId {
            name: Name::new("the name", &request.name)?,
            directory: Name::new("the parameter \"directory\"", directory)?,
        };
        let capacity = Capacity::new(request.capacity_range.unwrap_or_default())?;
        let (volume_id, content_source) = (id.to_string(), request.volume_content_source);
        let work = volumes::create(
            Arc::clone(&self.cluster),
            id,
            capacity,
            content_source.as_ref().map(source).transpose()?,
        );
        let capacity_bytes = self.calls.run("CreateVolume", volume_id.clone(), work).await?;
        let volume =
            csi::Volume { capacity_bytes, volume_id, content_source, ..Default::default() };
        Ok(Response::new(csi::CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn delete_volume(
        &self,
        request: Request<csi::DeleteVolumeRequest>,
    ) -> Reply<csi::DeleteVolumeResponse> {
        let (id, cluster) = (request.into_inner().volume_id, Arc::clone(&self.cluster));
        let work = async {
            self.calls.run("DeleteVolume", id.clone(), volumes::delete(cluster, id.parse()?)).await
        };
        deleted(work.await)
    }

    async fn controller_expand_volume(
        &self,
        request: Request<csi::ControllerExpandVolumeRequest>,
    ) -> Reply<csi::ControllerExpandVolumeResponse> {
        let request = request.into_inner();
        let range = request.capacity_range.filter(|range| *range != csi::CapacityRange::default());
        let capacity = Capacity::new(range.ok_or_else(|| missing("the capacity"))?)?;
        let work = volumes::expand(Arc::clone(&self.cluster), request.volume_id.parse()?, capacity);
        let capacity_bytes =
            self.calls.run("ControllerExpandVolume", request.volume_id, work).await?;
        Ok(Response::new(csi::ControllerExpandVolumeResponse {
            capacity_bytes,
            node_expansion_required: false,
        }))
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<csi::ValidateVolumeCapabilitiesRequest>,
    ) -> Reply<csi::ValidateVolumeCapabilitiesResponse> {
        let csi::ValidateVolumeCapabilitiesRequest { volume_id, volume_capabilities, .. } =
            request.into_inner();
        volume_capabilities.first().ok_or_else(|| missing("the volume capability"))?;
        self.cluster.require(&volume_id.parse()?).await?;
        let mut response = csi::ValidateVolumeCapabilitiesResponse::default();
        match check_capabilities(&volume_capabilities) {
            Ok(()) => {
                response.confirmed.get_or_insert_default().volume_capabilities = volume_capabilities
            }
            Err(error) => response.message = error.message().to_owned(),
        }
        Ok(Response::new(response))
    }

    async fn create_snapshot(
        &self,
        request: Request<csi::CreateSnapshotRequest>,
    ) -> Reply<csi::CreateSnapshotResponse> {
        let request = request.into_inner();
        check_parameters(&request.parameters, &[])?;
        let name = Name::new("the name", &request.name)?;
        let work =
            snapshots::create(Arc::clone(&self.cluster), request.source_volume_id.parse()?, name);
        let snapshot = Some(self.calls.run("CreateSnapshot", request.name, work).await?);
        Ok(Response::new(csi::CreateSnapshotResponse { snapshot }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<csi::DeleteSnapshotRequest>,
    ) -> Reply<csi::DeleteSnapshotResponse> {
        let (id, cluster) = (request.into_inner().snapshot_id, Arc::clone(&self.cluster));
        let work = async {
            self.calls
                .run("DeleteSnapshot", id.clone(), snapshots::delete(cluster, id.parse()?))
                .await
        };
        deleted(work.await)
    }

    async fn list_snapshots(
        &self,
        request: Request<csi::ListSnapshotsRequest>,
    ) -> Reply<csi::ListSnapshotsResponse> {
        snapshots::page(&self.cluster, request.into_inner()).await.map(Response::new)
    }

    async fn controller_publish_volume(
        &self,
        _: Request<csi::ControllerPublishVolumeRequest>,
    ) -> Reply<csi::ControllerPublishVolumeResponse> {
        not_offered()
    }

    async fn controller_unpublish_volume(
        &self,
        _: Request<csi::ControllerUnpublishVolumeRequest>,
    ) -> Reply<csi::ControllerUnpublishVolumeResponse> {
        not_offered()
    }

    async fn list_volumes(
        &self,
        _: Request<csi::ListVolumesRequest>,
    ) -> Reply<csi::ListVolumesResponse> {
        not_offered()
    }

    async fn get_capacity(
        &self,
        _: Request<csi::GetCapacityRequest>,
    ) -> Reply<csi::GetCapacityResponse> {
        not_offered()
    }

    async fn controller_get_volume(
        &self,
        _: Request<csi::ControllerGetVolumeRequest>,
    ) -> Reply<csi::ControllerGetVolumeResponse> {
        not_offered()
    }

    async fn controller_modify_volume(
        &self,
        _: Request<csi::ControllerModifyVolumeRequest>,
    ) -> Reply<csi::ControllerModifyVolumeResponse> {
        not_offered()
    }
}
