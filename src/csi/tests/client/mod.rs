//! The calling side of gRPC.

use tokio::net::UnixStream;
use tonic::{Code, Status};

/// Sends `body` as it is, and returns the message of the reply.
pub async fn call(stream: UnixStream, path: &str, body: Vec<u8>) -> Result<Vec<u8>, Code> {
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let head = http::Request::post(format!("http://localhost/csi.v1.{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let mut sender = sender.ready().await.unwrap();
    let (reply, mut request) = sender.send_request(head.body(()).unwrap(), false).unwrap();
    request.send_data(body.into(), true).unwrap();
    let ((head, mut reply), mut bytes) = (reply.await.unwrap().into_parts(), Vec::new());
    assert_eq!(head.headers["content-type"], "application/grpc");
    if let Some(error) = Status::from_header_map(&head.headers) {
        println!("{path}: {}", error.message());
        return Err(error.code());
    }
    while let Some(part) = reply.data().await.transpose().unwrap() {
        reply.flow_control().release_capacity(part.len()).unwrap();
        bytes.extend(part);
    }
    assert_eq!(reply.trailers().await.unwrap().unwrap()["grpc-status"], "0");
    let message = bytes.split_off(5);
    assert_eq!(bytes, prefix(&message));
    Ok(message)
}

/// Returns what precedes a message that is not compressed.
pub fn prefix(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes()].concat()
}
