//! Tests of handshakes: which peers are accepted, and what both ends report otherwise.

use std::collections::BTreeSet;

use ministry_types::format::{FeatureLevel, WIRE_VERSION};
use ministry_types::limits::{CONNECT_TIMEOUT, CONNECTIONS_MAX, HANDSHAKES_MAX};
use ministry_types::{ClusterId, StoresId};
use ministry_wire::hello::{self, Hello, HelloReply, RefusalKind};
use ministry_wire::versions::WireVersions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::*;
use crate::join::PinnedAuthority;
use crate::security::{Accepted, anonymous_client, connect_tls};

fn hello(service: Service) -> Hello {
    Hello {
        host: None,
        versions: WireVersions::SUPPORTED,
        level: FeatureLevel::SUPPORTED,
        cluster: None,
        service,
        node: None,
        claimed: None,
        stores: None,
        software: "test".to_owned(),
    }
}

async fn refused(reply: Result<HelloReply, hello::HelloError>) -> hello::Refusal {
    match reply.unwrap() {
        HelloReply::Refused { refusal, .. } => refusal,
        HelloReply::Welcome(welcome) => panic!("welcome: {welcome:?}"),
    }
}

/// TLS settings without a client certificate.
async fn stranger(authority: &Authority, address: SocketAddr) -> BoxedStream {
    let verifier = Arc::new(PinnedAuthority { hash: authority.hash() });
    let config = Arc::new(anonymous_client(verifier).unwrap());
    let stream = TcpConnector.connect(address).await.unwrap();
    connect_tls(stream, config).await.unwrap().0
}

#[tokio::test]
async fn nodes_and_clients_come_in_and_each_end_knows_the_other() {
    let authority = cluster();
    let guests = Guests::default();
    let server = start(identity(&authority, Role::Node), Arc::new(guests.clone())).await;
    for (role, service) in [
        (Role::Node, Service::Raft),
        (Role::Node, Service::Data),
        (Role::Client, Service::Client),
        (Role::Client, Service::Data),
        (Role::Operator, Service::Admin),
    ] {
        let dialer = dialer(identity(&authority, role));
        let (mut stream, peer) =
            dialer.connect(server.address, Some(server.node), service).await.unwrap();
        assert_eq!(peer, server.security.peer());
        stream.write_all(b"to and fro").await.unwrap();
        let mut back = [0; 10];
        stream.read_exact(&mut back).await.unwrap();
        assert_eq!(&back, b"to and fro");
        assert_eq!(guests.seen.lock().last(), Some(&(Some(dialer.peer()), service)));
    }
}

#[tokio::test]
async fn a_node_of_another_cluster_is_refused_by_the_caller_and_both_say_so() {
    let (log, _guard) = Log::capture();
    let server = start(identity(&cluster(), Role::Node), Arc::new(Guests::default())).await;
    let dialer = dialer(identity(&cluster(), Role::Node));
    let error = dialer.connect(server.address, None, Service::Raft).await.unwrap_err();
    says(&error, "belongs to another cluster");
    log.server_said("different clusters").await;
}

#[tokio::test]
async fn a_certificate_of_another_cluster_is_refused_by_the_server_and_both_say_so() {
    let (log, _guard) = Log::capture();
    let (ours, theirs) = (cluster(), cluster());
    let guests = Guests::default();
    let server = start(identity(&ours, Role::Node), Arc::new(guests.clone())).await;
    // It trusts our authority, but another one signed its certificate.
    let key = PrivateKey::generate().unwrap();
    let signed = theirs.sign(key.public(), Role::Node, now(), CERTIFICATE_LIFETIME).unwrap();
    let foreign = Identity::new(key, &signed.pem, &ours.certificate_pem()).unwrap();
    let error = dialer(foreign).connect(server.address, None, Service::Raft).await.unwrap_err();
    assert_eq!(error.kind(), "wrong_cluster", "{error}");
    log.server_said("signed by another authority").await;
    assert!(guests.seen.lock().is_empty());
}

#[tokio::test]
async fn an_expired_certificate_of_a_caller_is_refused_and_both_say_so() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let guests = Guests::default();
    let server = start(identity(&authority, Role::Node), Arc::new(guests.clone())).await;
    let old = identity_at(&authority, Role::Node, now() - 30 * 24 * 3600);
    let error = dialer(old).connect(server.address, None, Service::Raft).await.unwrap_err();
    says(&error, "our certificate has expired");
    log.server_said("certificate has expired").await;
    assert!(guests.seen.lock().is_empty());
}

#[tokio::test]
async fn an_expired_certificate_of_a_node_is_refused_and_both_say_so() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let old = identity_at(&authority, Role::Node, now() - 30 * 24 * 3600);
    let server = start(old, Arc::new(Guests::default())).await;
    let dialer = dialer(identity(&authority, Role::Node));
    let error = dialer.connect(server.address, None, Service::Raft).await.unwrap_err();
    says(&error, "other end's certificate has expired");
    log.server_said("our certificate has expired").await;
}

#[tokio::test]
async fn a_role_at_a_door_that_is_not_for_it_is_refused_and_both_say_so() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let guests = Guests::default();
    let server = start(identity(&authority, Role::Node), Arc::new(guests.clone())).await;
    for (role, service) in [
        (Role::Client, Service::Raft),
        (Role::Client, Service::Node),
        (Role::Client, Service::Admin),
        (Role::Operator, Service::Raft),
        (Role::Operator, Service::Node),
    ] {
        let dialer = dialer(identity(&authority, role));
        let error = dialer.connect(server.address, None, service).await.unwrap_err();
        assert_eq!(error.kind(), RefusalKind::RoleNotAdmitted.name());
        says(&error, &format!("a {role} may not use service '{service}'"));
    }
    log.server_said("a client may not use service 'raft'").await;
    assert!(guests.seen.lock().is_empty());
}

#[tokio::test]
async fn without_a_certificate_only_the_join_door_opens_whatever_is_claimed() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let guests = Guests::default();
    let server = start(identity(&authority, Role::Node), Arc::new(guests.clone())).await;
    for service in Service::ALL.into_iter().filter(|service| *service != Service::Join) {
        let mut stream = stranger(&authority, server.address).await;
        let claimed = Some(server.security.peer());
        hello::write_hello(&mut stream, &Hello { claimed, ..hello(service) }).await.unwrap();
        let refusal = refused(hello::read_reply(&mut stream).await).await;
        assert_eq!(refusal.kind, RefusalKind::NoCertificate, "{service}");
    }
    log.server_said("needs a certificate").await;
    assert!(guests.seen.lock().is_empty());
    let mut stream = stranger(&authority, server.address).await;
    hello::write_hello(&mut stream, &hello(Service::Join)).await.unwrap();
    let reply = hello::read_reply(&mut stream).await.unwrap();
    assert!(matches!(reply, HelloReply::Welcome(_)), "{reply:?}");
}

#[tokio::test]
async fn another_wire_version_is_refused_with_ours_named_on_both_ends() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let server = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    let caller = Security::tls(identity(&authority, Role::Node)).unwrap();
    let newer = WireVersions { min: WIRE_VERSION + 1, max: WIRE_VERSION + 2 };
    let outdated = format!("{} at 127.0.0.1 to release", caller.peer().subject);
    let before_negotiation = WireVersions::only(26);
    let before_last_release = WireVersions::only(WireVersions::SUPPORTED.min - 1);
    for (versions, older) in
        [(newer, "this node"), (before_negotiation, &outdated), (before_last_release, &outdated)]
    {
        let stream = TcpConnector.connect(server.address).await.unwrap();
        let (mut stream, _) = caller.connect(stream).await.unwrap();
        hello::write_hello(&mut stream, &Hello { versions, ..hello(Service::Raft) }).await.unwrap();
        match hello::read_reply(&mut stream).await.unwrap() {
            HelloReply::Refused { wire_version, refusal } => {
                assert_eq!(wire_version, WIRE_VERSION);
                let ours = WireVersions::SUPPORTED;
                says(&refusal, &format!("{ours}, the caller {versions}: upgrade {older}"));
            }
            HelloReply::Welcome(welcome) => panic!("welcome: {welcome:?}"),
        }
    }
    log.server_said("wire version").await;
}

#[tokio::test]
async fn a_caller_that_is_limited_to_a_level_that_does_not_serve_is_refused() {
    let authority = cluster();
    let server = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    let caller = Security::tls(identity(&authority, Role::Client)).unwrap();
    let stream = TcpConnector.connect(server.address).await.unwrap();
    let (mut stream, _) = caller.connect(stream).await.unwrap();
    let limited = Hello { level: FeatureLevel(3), ..hello(Service::Client) };
    hello::write_hello(&mut stream, &limited).await.unwrap();
    match hello::read_reply(&mut stream).await.unwrap() {
        HelloReply::Refused { refusal, .. } => says(&refusal, "MINISTRY_MAX_LEVEL"),
        HelloReply::Welcome(welcome) => panic!("welcome: {welcome:?}"),
    }
}

#[tokio::test]
async fn plain_tcp_is_refused_and_logged() {
    let (log, _guard) = Log::capture();
    let server = start(identity(&cluster(), Role::Node), Arc::new(Guests::default())).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: ministry\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    timeout(SOON, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
    assert_eq!(answer.first(), Some(&0x15), "a TLS alert: {answer:02x?}");
    log.server_said("does not speak TLS").await;
}

#[tokio::test]
async fn callers_beyond_the_most_handshakes_wait_until_another_has_ended() {
    let authority = cluster();
    let server = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    let mut silent = Vec::new();
    for _ in 0..HANDSHAKES_MAX {
        silent.push(TcpStream::connect(server.address).await.unwrap());
    }
    let dialer = dialer(identity(&authority, Role::Node));
    let address = server.address;
    let mut coming =
        tokio::spawn(async move { dialer.connect(address, None, Service::Raft).await.map(drop) });
    timeout(CONNECT_TIMEOUT / 4, &mut coming).await.expect_err("all places are taken");
    silent.pop();
    timeout(CONNECT_TIMEOUT / 4, coming).await.expect("there is room").unwrap().unwrap();
}

#[tokio::test]
async fn strangers_that_say_nothing_do_not_shut_nodes_out() {
    let authority = cluster();
    let server = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    let dialer = dialer(identity(&authority, Role::Node));
    let address = server.address;
    let _known = dialer.connect(address, None, Service::Raft).await.unwrap();
    let mut silent = Vec::new();
    for _ in 0..2 * HANDSHAKES_MAX {
        let stranger = tokio::net::TcpSocket::new_v4().unwrap();
        stranger.bind(([127, 0, 0, 2], 0).into()).unwrap();
        silent.push(stranger.connect(address).await.unwrap());
    }
    let coming = dialer.connect(address, None, Service::Raft);
    timeout(CONNECT_TIMEOUT / 4, coming).await.expect("a place is kept").unwrap();
}

/// A listener for in-memory connections from the test.
struct Pipes(tokio::sync::Mutex<tokio::sync::mpsc::Receiver<BoxedStream>>);

impl Listener for Pipes {
    fn accept(&self) -> BoxFuture<'_, std::io::Result<(BoxedStream, SocketAddr)>> {
        let address = self.local_address();
        async move {
            match self.0.lock().await.recv().await {
                Some(stream) => Ok((stream, address?)),
                None => std::future::pending().await,
            }
        }
        .boxed()
    }

    fn local_address(&self) -> std::io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }
}

#[tokio::test]
async fn connections_beyond_the_most_are_closed_and_one_that_ends_makes_room() {
    let (log, _guard) = Log::capture();
    let peer = identity(&cluster(), Role::Node).peer();
    let security = Arc::new(Security::plain_for_simulation(peer));
    let (hand_in, pipes) = tokio::sync::mpsc::channel(1);
    let pipes = Pipes(tokio::sync::Mutex::new(pipes));
    let guests = Arc::new(Guests::default());
    let server = Server::new(pipes, security, Revocations::default(), guests);
    let _running = AbortOnDropHandle::new(tokio::spawn(server.run()));
    let come_in = async || {
        let (mut stream, other) = tokio::io::duplex(1 << 10);
        hand_in.send(Box::new(other)).await.unwrap();
        let hello = Hello { claimed: Some(peer), ..hello(Service::Raft) };
        hello::write_hello(&mut stream, &hello).await.ok()?;
        match hello::read_reply(&mut stream).await.ok()? {
            HelloReply::Welcome(_) => Some(stream),
            HelloReply::Refused { refusal, .. } => panic!("{refusal:?}"),
        }
    };
    let mut inside = Vec::with_capacity(CONNECTIONS_MAX);
    while let Some(stream) = come_in().await {
        inside.push(stream);
    }
    assert_eq!(inside.len(), CONNECTIONS_MAX);
    log.server_said("too many connections").await;
    inside.pop();
    let again = timeout(SOON, async { while come_in().await.is_none() {} }).await;
    again.expect("there is room for one");
}

#[tokio::test]
async fn a_caller_of_a_simulation_does_not_get_into_a_real_node() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let guests = Guests::default();
    let server = start(identity(&authority, Role::Node), Arc::new(guests.clone())).await;
    let plain = Arc::new(Security::plain_for_simulation(server.security.peer()));
    let dialer = Dialer::new(Arc::new(TcpConnector), plain, Revocations::default());
    dialer.connect(server.address, None, Service::Raft).await.unwrap_err();
    log.server_said("does not speak TLS").await;
    assert!(guests.seen.lock().is_empty());
}

#[tokio::test]
async fn another_node_than_the_expected_is_refused_and_both_say_so() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let guests = Guests::default();
    let server = start(identity(&authority, Role::Node), Arc::new(guests.clone())).await;
    let dialer = dialer(identity(&authority, Role::Node));
    let expected = NodeId([7; 32]);
    let error = dialer.connect(server.address, Some(expected), Service::Raft).await.unwrap_err();
    let found = server.node;
    assert_eq!(error, ConnectError::WrongNode { address: server.address, expected, found });
    log.server_said("the caller wants 07070707").await;
    assert!(guests.seen.lock().is_empty());
}

#[tokio::test]
async fn a_client_cannot_pose_as_a_node() {
    let authority = cluster();
    let node = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    // A server that answers with a client's certificate.
    let client = identity(&authority, Role::Client);
    let provider = crate::trust::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(client.chain(), client.private_key())
        .unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let _ = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream).await;
    }));
    let dialer = dialer(identity(&authority, Role::Node));
    let error = dialer.connect(address, None, Service::Raft).await.unwrap_err();
    assert_eq!(error.kind(), "tls", "{error}");
    drop((task, node));
}

#[tokio::test]
async fn a_node_that_dies_during_a_handshake_is_unreachable_and_worth_a_retry() {
    let authority = cluster();
    let dialer = dialer(identity(&authority, Role::Operator));
    let node = Security::tls(identity(&authority, Role::Node)).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    for step in ["reset", "closed", "after TLS", "after the hello"] {
        let die = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            match step {
                // To close a socket with unread bytes resets the connection.
                "reset" => assert_eq!(stream.read(&mut [0]).await.unwrap(), 1),
                "closed" => {
                    stream.shutdown().await.unwrap();
                    let _ = stream.read_to_end(&mut Vec::new()).await;
                }
                _ => {
                    let accepted = node.accept(Box::new(stream)).await;
                    let Accepted::Secure { mut stream, .. } = accepted else { panic!("no TLS") };
                    if step == "after the hello" {
                        hello::read_hello(&mut stream).await.unwrap();
                    }
                }
            }
        };
        let (connected, ()) = tokio::join!(dialer.connect(address, None, Service::Admin), die);
        let error = connected.unwrap_err();
        assert_eq!((error.kind(), error.may_pass()), ("unreachable", true), "{step}: {error}");
    }
}

#[tokio::test]
async fn a_revoked_node_is_out_at_once_and_does_not_come_back() {
    let (log, _guard) = Log::capture();
    let authority = cluster();
    let server = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    let bad = dialer(identity(&authority, Role::Node));
    let good = dialer(identity(&authority, Role::Client));
    let (mut bad_stream, _) = bad.connect(server.address, None, Service::Raft).await.unwrap();
    let (mut good_stream, _) = good.connect(server.address, None, Service::Data).await.unwrap();
    let nodes = BTreeSet::from([bad.peer().node().unwrap()]);
    server.revocations.set(RevokedIds { nodes, ..RevokedIds::default() });
    let mut end = [0; 1];
    let read = timeout(SOON, bad_stream.read(&mut end)).await.expect("the connection ends");
    assert!(matches!(read, Ok(0) | Err(_)));
    let error = bad.connect(server.address, None, Service::Raft).await.unwrap_err();
    assert_eq!(error.kind(), RefusalKind::Revoked.name());
    log.server_said("revoked").await;
    good_stream.write_all(b"!").await.unwrap();
    good_stream.read_exact(&mut end).await.unwrap();
}

#[tokio::test]
async fn a_revoked_node_is_not_called() {
    let authority = cluster();
    let server = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    let revocations = Revocations::default();
    let security = Arc::new(Security::tls(identity(&authority, Role::Client)).unwrap());
    let dialer = Dialer::new(Arc::new(TcpConnector), security, revocations.clone());
    dialer.connect(server.address, None, Service::Client).await.unwrap();
    let nodes = BTreeSet::from([server.node]);
    revocations.set(RevokedIds { nodes, ..RevokedIds::default() });
    let error = dialer.connect(server.address, None, Service::Client).await.unwrap_err();
    assert_eq!(error.kind(), "revoked");
}

#[tokio::test]
async fn a_caller_that_says_nothing_is_let_go_after_the_time_limit() {
    let (log, _guard) = Log::capture();
    let server = start(identity(&cluster(), Role::Node), Arc::new(Guests::default())).await;
    let begin = Instant::now();
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    let mut answer = Vec::new();
    timeout(CONNECT_TIMEOUT + SOON, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
    assert!(begin.elapsed() >= CONNECT_TIMEOUT);
    log.server_said("took longer").await;
}

#[tokio::test]
async fn a_renewed_certificate_is_used_and_standing_connections_go_on() {
    let authority = cluster();
    let server = start(identity(&authority, Role::Node), Arc::new(Guests::default())).await;
    let dialer = dialer(identity(&authority, Role::Client));
    let (mut before, _) = dialer.connect(server.address, None, Service::Data).await.unwrap();
    let old = server.security.identity().unwrap();
    let request = old.signing_request().unwrap();
    let lifetime = CERTIFICATE_LIFETIME * 2;
    let signed = authority.sign_request(&request, Role::Node, now(), lifetime).unwrap();
    let new = old.renewed(&signed.pem, &authority.certificate_pem()).unwrap();
    server.security.reload(new).unwrap();
    assert!(server.security.identity().unwrap().validity().1 > old.validity().1);
    dialer.connect(server.address, Some(server.node), Service::Data).await.unwrap();
    before.write_all(b"!").await.unwrap();
    before.read_exact(&mut [0; 1]).await.unwrap();
    let other = identity(&authority, Role::Node);
    assert!(server.security.reload(other).is_err(), "an id does not change in flight");
}

#[tokio::test]
async fn a_panic_in_a_handler_ends_that_connection_alone() {
    let authority = cluster();
    let handler = |incoming: Incoming| -> BoxFuture<'static, ()> {
        Box::pin(async move {
            assert!(incoming.service != Service::Admin, "this is the panic that the test wants");
            std::future::pending::<()>().await;
        })
    };
    let server = start(identity(&authority, Role::Node), Arc::new(handler)).await;
    let dialer = dialer(identity(&authority, Role::Operator));
    let (mut stream, _) = dialer.connect(server.address, None, Service::Admin).await.unwrap();
    let read = timeout(SOON, stream.read(&mut [0; 1])).await.expect("the connection ends");
    assert!(matches!(read, Ok(0) | Err(_)));
    dialer.connect(server.address, None, Service::Client).await.unwrap();
}

#[tokio::test]
async fn in_a_simulation_the_hello_says_who_is_there() {
    let cluster = ClusterId([1; 16]);
    let peer = |byte| PeerIdentity { cluster, subject: Subject::Node(NodeId([byte; 32])) };
    let plain = |byte| Arc::new(Security::plain_for_simulation(peer(byte)));
    let guests = Guests::default();
    let address = "127.0.0.1:0".parse().unwrap();
    let server = start_with(address, plain(1), Arc::new(guests.clone())).await;
    let dialer = Dialer::new(Arc::new(TcpConnector), plain(2), Revocations::default());
    let (_stream, found) =
        dialer.connect(server.address, Some(server.node), Service::Raft).await.unwrap();
    assert_eq!(found, peer(1));
    assert_eq!(*guests.seen.lock(), [(Some(peer(2)), Service::Raft)]);
    let error = dialer.connect(server.address, Some(NodeId([3; 32])), Service::Raft).await;
    assert_eq!(error.err().unwrap().kind(), RefusalKind::WrongNode.name());
}

#[tokio::test]
async fn a_wiped_node_is_refused_at_both_ends() {
    let authority = cluster();
    let node = |stores: u8| {
        let security = Security::tls(identity(&authority, Role::Node)).unwrap();
        Arc::new(security.with_stores(StoresId([stores; 16])))
    };
    let (near, far) = (node(1), node(2));
    let [near_id, far_id] = [&near, &far].map(|security| security.peer().node().unwrap());
    let local = "127.0.0.1:0".parse().unwrap();
    let server = start_with(local, far, Arc::new(Guests::default())).await;
    let revocations = Revocations::default();
    let dialer = Dialer::new(Arc::new(TcpConnector), near, revocations.clone());
    let known = |near: u8, far: u8| {
        let stores = [(near_id, StoresId([near; 16])), (far_id, StoresId([far; 16]))];
        RevokedIds { stores: stores.into(), ..RevokedIds::default() }
    };
    let connect = async |here: RevokedIds, there: RevokedIds| {
        revocations.set(here);
        server.revocations.set(there);
        let connected = dialer.connect(server.address, None, Service::Raft).await;
        connected.map(drop).map_err(|error| (error.kind(), error.may_pass()))
    };
    let wiped = Err((RefusalKind::Wiped.name(), false));
    assert_eq!(connect(known(1, 2), known(1, 2)).await, Ok(()));
    assert_eq!(connect(known(1, 2), known(9, 2)).await, wiped, "the caller was wiped");
    assert_eq!(connect(known(1, 9), known(1, 2)).await, wiped, "the called node was wiped");
}
