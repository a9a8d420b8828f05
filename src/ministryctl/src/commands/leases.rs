//! `leases`: the clients that cache an object, or write to it without asking.

use ministry_report::status as report;
use ministry_types::Caller;

use super::argument::Argument;
use super::{place, print};
use crate::access::Access;
use crate::cli::{Global, LeasesArgs};
use crate::failure::Failure;
use crate::render;

/// `leases`.
pub async fn run(global: &Global, args: &LeasesArgs) -> Result<(), Failure> {
    let argument =
        Argument::for_diagnosis(&args.path, args.fs_path).await?.unless_local(args.fs_path)?;
    let access = Access::open(global)?;
    let ask = async |client: &ministry_client::Client, path: &[u8]| {
        client.leases(&Caller::root(), path).await
    };
    let (inside, found, _) = place::with_path(&access, &argument, ask).await?;
    print(global, &report::leases(&inside, &found), render::leases)
}
