//! Host names, with a mock name service.

use std::io;

use ministry_types::government::{ClusterMap, NodeCondition, NodeEntry, NodeProfile};
use tokio::time::{Instant, sleep};

use super::*;

/// Accepts connections only at `listening`. All others hang.
#[derive(Default)]
struct Mock {
    /// `None`: lookups hang.
    answer: Mutex<Option<Vec<SocketAddr>>>,
    lookups: Mutex<u32>,
    listening: Mutex<Option<SocketAddr>>,
}

impl Connector for Mock {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxedStream>> {
        let stream: BoxedStream = Box::new(tokio::io::empty());
        or_hang((*self.listening.lock() == Some(address)).then_some(stream))
    }

    fn resolve(&self, _: &str, _: u16) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
        *self.lookups.lock() += 1;
        or_hang(self.answer.lock().clone())
    }
}

fn or_hang<T: Send + 'static>(value: Option<T>) -> BoxFuture<'static, io::Result<T>> {
    value.map_or(std::future::pending().boxed(), |value| std::future::ready(Ok(value)).boxed())
}

fn at(host: u8) -> SocketAddr {
    ([192, 0, 2, host], 1).into()
}

#[tokio::test(start_paused = true)]
async fn a_node_is_found_by_its_name_also_while_the_name_service_fails() {
    let (mock, node) = (Arc::new(Mock::default()), NodeId([1; 32]));
    let security = Security::tls(identity(&cluster(), Role::Client)).unwrap();
    let dialer = Dialer::new(mock.clone(), Arc::new(security), Revocations::default());
    let profile = NodeProfile {
        address: at(1),
        metrics_address: None,
        failure_domain: String::new(),
        offers_metadata: true,
        storage_weight: 1.0,
        version: String::new(),
        feature_level: 2,
        stores: None,
    };
    let entry = NodeEntry {
        profile,
        condition: NodeCondition::Alive,
        elector: true,
        draining: false,
        share: 100,
    };
    let map = ClusterMap { nodes: [(node, entry)].into(), ..Default::default() };
    dialer.book().follow(&map, &[(node, "node.test:1".parse().unwrap())].into());
    for (case, answer, listening, lookups, milliseconds) in [
        ("unknown name", Some(vec![]), 1, 1, 0),
        ("moved", Some(vec![at(2)]), 2, 2, 0),
        ("a dead address first", Some(vec![at(2), at(3)]), 3, 3, 250),
        ("moved again", Some(vec![at(4)]), 4, 4, 0),
        ("lookup fails", Some(vec![]), 4, 5, 0),
        ("lookup hangs", None, 4, 6, 50),
        ("it still hangs", None, 4, 6, 0),
    ] {
        (*mock.answer.lock(), *mock.listening.lock()) = (answer, Some(at(listening)));
        let began = Instant::now();
        let found = futures::future::join_all((0..10).map(|_| dialer.accepts(node, at(1))));
        assert_eq!(tokio::time::timeout(SOON, found).await, Ok(vec![true; 10]), "{case}");
        assert_eq!(
            (*mock.lookups.lock(), began.elapsed().as_millis()),
            (lookups, milliseconds),
            "{case}"
        );
        sleep(Duration::from_secs(1)).await;
    }
    let other = "other.test:1".parse().unwrap();
    says(
        &dialer.resolver().resolve(&other).await.unwrap_err(),
        "other.test:1: the name service does not answer",
    );
}
