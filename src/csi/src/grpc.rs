//! Serves gRPC calls that have one request and one reply, as all of CSI do.
//!
//! It uses h2 directly. tonic's server needs hyper with HTTP/2, which cargo would then build into the other programs too.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use prost::Message;
use tokio::net::{UnixListener, UnixStream};
use tonic::Status;

use crate::calls::{Reply, internal, not_offered};
use crate::identity;

/// The usual limit of gRPC.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// What a socket offers beside the [`identity`].
pub trait Methods: Send + Sync + 'static {
    /// Takes and returns an encoded message.
    fn call(&self, path: &str, request: &[u8]) -> impl Future<Output = Reply<Vec<u8>>> + Send;
}

pub fn decode<T: Message + Default>(request: &[u8]) -> Reply<T> {
    T::decode(request).map_err(internal)
}

/// Returns only if the listener fails.
pub async fn serve(listener: UnixListener, service: impl Methods) -> std::io::Result<()> {
    let service = Arc::new(service);
    loop {
        let served = serve_connection(listener.accept().await?.0, Arc::clone(&service));
        tokio::spawn(async {
            if let Err(error) = served.await {
                tracing::debug!(%error, "a connection has ended");
            }
        });
    }
}

async fn serve_connection(stream: UnixStream, service: Arc<impl Methods>) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some((request, mut caller)) = connection.accept().await.transpose()? {
        let service = Arc::clone(&service);
        tokio::spawn(async move {
            tokio::select! {
                reply = answer(&*service, request) => {
                    if let Err(error) = send(caller, reply) {
                        tracing::debug!(%error, "a reply was not sent");
                    }
                }
                // The caller has given up, as it does at its deadline.
                _ = poll_fn(|context| caller.poll_reset(context)) => {}
            }
        });
    }
    Ok(())
}

async fn answer(service: &impl Methods, request: Request<RecvStream>) -> Reply<Vec<u8>> {
    let ((head, mut body), mut bytes) = (request.into_parts(), Vec::new());
    let path = head.uri.path();
    // Other services, such as reflection, have requests that do not end.
    if !path.starts_with("/csi.v1.") {
        return not_offered();
    }
    while let Some(part) = body.data().await.transpose().map_err(internal)? {
        if bytes.len() + part.len() > REQUEST_BYTES_MAX {
            return Err(Status::resource_exhausted("the request is too large"));
        }
        bytes.extend_from_slice(&part);
        body.flow_control().release_capacity(part.len()).map_err(internal)?;
    }
    let message = match bytes.split_first_chunk::<5>() {
        Some(([0, length @ ..], rest)) if u32::from_be_bytes(*length) as usize == rest.len() => {
            rest
        }
        Some(([1, ..], _)) => return Err(Status::unimplemented("compression is not offered")),
        _ => return Err(Status::internal("the request is not one whole message")),
    };
    match identity::call(path) {
        Some(reply) => Ok(reply),
        None => service.call(path, message).await,
    }
}

fn send(mut caller: SendResponse<Bytes>, reply: Reply<Vec<u8>>) -> anyhow::Result<()> {
    let message = match reply {
        Ok(message) => message,
        Err(status) => return Ok(caller.send_response(status.into_http(), true).map(drop)?),
    };
    let head = Response::builder().header(CONTENT_TYPE, "application/grpc").body(())?;
    let length = u32::try_from(message.len())?.to_be_bytes();
    let mut body = caller.send_response(head, false)?;
    body.send_data([&[0][..], &length, &message].concat().into(), false)?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    Ok(body.send_trailers(trailers)?)
}

#[cfg(test)]
#[path = "../tests/client/mod.rs"]
mod client;

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::capability::Capability;
    use crate::{messages, node};

    async fn call(path: &str, body: &[u8]) -> Result<Vec<u8>, Code> {
        let (ours, theirs) = UnixStream::pair().unwrap();
        tokio::spawn(serve_connection(theirs, Arc::new(node::Service::new("n".into(), "".into()))));
        client::call(ours, path, body.to_vec()).await
    }

    #[tokio::test]
    async fn replies_have_the_bytes_that_kubernetes_expects() {
        for (path, expected) in [
            ("Identity/Probe", &[10, 2, 8, 1][..]),
            ("Identity/GetPluginCapabilities", &[10, 4, 10, 2, 8, 1, 10, 4, 18, 2, 8, 1]),
            ("Node/NodeGetInfo", &[10, 1, b'n']),
            (
                "Node/NodeGetCapabilities",
                &[1, 2, 4, 6].map(|kind| [10, 4, 10, 2, 8, kind]).concat(),
            ),
        ] {
            assert_eq!(call(path, &[0; 5]).await.unwrap(), expected, "{path}");
        }
    }

    #[test]
    fn a_request_is_read_without_its_unknown_fields() {
        let bytes = b"\x0a\x01v\x1a\x01s\x22\x01t\x2a\x0d\x12\x07\x12\x02ro\x1a\x017\x1a\x02\x08\x05\x30\x01\x3a\x03\x0a\x01k";
        let request: messages::NodePublishVolumeRequest = decode(bytes).unwrap();
        assert_eq!(
            [request.volume_id, request.staging_target_path, request.target_path],
            ["v", "s", "t"]
        );
        let wanted = Capability::new(request.volume_capability.as_ref()).unwrap();
        assert_eq!((request.readonly, wanted.is_read_only, wanted.group), (true, true, Some(7)));
        let block = decode(b"\x0a\x00\x1a\x02\x08\x05").unwrap();
        assert!(Capability::new(Some(&block)).is_err());
    }

    #[tokio::test]
    async fn unknown_methods_and_damaged_requests_are_refused() {
        for path in ["Node/NodeExpandVolume", "Identity/Other", "Controller/CreateVolume"] {
            assert_eq!(call(path, &[0; 5]).await, Err(Code::Unimplemented));
        }
        for (body, code) in [
            (&[][..], Code::Internal),
            (&[0, 0, 0, 0, 1], Code::Internal),
            (&[0, 0, 0, 0, 1, 10], Code::Internal),
            (&[1, 0, 0, 0, 0], Code::Unimplemented),
            (&vec![0; REQUEST_BYTES_MAX + 1], Code::ResourceExhausted),
        ] {
            assert_eq!(call("Node/NodeStageVolume", body).await, Err(code));
        }
    }
}
