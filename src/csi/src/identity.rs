//! The identity service, which tells Kubernetes what this driver is.

use prost::Message;

use crate::messages::{self as csi, Expansion, Offer, PluginCapability, PluginService};

/// The name in manifests.
const NAME: &str = "csi.ministry";

/// Returns the encoded reply, if the method is one of this service.
pub fn call(path: &str) -> Option<Vec<u8>> {
    Some(match path.strip_prefix("/csi.v1.Identity/")? {
        "GetPluginInfo" => {
            let (name, vendor_version) = (NAME.into(), env!("CARGO_PKG_VERSION").into());
            csi::GetPluginInfoResponse { name, vendor_version }.encode_to_vec()
        }
        "GetPluginCapabilities" => {
            let service = Some(Offer { r#type: PluginService::ControllerService as i32 });
            let volume_expansion = Some(Offer { r#type: Expansion::Online as i32 });
            let capabilities = vec![
                PluginCapability { service, volume_expansion: None },
                PluginCapability { service: None, volume_expansion },
            ];
            csi::GetPluginCapabilitiesResponse { capabilities }.encode_to_vec()
        }
        // It does not ask the cluster, because a restart of the driver would not bring that back.
        "Probe" => csi::ProbeResponse { ready: Some(true) }.encode_to_vec(),
        _ => return None,
    })
}
