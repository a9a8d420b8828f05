//! An operator gives a new directory to a new ministry with its own pool during the faults, and creates names in it meanwhile.
//!
//! The handover takes place if the directory is still empty, and is abandoned otherwise. In both cases, the directory
//! must have every name whose creation was acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Client, NewObject};
use ministry_transport::Security;
use ministry_types::pools::Replication;
use ministry_types::{FsError, InodeId};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::{connect, me};
use crate::history::Shared;
use crate::network::Link;
use crate::operator::Operator;
use crate::trace;

/// Name of the directory in the root.
const NAME: &str = "handed-over";
/// Number of names that are created in it.
const NAMES: usize = 10;

/// Runs one handover, and checks the directory when the clients are stopped.
pub async fn work(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let operator = Operator::new(link.clone(), Arc::clone(&security));
    let client = connect(link, security, &mut rng).await;
    sleep(Duration::from_millis(rng.random_range(1_000..20_000))).await;
    match hand_over(&shared, &operator, &client, &mut rng).await {
        Ok(()) | Err(FsError::TimedOut) => {}
        Err(error) => trace::breach(format_args!("a call in {NAME} was answered: {error}")),
    }
    client.shutdown().await.ok();
    shared.works(false);
}

async fn hand_over(
    shared: &Shared,
    operator: &Operator,
    client: &Client,
    rng: &mut SmallRng,
) -> Result<(), FsError> {
    let directory = client
        .create(&me(), InodeId::ROOT, NAME.as_bytes(), NewObject::directory(0o755))
        .await?
        .inode;
    let mut is_ordered = false;
    // It is refused while the ministry of the root is migrating.
    while !is_ordered && !shared.is_stopping() {
        sleep(Duration::from_millis(100)).await;
        is_ordered = operator.order_ministry(directory, NAME, Some(Replication::default())).await;
    }
    trace::note(format_args!("a ministry for {NAME} is ordered: {is_ordered}"));
    let (mut done, mut unknown) = (BTreeSet::new(), BTreeSet::new());
    for number in 0..NAMES {
        sleep(Duration::from_millis(rng.random_range(0..1_000))).await;
        let name = number.to_string().into_bytes();
        match client.create(&me(), directory, &name, NewObject::file(0o644)).await {
            Ok(_) => done.insert(name),
            Err(FsError::TimedOut) => unknown.insert(name),
            Err(error) => return Err(error),
        };
    }
    while !shared.is_stopping() {
        sleep(Duration::from_millis(200)).await;
    }
    let listing = client.list(&me(), directory, 0, 2 * NAMES, false).await?;
    let names = listing.entries.into_iter().map(|entry| entry.name);
    let found: BTreeSet<_> = names.filter(|name| !unknown.contains(name)).collect();
    if found != done {
        trace::breach(format_args!("{NAME} has the names {found:?}, not {done:?}"));
    }
    Ok(())
}
