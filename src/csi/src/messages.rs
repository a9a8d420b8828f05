//! The messages of the Container Storage Interface, version 1, with only the fields that the driver uses.
//!
//! Others, such as secrets, are skipped when a request is read. An empty message is `()`, and a member of a `oneof` is
//! an optional field, which is the same on the wire.

use prost::{Enumeration, Message};

pub type Parameters = std::collections::HashMap<String, String>;

#[derive(Message)]
pub struct GetPluginInfoResponse {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub vendor_version: String,
}

#[derive(Message)]
pub struct GetPluginCapabilitiesResponse {
    #[prost(message, repeated, tag = 1)]
    pub capabilities: Vec<PluginCapability>,
}

#[derive(Message)]
pub struct PluginCapability {
    #[prost(message, tag = 1)]
    pub service: Option<Offer>,
    #[prost(message, tag = 2)]
    pub volume_expansion: Option<Offer>,
}

#[derive(Message)]
pub struct ProbeResponse {
    #[prost(message, tag = 1)]
    pub ready: Option<bool>,
}

/// The controller and the node answer in the same form.
#[derive(Message)]
pub struct CapabilitiesResponse {
    #[prost(message, repeated, tag = 1)]
    pub capabilities: Vec<ServiceCapability>,
}

#[derive(Message)]
pub struct ServiceCapability {
    #[prost(message, tag = 1)]
    pub rpc: Option<Offer>,
}

/// Names one feature, by a number whose meaning depends on the field that holds it.
#[derive(Message)]
pub struct Offer {
    #[prost(int32, tag = 1)]
    pub r#type: i32,
}

#[derive(Message)]
pub struct VolumeCapability {
    #[prost(message, tag = 2)]
    pub mount: Option<MountVolume>,
    #[prost(message, tag = 3)]
    pub access_mode: Option<AccessMode>,
}

#[derive(Message)]
pub struct MountVolume {
    #[prost(string, tag = 1)]
    pub fs_type: String,
    #[prost(string, repeated, tag = 2)]
    pub mount_flags: Vec<String>,
    #[prost(string, tag = 3)]
    pub volume_mount_group: String,
}

#[derive(Message)]
pub struct AccessMode {
    #[prost(enumeration = "Mode", tag = 1)]
    pub mode: i32,
}

#[derive(PartialEq, Message)]
pub struct CapacityRange {
    #[prost(int64, tag = 1)]
    pub required_bytes: i64,
    #[prost(int64, tag = 2)]
    pub limit_bytes: i64,
}

#[derive(PartialEq, Message)]
pub struct VolumeContentSource {
    #[prost(message, tag = 1)]
    pub snapshot: Option<SnapshotSource>,
}

#[derive(PartialEq, Message)]
pub struct SnapshotSource {
    #[prost(string, tag = 1)]
    pub snapshot_id: String,
}

#[derive(PartialEq, Message)]
pub struct Volume {
    #[prost(int64, tag = 1)]
    pub capacity_bytes: i64,
    #[prost(string, tag = 2)]
    pub volume_id: String,
    #[prost(message, tag = 4)]
    pub content_source: Option<VolumeContentSource>,
}

#[derive(Message)]
pub struct CreateVolumeRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(message, tag = 2)]
    pub capacity_range: Option<CapacityRange>,
    #[prost(message, repeated, tag = 3)]
    pub volume_capabilities: Vec<VolumeCapability>,
    #[prost(map = "string, string", tag = 4)]
    pub parameters: Parameters,
    #[prost(message, tag = 6)]
    pub volume_content_source: Option<VolumeContentSource>,
    #[prost(map = "string, string", tag = 8)]
    pub mutable_parameters: Parameters,
}

#[derive(Message)]
pub struct CreateVolumeResponse {
    #[prost(message, tag = 1)]
    pub volume: Option<Volume>,
}

#[derive(Message)]
pub struct DeleteVolumeRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
}

#[derive(Message)]
pub struct ControllerExpandVolumeRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(message, tag = 2)]
    pub capacity_range: Option<CapacityRange>,
}

#[derive(Message)]
pub struct ControllerExpandVolumeResponse {
    #[prost(int64, tag = 1)]
    pub capacity_bytes: i64,
    #[prost(bool, tag = 2)]
    pub node_expansion_required: bool,
}

#[derive(Message)]
pub struct ValidateVolumeCapabilitiesRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(message, repeated, tag = 3)]
    pub volume_capabilities: Vec<VolumeCapability>,
}

#[derive(Message)]
pub struct ValidateVolumeCapabilitiesResponse {
    #[prost(message, tag = 1)]
    pub confirmed: Option<Confirmed>,
    #[prost(string, tag = 2)]
    pub message: String,
}

#[derive(Message)]
pub struct Confirmed {
    #[prost(message, repeated, tag = 2)]
    pub volume_capabilities: Vec<VolumeCapability>,
}

#[derive(PartialEq, Message)]
pub struct Snapshot {
    #[prost(int64, tag = 1)]
    pub size_bytes: i64,
    #[prost(string, tag = 2)]
    pub snapshot_id: String,
    #[prost(string, tag = 3)]
    pub source_volume_id: String,
    #[prost(message, tag = 4)]
    pub creation_time: Option<Timestamp>,
    #[prost(bool, tag = 5)]
    pub ready_to_use: bool,
}

#[derive(PartialEq, Message)]
pub struct Timestamp {
    #[prost(int64, tag = 1)]
    pub seconds: i64,
    #[prost(int32, tag = 2)]
    pub nanos: i32,
}

#[derive(Message)]
pub struct CreateSnapshotRequest {
    #[prost(string, tag = 1)]
    pub source_volume_id: String,
    #[prost(string, tag = 2)]
    pub name: String,
    #[prost(map = "string, string", tag = 4)]
    pub parameters: Parameters,
}

#[derive(Message)]
pub struct CreateSnapshotResponse {
    #[prost(message, tag = 1)]
    pub snapshot: Option<Snapshot>,
}

#[derive(Message)]
pub struct DeleteSnapshotRequest {
    #[prost(string, tag = 1)]
    pub snapshot_id: String,
}

#[derive(Message)]
pub struct ListSnapshotsRequest {
    #[prost(int32, tag = 1)]
    pub max_entries: i32,
    #[prost(string, tag = 2)]
    pub starting_token: String,
    #[prost(string, tag = 3)]
    pub source_volume_id: String,
    #[prost(string, tag = 4)]
    pub snapshot_id: String,
}

#[derive(Message)]
pub struct ListSnapshotsResponse {
    #[prost(message, repeated, tag = 1)]
    pub entries: Vec<SnapshotEntry>,
    #[prost(string, tag = 2)]
    pub next_token: String,
}

#[derive(Message)]
pub struct SnapshotEntry {
    #[prost(message, tag = 1)]
    pub snapshot: Option<Snapshot>,
}

#[derive(Message)]
pub struct NodeGetInfoResponse {
    #[prost(string, tag = 1)]
    pub node_id: String,
}

#[derive(Message)]
pub struct NodeStageVolumeRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 3)]
    pub staging_target_path: String,
    #[prost(message, tag = 4)]
    pub volume_capability: Option<VolumeCapability>,
}

#[derive(Message)]
pub struct NodeUnstageVolumeRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 2)]
    pub staging_target_path: String,
}

#[derive(Message)]
pub struct NodePublishVolumeRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 3)]
    pub staging_target_path: String,
    #[prost(string, tag = 4)]
    pub target_path: String,
    #[prost(message, tag = 5)]
    pub volume_capability: Option<VolumeCapability>,
    #[prost(bool, tag = 6)]
    pub readonly: bool,
}

#[derive(Message)]
pub struct NodeUnpublishVolumeRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 2)]
    pub target_path: String,
}

#[derive(Message)]
pub struct NodeGetVolumeStatsRequest {
    #[prost(string, tag = 1)]
    pub volume_id: String,
    #[prost(string, tag = 2)]
    pub volume_path: String,
}

#[derive(PartialEq, Message)]
pub struct NodeGetVolumeStatsResponse {
    #[prost(message, repeated, tag = 1)]
    pub usage: Vec<VolumeUsage>,
    #[prost(message, tag = 2)]
    pub volume_condition: Option<VolumeCondition>,
}

#[derive(PartialEq, Message)]
pub struct VolumeUsage {
    #[prost(int64, tag = 1)]
    pub available: i64,
    #[prost(int64, tag = 2)]
    pub total: i64,
    #[prost(int64, tag = 3)]
    pub used: i64,
    #[prost(int32, tag = 4)]
    pub unit: i32,
}

#[derive(PartialEq, Message)]
pub struct VolumeCondition {
    #[prost(bool, tag = 1)]
    pub abnormal: bool,
    #[prost(string, tag = 2)]
    pub message: String,
}

impl CapabilitiesResponse {
    pub fn new(offered: &[i32]) -> CapabilitiesResponse {
        let wrap = |kind: &i32| ServiceCapability { rpc: Some(Offer { r#type: *kind }) };
        CapabilitiesResponse { capabilities: offered.iter().map(wrap).collect() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Enumeration)]
pub enum Mode {
    Unknown = 0,
    SingleNodeWriter = 1,
    SingleNodeReaderOnly = 2,
    MultiNodeReaderOnly = 3,
    MultiNodeSingleWriter = 4,
    MultiNodeMultiWriter = 5,
    SingleNodeSingleWriter = 6,
    SingleNodeMultiWriter = 7,
}

pub enum PluginService {
    ControllerService = 1,
}

pub enum Expansion {
    Online = 1,
}

pub enum ControllerRpc {
    CreateDeleteVolume = 1,
    CreateDeleteSnapshot = 5,
    ListSnapshots = 6,
    ExpandVolume = 9,
}

pub enum NodeRpc {
    StageUnstageVolume = 1,
    GetVolumeStats = 2,
    VolumeCondition = 4,
    VolumeMountGroup = 6,
}

pub enum Unit {
    Bytes = 1,
    Inodes = 2,
}
