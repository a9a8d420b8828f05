//! What surrounds the messages on a connection: the handshake, tarpc's envelope and data frames.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use data_encoding::HEXLOWER;
use futures::SinkExt;
use ministry_types::format::FeatureLevel;
use ministry_types::{ClusterId, NodeId, StoresId};
use ministry_wire::codec::control_transport;
use ministry_wire::data::{Frame, FrameCodec, checksums};
use ministry_wire::hello::{
    self, Hello, HelloReply, PeerIdentity, Refusal, RefusalKind, Service, Subject, Welcome,
};
use ministry_wire::trace::TraceId;
use ministry_wire::versions::WireVersions;
use serde::Serialize;
use tarpc::{ClientMessage, Request, Response, ServerError};
use tokio::io::AsyncReadExt;
use tokio_util::codec::{Decoder, Encoder};

use crate::release::Release;

const FILE: &str = "frames.txt";
const CLUSTER: ClusterId = ClusterId([7; 16]);
const NODE: NodeId = NodeId([9; 32]);
const STORES: Option<StoresId> = Some(StoresId([5; 16]));

fn line(name: impl Debug, bytes: &[u8]) -> String {
    format!("{name:?} {}", HEXLOWER.encode(bytes))
}

async fn handshakes(lines: &mut BTreeSet<String>) {
    for service in Service::ALL {
        let sent = Hello {
            host: Some("host".into()),
            versions: WireVersions { min: 33, max: 300 },
            level: FeatureLevel(4),
            cluster: Some(CLUSTER),
            service,
            node: Some(NODE),
            claimed: Some(PeerIdentity { cluster: CLUSTER, subject: Subject::Node(NODE) }),
            stores: STORES,
            software: "software".into(),
        };
        let mut bytes = Vec::new();
        hello::write_hello(&mut bytes, &sent).await.unwrap();
        assert_eq!(hello::read_hello(&mut &bytes[..]).await.unwrap(), sent);
        lines.insert(line(("hello", service), &bytes));
    }
    let welcome = HelloReply::Welcome(Welcome {
        wire_version: 33,
        cluster: CLUSTER,
        node: NODE,
        software: "software".into(),
        feature_level: 4,
        stores: STORES,
    });
    let mut bytes = Vec::new();
    hello::write_reply(&mut bytes, &welcome).await.unwrap();
    assert_eq!(hello::read_reply(&mut &bytes[..]).await.unwrap(), welcome);
    lines.insert(line("welcome", &bytes));
    for number in 1..=u8::MAX {
        let refusal = Refusal::new(RefusalKind::Other(number), "text");
        let (mut bytes, sent) = (Vec::new(), HelloReply::Refused { wire_version: 33, refusal });
        hello::write_reply(&mut bytes, &sent).await.unwrap();
        let read = hello::read_reply(&mut &bytes[..]).await.unwrap();
        let HelloReply::Refused { refusal, .. } = read else { panic!("{read:?}") };
        if refusal.kind != RefusalKind::Other(number) {
            lines.insert(line(("refusal", refusal.kind.name()), &bytes));
        }
    }
}

async fn control_frame(message: impl Serialize) -> Vec<u8> {
    let ((near, mut far), mut bytes) = (tokio::io::duplex(4096), Vec::new());
    let mut transport = Box::pin(control_transport::<_, (), _>(near));
    transport.send(message).await.unwrap();
    drop(transport);
    far.read_to_end(&mut bytes).await.unwrap();
    bytes
}

async fn envelopes(lines: &mut BTreeSet<String>) {
    let mut context = tarpc::context::current();
    // The time that is left is sent, and here it is none.
    (context.deadline, context.trace_context) = (Instant::now(), Default::default());
    TraceId(0x1234_5678.try_into().unwrap()).attach(&mut context);
    let request = ClientMessage::Request(Request { context, id: 300, message: "request" });
    lines.insert(line("request", &control_frame(request).await));
    let trace_context = context.trace_context;
    let cancel = ClientMessage::<()>::Cancel { trace_context, request_id: 300 };
    lines.insert(line("cancel", &control_frame(cancel).await));
    let error = ServerError::new(std::io::ErrorKind::WouldBlock, "detail".into());
    for (name, message) in [("reply", Ok("reply")), ("error", Err(error))] {
        lines.insert(line(name, &control_frame(Response { request_id: 300, message }).await));
    }
}

fn data(lines: &mut BTreeSet<String>) {
    let (mut codec, mut bytes) = (FrameCodec::<Vec<u32>, Vec<u32>>::default(), BytesMut::new());
    // The payload crosses the border of a block.
    let payload = Bytes::from("the payload");
    let frame = Frame { header: checksums(4090, &payload), payload };
    codec.encode(frame.clone(), &mut bytes).unwrap();
    lines.insert(line("data", &bytes));
    assert_eq!(codec.decode(&mut bytes).unwrap(), Some(frame));
}

async fn frames() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    handshakes(&mut lines).await;
    envelopes(&mut lines).await;
    data(&mut lines);
    lines
}

#[tokio::test]
async fn handshakes_envelopes_and_data_frames_keep_their_bytes() {
    let present = frames().await;
    Release::last().assert_kept(FILE, &present);
}

#[tokio::test]
#[ignore = "for a new release"]
async fn write_fixture() {
    Release::next().write_lines(FILE, &frames().await);
}
