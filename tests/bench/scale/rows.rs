//! Six writers replace random rows of one file, under a lock on the whole file and under one on the row.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::Bytes;
use ministry_admin::credentials::Credentials;
use ministry_client::{Caching, Client, ClientConfig, OpenFlags, RegionMode, Role, Security};
use ministry_types::placement::mix;
use ministry_types::{Caller, InodeId};
use serde_json::{Value, json};

use super::Scale;
use super::callers::Callers;
use super::distance::DistantConnector;
use super::rig::{Rig, with_gains};

const WRITERS: usize = 6;
const ROWS: u64 = 10;
const ROW_BYTES: u64 = 1 << 20;

pub fn run(scale: &Scale) -> Result<Vec<Value>> {
    let (rig, root, mut results) = (Rig::for_latency()?, Caller::root(), Vec::new());
    let (mut clients, mut files) = (Vec::new(), Vec::new());
    let Credentials { identity, addresses, .. } =
        Credentials::load(&rig.identity, Role::Client, &[]).map_err(|failure| failure.error)?;
    for writer in 0..WRITERS {
        let security = Arc::new(Security::tls(identity.clone())?);
        let config = ClientConfig {
            connector: Arc::new(DistantConnector),
            ..ClientConfig::new(security, Caching::Read)
        };
        let client = rig.runtime.block_on(Client::connect_to(&addresses, config))?;
        let open = client.create_and_open(
            &root,
            InodeId::ROOT,
            b"table",
            0o644,
            OpenFlags::READ_WRITE,
            false,
        );
        files.push((
            rig.runtime.block_on(open)?.1,
            Bytes::from(vec![writer as u8; ROW_BYTES as usize]),
        ));
        clients.push(client);
    }
    let (first, size) = (&files[0].0, ROWS * ROW_BYTES);
    rig.runtime.block_on(clients[0].write(first, 0, vec![0; size as usize].into()))?;
    for (is_whole, case) in [(true, "a lock on the whole file"), (false, "region locks")] {
        let (files, began) = (files.clone(), Instant::now());
        let callers =
            Callers::start(rig.runtime.handle(), &clients, 1, move |client, place, number| {
                let (file, row) = files[place].clone();
                let offset = mix((number * WRITERS + place) as u64) % ROWS * ROW_BYTES;
                async move {
                    let range = if is_whole { 0..size } else { offset..offset + ROW_BYTES };
                    let lock = client.lock_region(&file, range, RegionMode::Write).await?;
                    lock.write(offset, row).await?;
                    Ok(lock.unlock().await?)
                }
            });
        sleep(scale.seconds(10, 1));
        results.push(json!({"case": case, "calls_per_second": callers.calls() as f64 / began.elapsed().as_secs_f64()}));
        callers.stop()?;
        let table = rig.runtime.block_on(clients[0].read(first, 0, size as usize))?;
        ensure!(
            table.chunks(ROW_BYTES as usize).all(|row| row.iter().all(|byte| *byte == row[0])),
            "a row is mixed"
        );
    }
    Ok(with_gains(results))
}
