//! The handshake of a connection: who calls, and which service.
//!
//! After TLS the caller sends one [`Hello`] and the server answers with one [`HelloReply`]. Then
//! the protocol of the service begins. `transport` makes the handshake.
//!
//! # Invariants
//!
//! The frame around both messages is the same in every wire version, and a rejection is plain text,
//! so that programs of different versions can report why the connection fails. A frame has at most
//! [`HELLO_BYTES_MAX`] bytes. Its length is checked before memory is allocated. Numbers are big
//! endian:
//!
//! ```text
//! hello:  "MNST"  wire version u32  length u32  postcard of Hello
//! reply:  "MNSR"  wire version u32  kind u8 (0 welcome, else the reason)  length u32
//!         postcard of Welcome, or the reason as UTF-8
//! ```
//!
//! The caller names its lowest and highest wire version, and the server picks the highest that both
//! have. A later release may append fields to both messages, so trailing bytes are ignored.
//!
//! # Failure modes
//!
//! A [`HelloError`]. The connection cannot be used after it.

use std::fmt;
use std::io;

use ministry_types::format::FeatureLevel;
use ministry_types::{ClientId, ClusterId, NodeId, StoresId, encoding};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::codec;
use crate::versions::WireVersions;

/// Maximum size of a hello or reply. It is small, because the caller is not yet authenticated.
pub const HELLO_BYTES_MAX: usize = 4096;

/// Maximum length of the name of a certificate, and of a host name.
pub const NAME_BYTES_MAX: usize = 64;

const HELLO_MAGIC: [u8; 4] = *b"MNST";
const REPLY_MAGIC: [u8; 4] = *b"MNSR";
const KIND_WELCOME: u8 = 0;
/// Earlier versions have another hello, and speak only the version in its frame.
const NEGOTIATED_SINCE: u32 = 30;

/// The service of a connection. Each connection has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Service {
    /// Requests for a certificate with a join token; the only service without a client certificate.
    Join,
    /// Messages of Raft groups between nodes.
    Raft,
    /// Messages between the president and the nodes: heartbeats, orders, reports.
    Node,
    /// Metadata requests from clients, and from nodes on their behalf.
    Client,
    /// Requests of `ministryctl`.
    Admin,
    /// File data, in its own frames.
    Data,
    /// The fragments of cold data, between nodes.
    Fragments,
}

impl Service {
    /// All services.
    pub const ALL: [Service; 7] = [
        Service::Join,
        Service::Raft,
        Service::Node,
        Service::Client,
        Service::Admin,
        Service::Data,
        Service::Fragments,
    ];

    /// Returns whether a peer of this role may use the service. Nodes may use all services, because
    /// they forward requests of other nodes and of operators. Operators may do what clients do.
    pub fn admits(self, role: Role) -> bool {
        match self {
            Service::Join => true,
            Service::Raft | Service::Node | Service::Fragments => role == Role::Node,
            Service::Client | Service::Data => true,
            Service::Admin => matches!(role, Role::Node | Role::Operator),
        }
    }

    /// Returns whether the caller needs a certificate.
    pub fn needs_certificate(self) -> bool {
        self != Service::Join
    }

    /// Returns the name in lower case, for messages and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Service::Join => "join",
            Service::Raft => "raft",
            Service::Node => "node",
            Service::Client => "client",
            Service::Admin => "admin",
            Service::Data => "data",
            Service::Fragments => "fragments",
        }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The role in a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A `ministryd`.
    Node,
    /// A mount or another program that uses files.
    Client,
    /// A person with `ministryctl`.
    Operator,
}

impl Role {
    /// Returns the name in certificates and tokens.
    pub fn name(self) -> &'static str {
        match self {
            Role::Node => "node",
            Role::Client => "client",
            Role::Operator => "operator",
        }
    }

    /// Returns the role with this name.
    pub fn from_name(name: &str) -> Option<Role> {
        [Role::Node, Role::Client, Role::Operator].into_iter().find(|role| role.name() == name)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The subject of a certificate: role and id in one value, so that they always match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// A node.
    Node(NodeId),
    /// A client.
    Client(ClientId),
    /// An operator.
    Operator(ClientId),
}

impl Subject {
    /// Its id, with all digits.
    pub fn id(self) -> String {
        match self {
            Subject::Node(id) => id.to_string(),
            Subject::Client(id) | Subject::Operator(id) => id.to_string(),
        }
    }

    /// Its role.
    pub fn role(self) -> Role {
        match self {
            Subject::Node(_) => Role::Node,
            Subject::Client(_) => Role::Client,
            Subject::Operator(_) => Role::Operator,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Node(id) => write!(f, "node {}", id.short()),
            Subject::Client(id) => write!(f, "client {id}"),
            Subject::Operator(id) => write!(f, "operator {id}"),
        }
    }
}

/// The identity of a peer, as proven by its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PeerIdentity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Role and id.
    pub subject: Subject,
}

impl PeerIdentity {
    /// Its role.
    pub fn role(&self) -> Role {
        self.subject.role()
    }

    /// Returns the node id, if the peer is a node.
    pub fn node(&self) -> Option<NodeId> {
        match self.subject {
            Subject::Node(id) => Some(id),
            Subject::Client(_) | Subject::Operator(_) => None,
        }
    }

    /// Returns the client id, if the peer is a client or an operator.
    pub fn client(&self) -> Option<ClientId> {
        match self.subject {
            Subject::Node(_) => None,
            Subject::Client(id) | Subject::Operator(id) => Some(id),
        }
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of cluster {}", self.subject, self.cluster)
    }
}

/// The first message of the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The wire versions of the caller.
    pub versions: WireVersions,
    /// Its highest feature level.
    pub level: FeatureLevel,
    /// The cluster that the caller wants to reach; `None` if it does not know it yet (joining).
    pub cluster: Option<ClusterId>,
    /// The service that the caller wants to use.
    pub service: Service,
    /// The node that the caller wants to reach; `None` for any node at this address.
    pub node: Option<NodeId>,
    /// The identity that the caller claims. Used only in simulations, which have no TLS.
    pub claimed: Option<PeerIdentity>,
    /// Id of the caller's stores, if it is a node.
    pub stores: Option<StoresId>,
    /// Version of the program, for logs.
    pub software: String,
    /// The name of the caller's machine, for the register. It follows the released fields, unless it is unknown.
    #[serde(skip)]
    pub host: Option<String>,
}

/// The reply to an accepted caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The wire version of the connection.
    pub wire_version: u32,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Id of the node.
    pub node: NodeId,
    /// Version of its program, for logs.
    pub software: String,
    /// Highest feature level that the node supports.
    pub feature_level: u32,
    /// Id of the node's stores.
    pub stores: Option<StoresId>,
}

macro_rules! refusal_kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $label:literal;)*) => {
        /// The reason for a rejection, for programs. The text next to it is for people.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum RefusalKind {
            $($(#[$doc])* $name,)*
            /// A reason that this version does not know.
            Other(u8),
        }

        impl RefusalKind {
            fn number(self) -> u8 {
                match self {
                    $(RefusalKind::$name => $number,)*
                    RefusalKind::Other(number) => number,
                }
            }

            fn from_number(number: u8) -> RefusalKind {
                match number {
                    $($number => RefusalKind::$name,)*
                    other => RefusalKind::Other(other),
                }
            }

            /// Returns the name for metrics and logs, one word.
            pub fn name(self) -> &'static str {
                match self {
                    $(RefusalKind::$name => $label,)*
                    RefusalKind::Other(_) => "other",
                }
            }
        }
    };
}

refusal_kinds! {
    /// The two programs have no wire version in common.
    WireVersion = 1, "wire_version";
    /// The caller wants to reach another cluster.
    WrongCluster = 2, "wrong_cluster";
    /// The caller wants to reach another node.
    WrongNode = 3, "wrong_node";
    /// The service needs a certificate, and the caller sent none.
    NoCertificate = 4, "no_certificate";
    /// The certificate has no valid subject, or its subject does not match its key.
    BadCertificate = 5, "bad_certificate";
    /// The caller's role may not use this service.
    RoleNotAdmitted = 6, "role_not_admitted";
    /// The caller's certificate is revoked.
    Revoked = 7, "revoked";
    /// The first bytes are not a hello.
    Malformed = 8, "malformed";
    /// The node does not serve this service now.
    NotServed = 9, "not_served";
    /// There are too many connections.
    Overloaded = 10, "overloaded";
    /// The caller's disk was wiped, but it has its old key.
    Wiped = 11, "wiped";
}

/// A rejection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The reason, for programs.
    pub kind: RefusalKind,
    /// The reason and what to do, for people.
    pub text: String,
}

impl Refusal {
    /// Creates a rejection.
    pub fn new(kind: RefusalKind, text: impl Into<String>) -> Refusal {
        Refusal { kind, text: text.into() }
    }
}

/// The reply to a hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HelloReply {
    /// The caller is accepted.
    Welcome(Welcome),
    /// The caller is rejected.
    Refused {
        /// The highest wire version of the server.
        wire_version: u32,
        /// The reason.
        refusal: Refusal,
    },
}

/// An error while reading or writing a hello or its reply.
#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The first bytes belong to another protocol.
    #[error("the other end does not speak Ministry's protocol (its first bytes are {first:02x?})")]
    NotMinistry {
        /// The first bytes.
        first: [u8; 4],
    },
    /// The other end is too old to negotiate. Its message was read completely, but not decoded.
    #[error("the other end speaks only wire version {theirs}: upgrade it")]
    WireVersion {
        /// The wire version of the other end.
        theirs: u32,
    },
    /// The frame is longer than a hello may be.
    #[error("a hello of {bytes} bytes; at most {HELLO_BYTES_MAX} are allowed")]
    TooLong {
        /// The claimed length.
        bytes: usize,
    },
    /// The content does not decode.
    #[error("the hello does not decode: {0}")]
    Malformed(#[from] codec::CodecError),
}

/// Fails unless a text can be the name of a certificate or a host.
pub fn check_name(name: &str) -> Result<(), String> {
    let fits = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    let rule = || format!("a name has 1 to {NAME_BYTES_MAX} bytes, and no control characters");
    fits.then_some(()).ok_or_else(rule)
}

/// Sends a hello.
pub async fn write_hello<Io>(io: &mut Io, hello: &Hello) -> Result<(), HelloError>
where
    Io: AsyncWrite + Unpin,
{
    let mut body = codec::encode(hello)?.to_vec();
    if let Some(host) = &hello.host {
        body.extend_from_slice(&codec::encode(host)?);
    }
    let mut frame = Vec::with_capacity(12 + body.len());
    frame.extend_from_slice(&HELLO_MAGIC);
    frame.extend_from_slice(&hello.versions.max.to_be_bytes());
    push_body(&mut frame, &body)?;
    io.write_all(&frame).await?;
    Ok(io.flush().await?)
}

/// Reads a hello. One of another wire version is read completely, so that no unread data is left
/// when the reply is sent.
pub async fn read_hello<Io>(io: &mut Io) -> Result<Hello, HelloError>
where
    Io: AsyncRead + Unpin,
{
    let version = read_prelude(io, HELLO_MAGIC).await?;
    let body = read_body(io).await?;
    let (hello, rest): (Hello, _) = decode(version, &body)?;
    let host = encoding::decode_first::<String>(rest).ok();
    Ok(Hello { host: host.filter(|host| check_name(host).is_ok()), ..hello })
}

/// Sends the reply to a hello.
pub async fn write_reply<Io>(io: &mut Io, reply: &HelloReply) -> Result<(), HelloError>
where
    Io: AsyncWrite + Unpin,
{
    let (version, kind, body) = match reply {
        HelloReply::Welcome(welcome) => {
            (welcome.wire_version, KIND_WELCOME, codec::encode(welcome)?.to_vec())
        }
        HelloReply::Refused { wire_version, refusal } => {
            let mut text = refusal.text.clone();
            text.truncate(text.floor_char_boundary(HELLO_BYTES_MAX));
            (*wire_version, refusal.kind.number(), text.into_bytes())
        }
    };
    let mut frame = Vec::with_capacity(13 + body.len());
    frame.extend_from_slice(&REPLY_MAGIC);
    frame.extend_from_slice(&version.to_be_bytes());
    frame.push(kind);
    push_body(&mut frame, &body)?;
    io.write_all(&frame).await?;
    Ok(io.flush().await?)
}

/// Reads the answer to a hello. A refusal is understood whatever the version of its sender.
pub async fn read_reply<Io>(io: &mut Io) -> Result<HelloReply, HelloError>
where
    Io: AsyncRead + Unpin,
{
    let version = read_prelude(io, REPLY_MAGIC).await?;
    let kind = io.read_u8().await?;
    let body = read_body(io).await?;
    if kind != KIND_WELCOME {
        let text = String::from_utf8_lossy(&body).into_owned();
        let refusal = Refusal::new(RefusalKind::from_number(kind), text);
        return Ok(HelloReply::Refused { wire_version: version, refusal });
    }
    Ok(HelloReply::Welcome(decode(version, &body)?.0))
}

/// Also returns the bytes that follow the message.
fn decode<T: serde::de::DeserializeOwned>(
    version: u32,
    body: &[u8],
) -> Result<(T, &[u8]), HelloError> {
    if version < NEGOTIATED_SINCE {
        return Err(HelloError::WireVersion { theirs: version });
    }
    Ok(encoding::take(body).map_err(codec::CodecError::from)?)
}

fn push_body(frame: &mut Vec<u8>, body: &[u8]) -> Result<(), HelloError> {
    let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= HELLO_BYTES_MAX);
    let length = length.ok_or(HelloError::TooLong { bytes: body.len() })?;
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(body);
    Ok(())
}

async fn read_prelude<Io>(io: &mut Io, magic: [u8; 4]) -> Result<u32, HelloError>
where
    Io: AsyncRead + Unpin,
{
    let mut first = [0; 4];
    io.read_exact(&mut first).await?;
    if first != magic {
        return Err(HelloError::NotMinistry { first });
    }
    Ok(io.read_u32().await?)
}

async fn read_body<Io>(io: &mut Io) -> Result<Vec<u8>, HelloError>
where
    Io: AsyncRead + Unpin,
{
    let length = io.read_u32().await?;
    let bytes = usize::try_from(length).unwrap_or(usize::MAX);
    if bytes > HELLO_BYTES_MAX {
        return Err(HelloError::TooLong { bytes });
    }
    let mut body = vec![0; bytes];
    io.read_exact(&mut body).await?;
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_name_follows_the_released_fields_and_a_bad_one_is_dropped() {
        for (host, is_kept) in
            [("laptop".to_owned(), true), ("a\nb".to_owned(), false), ("x".repeat(65), false)]
        {
            let mut bytes = Vec::new();
            write_hello(&mut bytes, &Hello { host: Some(host.clone()), ..hello() }).await.unwrap();
            // As the releases decode it.
            assert_eq!(postcard::from_bytes::<Hello>(&bytes[12..]).unwrap(), hello());
            let host = is_kept.then_some(host);
            assert_eq!(read_hello(&mut &bytes[..]).await.unwrap(), Hello { host, ..hello() });
        }
    }

    fn hello() -> Hello {
        Hello {
            host: None,
            versions: WireVersions { min: 30, max: 31 },
            level: FeatureLevel(3),
            cluster: Some(ClusterId([7; 16])),
            service: Service::Client,
            node: Some(NodeId([9; 32])),
            claimed: None,
            stores: None,
            software: "0.1.0".to_owned(),
        }
    }

    #[tokio::test]
    async fn fields_that_a_later_release_appends_are_ignored() {
        let mut bytes = [HELLO_MAGIC, 31u32.to_be_bytes()].concat();
        push_body(&mut bytes, &codec::encode(&(hello(), "host", "more")).unwrap()).unwrap();
        let known = Hello { host: Some("host".to_owned()), ..hello() };
        assert_eq!(read_hello(&mut bytes.as_slice()).await.unwrap(), known);
    }

    #[tokio::test]
    async fn a_hello_reads_back() {
        let mut bytes = Vec::new();
        write_hello(&mut bytes, &hello()).await.unwrap();
        assert_eq!(read_hello(&mut bytes.as_slice()).await.unwrap(), hello());
    }

    #[tokio::test]
    async fn a_hello_of_another_version_is_read_to_its_end_and_named() {
        let mut bytes = Vec::new();
        write_hello(&mut bytes, &Hello { versions: WireVersions::only(26), ..hello() })
            .await
            .unwrap();
        let mut rest = bytes.as_slice();
        let error = read_hello(&mut rest).await.unwrap_err();
        assert!(matches!(error, HelloError::WireVersion { theirs: 26 }));
        assert!(rest.is_empty());
    }

    #[tokio::test]
    async fn a_refusal_of_another_version_is_understood() {
        let refusal = Refusal::new(RefusalKind::WireVersion, "we speak 99: upgrade this program");
        let reply = HelloReply::Refused { wire_version: 99, refusal };
        let mut bytes = Vec::new();
        write_reply(&mut bytes, &reply).await.unwrap();
        assert_eq!(read_reply(&mut bytes.as_slice()).await.unwrap(), reply);
    }

    #[tokio::test]
    async fn a_reason_that_is_not_known_keeps_its_text() {
        let reply = HelloReply::Refused {
            wire_version: 2,
            refusal: Refusal::new(RefusalKind::Other(200), "a reason of the future"),
        };
        let mut bytes = Vec::new();
        write_reply(&mut bytes, &reply).await.unwrap();
        assert_eq!(read_reply(&mut bytes.as_slice()).await.unwrap(), reply);
    }

    #[tokio::test]
    async fn a_length_over_the_bound_is_refused_before_it_is_read() {
        let mut bytes = HELLO_MAGIC.to_vec();
        bytes.extend(NEGOTIATED_SINCE.to_be_bytes());
        bytes.extend(u32::MAX.to_be_bytes());
        let error = read_hello(&mut bytes.as_slice()).await.unwrap_err();
        assert!(matches!(error, HelloError::TooLong { .. }));
    }

    #[test]
    fn only_nodes_come_in_where_the_government_speaks() {
        for service in [Service::Raft, Service::Node, Service::Fragments] {
            assert!(service.admits(Role::Node));
            assert!(!service.admits(Role::Client) && !service.admits(Role::Operator), "{service}");
        }
        assert!(!Service::Admin.admits(Role::Client));
        assert!(
            Service::ALL
                .iter()
                .all(|service| service.needs_certificate() != (*service == Service::Join))
        );
    }
}
