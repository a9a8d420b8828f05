//! The controller service: checks the requests about [`volumes`] and [`snapshots`].

mod cluster;
mod snapshots;
mod volumes;

use std::path::PathBuf;
use std::sync::Arc;

use prost::Message;
use tonic::{Code, Status};

use self::cluster::Cluster;
use self::volumes::Capacity;
use crate::calls::{Calls, Reply, missing, not_offered};
use crate::capability::Capability;
use crate::grpc::{Methods, decode};
use crate::messages::{self as csi, ControllerRpc, Parameters};
use crate::names::{Name, Root, SnapshotId, VolumeId};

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
    match &given.snapshot {
        Some(snapshot) => snapshot.snapshot_id.parse(),
        _ => Err(Status::invalid_argument("only a snapshot can be the source of a volume")),
    }
}

/// What does not exist counts as deleted.
fn deleted(result: Result<(), Status>) -> Reply<()> {
    match result {
        Err(error) if error.code() != Code::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl Methods for Service {
    async fn call(&self, path: &str, request: &[u8]) -> Reply<Vec<u8>> {
        Ok(match path.strip_prefix("/csi.v1.Controller/").unwrap_or_default() {
            "ControllerGetCapabilities" => {
                let offered = [
                    ControllerRpc::CreateDeleteVolume,
                    ControllerRpc::ExpandVolume,
                    ControllerRpc::CreateDeleteSnapshot,
                    ControllerRpc::ListSnapshots,
                ];
                csi::CapabilitiesResponse::new(&offered.map(|kind| kind as i32)).encode_to_vec()
            }
            "CreateVolume" => self.create_volume(decode(request)?).await?.encode_to_vec(),
            "DeleteVolume" => self.delete_volume(decode(request)?).await?.encode_to_vec(),
            "ControllerExpandVolume" => {
                self.controller_expand_volume(decode(request)?).await?.encode_to_vec()
            }
            "ValidateVolumeCapabilities" => {
                self.validate_volume_capabilities(decode(request)?).await?.encode_to_vec()
            }
            "CreateSnapshot" => self.create_snapshot(decode(request)?).await?.encode_to_vec(),
            "DeleteSnapshot" => self.delete_snapshot(decode(request)?).await?.encode_to_vec(),
            "ListSnapshots" => self.list_snapshots(decode(request)?).await?.encode_to_vec(),
            _ => return not_offered(),
        })
    }
}

impl Service {
    async fn create_volume(
        &self,
        request: csi::CreateVolumeRequest,
    ) -> Reply<csi::CreateVolumeResponse> {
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
        let volume = csi::Volume { capacity_bytes, volume_id, content_source };
        Ok(csi::CreateVolumeResponse { volume: Some(volume) })
    }

    async fn delete_volume(&self, request: csi::DeleteVolumeRequest) -> Reply<()> {
        let (id, cluster) = (request.volume_id, Arc::clone(&self.cluster));
        let work = async {
            self.calls.run("DeleteVolume", id.clone(), volumes::delete(cluster, id.parse()?)).await
        };
        deleted(work.await)
    }

    async fn controller_expand_volume(
        &self,
        request: csi::ControllerExpandVolumeRequest,
    ) -> Reply<csi::ControllerExpandVolumeResponse> {
        let range = request.capacity_range.filter(|range| *range != csi::CapacityRange::default());
        let capacity = Capacity::new(range.ok_or_else(|| missing("the capacity"))?)?;
        let work = volumes::expand(Arc::clone(&self.cluster), request.volume_id.parse()?, capacity);
        let capacity_bytes =
            self.calls.run("ControllerExpandVolume", request.volume_id, work).await?;
        Ok(csi::ControllerExpandVolumeResponse { capacity_bytes, node_expansion_required: false })
    }

    async fn validate_volume_capabilities(
        &self,
        request: csi::ValidateVolumeCapabilitiesRequest,
    ) -> Reply<csi::ValidateVolumeCapabilitiesResponse> {
        let csi::ValidateVolumeCapabilitiesRequest { volume_id, volume_capabilities } = request;
        volume_capabilities.first().ok_or_else(|| missing("the volume capability"))?;
        self.cluster.require(&volume_id.parse()?).await?;
        let mut response = csi::ValidateVolumeCapabilitiesResponse::default();
        match check_capabilities(&volume_capabilities) {
            Ok(()) => {
                response.confirmed.get_or_insert_default().volume_capabilities = volume_capabilities
            }
            Err(error) => response.message = error.message().to_owned(),
        }
        Ok(response)
    }

    async fn create_snapshot(
        &self,
        request: csi::CreateSnapshotRequest,
    ) -> Reply<csi::CreateSnapshotResponse> {
        check_parameters(&request.parameters, &[])?;
        let name = Name::new("the name", &request.name)?;
        let work =
            snapshots::create(Arc::clone(&self.cluster), request.source_volume_id.parse()?, name);
        let snapshot = Some(self.calls.run("CreateSnapshot", request.name, work).await?);
        Ok(csi::CreateSnapshotResponse { snapshot })
    }

    async fn delete_snapshot(&self, request: csi::DeleteSnapshotRequest) -> Reply<()> {
        let (id, cluster) = (request.snapshot_id, Arc::clone(&self.cluster));
        let work = async {
            self.calls
                .run("DeleteSnapshot", id.clone(), snapshots::delete(cluster, id.parse()?))
                .await
        };
        deleted(work.await)
    }

    async fn list_snapshots(
        &self,
        request: csi::ListSnapshotsRequest,
    ) -> Reply<csi::ListSnapshotsResponse> {
        snapshots::page(&self.cluster, request).await
    }
}
