//! Who connects to this node. Lists the connected clients, and reports all callers to the register of certificates.
//!
//! # Failure modes
//!
//! Contacts that are not urgent wait in memory for the next report, and a restart loses them.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ministry_transport::{Incoming, hold_points};
use ministry_types::Timestamp;
use ministry_types::format::FeatureLevel;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::hello::Subject;
use ministry_wire::levels::ClientVersion;
use ministry_wire::node::NodeClient;
use ministry_wire::register::{
    CONTACTS_PER_REPORT_MAX, Connection, Contact, News, REGISTER_MAX, REPORT_INTERVAL, Sighting,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::clock::Clock;
use crate::cluster_log::ClusterLog;
use crate::node_calls::NodeCalls;

/// Least time between two reports, so that many new clients share an order.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

const STRANGERS_MAX: usize = 100;

/// A connection of a client.
#[derive(Debug)]
pub(crate) struct Connected {
    connection: Connection,
    level: FeatureLevel,
    expires: Option<Timestamp>,
}

/// The callers of one node.
pub(crate) struct Contacts {
    log: ClusterLog,
    calls: Arc<NodeCalls>,
    connected: Mutex<Vec<Weak<Connected>>>,
    /// The newest contact of each caller, until it is reported.
    unreported: Mutex<BTreeMap<Subject, Contact>>,
    urgent: Notify,
    /// The callers for which only an earlier authority vouches, the newest last.
    strangers: Mutex<VecDeque<(Subject, Sighting)>>,
}

impl Contacts {
    pub fn new(log: ClusterLog, calls: Arc<NodeCalls>) -> Contacts {
        let (connected, unreported, strangers) = Default::default();
        Contacts { log, calls, connected, unreported, strangers, urgent: Notify::new() }
    }

    /// Returns the machine of a connection, and the present time.
    pub fn sighting(&self, incoming: &Incoming) -> Sighting {
        let (address, host) = (incoming.address.ip().to_canonical(), incoming.host.clone());
        Sighting { time: self.log.clock.now(), address, host }
    }

    /// Notes a caller that has shown a certificate, and returns its contact.
    pub fn note(&self, incoming: &Incoming) -> Option<Contact> {
        let (subject, expires) = (incoming.peer?.subject, incoming.expires?);
        let government = self.log.government();
        let rotation = government.rotation();
        let rotations = if incoming.authority == rotation.hash { rotation.count } else { 0 };
        let contact =
            Contact { subject, seen: self.sighting(incoming), expires, has_lost: false, rotations };
        if self.queue(contact.clone()) == News::Urgent {
            self.urgent.notify_one();
        }
        Some(contact)
    }

    pub fn note_stranger(&self, subject: Subject, address: SocketAddr, host: Option<&str>) {
        let (address, host) = (address.ip().to_canonical(), host.map(str::to_owned));
        let mut strangers = self.strangers.lock();
        strangers.retain(|(known, _)| *known != subject);
        strangers.push_back((subject, Sighting { time: self.log.clock.now(), address, host }));
        if strangers.len() > STRANGERS_MAX {
            strangers.pop_front();
        }
    }

    /// Returns those that have not been admitted or revoked since.
    pub fn strangers(&self) -> Vec<(Subject, Sighting)> {
        let government = self.log.government();
        let is_open = |(subject, _): &&(Subject, _)| {
            !government.vouches_for(*subject) && !government.refuses(*subject)
        };
        self.strangers.lock().iter().filter(is_open).cloned().collect()
    }

    fn queue(&self, contact: Contact) -> News {
        let (news, mut unreported) = (self.log.government().news(&contact), self.unreported.lock());
        let has_room = unreported.len() < REGISTER_MAX || unreported.contains_key(&contact.subject);
        if news != News::None && has_room {
            unreported.insert(contact.subject, contact);
        }
        news
    }

    /// Lists the client of a connection until the result is dropped. Nodes are not listed.
    pub fn list(&self, incoming: &Incoming) -> Option<Arc<Connected>> {
        let subject = incoming.peer.filter(|peer| peer.node().is_none())?.subject;
        let connection = Connection {
            subject,
            since: self.sighting(incoming),
            software: incoming.software.clone(),
        };
        let listed =
            Arc::new(Connected { connection, level: incoming.level, expires: incoming.expires });
        let mut all = self.connected.lock();
        all.retain(|known| known.strong_count() > 0);
        all.push(Arc::downgrade(&listed));
        Some(listed)
    }

    fn connected(&self) -> Vec<Arc<Connected>> {
        self.connected.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub fn connections(&self) -> Vec<Connection> {
        self.connected().iter().map(|of| of.connection.clone()).collect()
    }

    pub fn versions(&self) -> Vec<ClientVersion> {
        let version = |of: &Arc<Connected>| {
            let Connection { subject, since, software } = &of.connection;
            let (Subject::Client(client) | Subject::Operator(client)) = *subject else {
                return None;
            };
            Some(ClientVersion {
                client,
                address: since.address,
                software: software.clone(),
                level: of.level,
            })
        };
        self.connected().iter().filter_map(version).collect()
    }

    /// Sends contacts to the president. Returns whether the register has them.
    pub async fn report(&self, contacts: Vec<Contact>) -> bool {
        let Some(president) = self.log.president().filter(|_| self.log.government().is_founded())
        else {
            return false;
        };
        if president == self.log.me {
            return self.log.record_contacts(contacts).await;
        }
        let request = |client: NodeClient, context| async move {
            client.report_contacts(context, contacts).await
        };
        let reported = self.calls.call(president, ATTEMPT_TIMEOUT, request);
        reported.await.unwrap_or(false)
    }

    /// Reports the urgent contact of one caller now, because the answer to its request depends on the register.
    ///
    /// If that fails, the contact stays queued for [`Contacts::run`].
    pub async fn report_caller(&self, caller: Subject) {
        let queued = self.unreported.lock().get(&caller).cloned();
        if let Some(contact) = queued.filter(|of| self.log.government().news(of) == News::Urgent) {
            self.report(vec![contact]).await;
        }
    }

    /// Reports urgent contacts at once, and all others once in [`REPORT_INTERVAL`]. Cancel safe.
    pub async fn run(self: Arc<Self>) {
        let mut due = Instant::now() + REPORT_INTERVAL;
        loop {
            let mut least = News::Urgent;
            if timeout_at(due, self.urgent.notified()).await.is_err() || Instant::now() >= due {
                (due, least) = (Instant::now() + REPORT_INTERVAL, News::Routine);
                self.queue_connected();
            }
            while let Some(batch) = self.next_batch(least) {
                hold_points::pass("contacts").await;
                if self.report(batch.clone()).await {
                    let mut unreported = self.unreported.lock();
                    for contact in batch {
                        if unreported.get(&contact.subject) == Some(&contact) {
                            unreported.remove(&contact.subject);
                        }
                    }
                }
                sleep(REPORT_PAUSE).await;
                // Callers that keep coming must not keep the regular report going.
                if self.unreported.lock().len() < CONTACTS_PER_REPORT_MAX {
                    least = News::Urgent;
                }
            }
        }
    }

    /// A connection that lasts is a contact too.
    fn queue_connected(&self) {
        for of in self.connected() {
            let (Connection { subject, since, .. }, time) = (&of.connection, self.log.clock.now());
            if let Some(expires) = of.expires {
                let seen = Sighting { time, ..since.clone() };
                self.queue(Contact {
                    subject: *subject,
                    seen,
                    expires,
                    has_lost: false,
                    rotations: 0,
                });
            }
        }
    }

    fn next_batch(&self, least: News) -> Option<Vec<Contact>> {
        let (government, mut unreported) = (self.log.government(), self.unreported.lock());
        unreported.retain(|_, contact| government.news(contact) != News::None);
        let due = unreported.values().filter(|contact| government.news(contact) >= least);
        Some(Vec::from_iter(due.take(CONTACTS_PER_REPORT_MAX).cloned()))
            .filter(|batch| !batch.is_empty())
    }
}
