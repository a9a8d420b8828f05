//! `tier`: creates the places for cold data, and says which directories use them.

mod status;

use anyhow::anyhow;
use ministry_admin::{Access, Failure, Kind, paths, target, tiers, volumes};
use ministry_report::schema::TierCheckOut;
use ministry_report::text::bytes;
use ministry_types::text::printable;
use ministry_types::tiers::{Bucket, Check, Place, Tier, TierPolicy};
use ministry_types::volumes::VolumeId;
use serde_json::json;

use crate::cli::Global;
use crate::cli::tier::{TierCommand, TierCreateArgs, TierNameArgs, TierSetArgs, TierUpdateArgs};
use crate::commands::print;

/// `tier`.
pub async fn run(global: &Global, command: &TierCommand) -> Result<(), Failure> {
    match command {
        TierCommand::Create(args) => create(global, args).await,
        TierCommand::Update(args) => update(global, args).await,
        TierCommand::Set(args) => set(global, args).await,
        TierCommand::Apply { volume, wait } => {
            let access = &mut global.access()?;
            let top = target::directory(access, &volume.path, volume.fs_path).await?;
            if !tiers::read(access).await?.were_used() {
                return Err(anyhow!("there is no tier: see 'ministryctl tier create'").into());
            }
            let id = volumes::volume_of(access, top.inode).await?;
            tiers::search(access).await?;
            show_policy(global, access, (id, top.label()), *wait).await
        }
        TierCommand::Status => status::run(global).await,
        TierCommand::Check { name, read } => check(global, name, *read).await,
        TierCommand::Claim { name } => {
            let access = &mut global.access()?;
            let (id, _) = tiers::find(access, name).await?;
            let was_paused = tiers::claim(access, id).await?;
            print(
                global,
                &json!({ "name": name, "was_paused": was_paused }),
                |_| match was_paused {
                    true => format!("the tier {name} goes on, and its garbage waits anew\n"),
                    false => format!("the tier {name} is not paused\n"),
                },
            )
        }
        TierCommand::Prune(TierNameArgs { name, dry_run }) => {
            let access = &mut global.access()?;
            let (id, _) = tiers::find(access, name).await?;
            let held = tiers::prune(access, id, *dry_run).await?;
            let verb = if *dry_run { "would be" } else { "will be" };
            print(global, &json!({ "name": name, "bytes": held, "dry_run": dry_run }), |_| {
                format!("{} {verb} deleted after the waiting time\n", bytes(held))
            })
        }
        TierCommand::Remove { tier, leave_garbage } => remove(global, tier, *leave_garbage).await,
    }
}

fn bucket_of(tier: &Tier) -> Result<&Bucket, Failure> {
    match &tier.place {
        Place::Bucket(bucket) => Ok(bucket),
        Place::Code(_) => {
            Err(Failure::text(Kind::Usage, format!("the tier {} is no bucket", tier.name)))
        }
    }
}

async fn update(global: &Global, args: &TierUpdateArgs) -> Result<(), Failure> {
    let (access, name) = (&mut global.access()?, &args.name);
    let (id, tier) = tiers::find(access, name).await?;
    let old = bucket_of(&tier)?;
    let new = Bucket::parse(
        args.bucket.as_ref().unwrap_or(&old.url()),
        args.endpoint.as_ref().or(old.endpoint.as_ref()).map(String::as_str),
        Some(args.region.as_ref().unwrap_or(&old.region)),
    );
    let new = new.map_err(|why| Failure::text(Kind::Usage, why))?;
    let out = json!({ "name": name, "place": new.url() });
    tiers::relocate(access, id, new).await?;
    print(global, &out, |_| {
        format!(
            "the tier {name} has its new address: 'ministryctl tier check {name}' shows whether all is there\n"
        )
    })
}

async fn remove(global: &Global, args: &TierNameArgs, leaves_garbage: bool) -> Result<(), Failure> {
    let (access, TierNameArgs { name, dry_run }) = (&mut global.access()?, args);
    let (id, tier) = tiers::find(access, name).await?;
    if leaves_garbage {
        bucket_of(&tier)?;
    }
    let left = tiers::remove(access, id, leaves_garbage, *dry_run).await?;
    let verb = if *dry_run { "can be" } else { "is" };
    print(
        global,
        &json!({ "name": name, "dry_run": dry_run, "left_bytes": left }),
        |_| match left {
            0 => format!("the tier {name} {verb} removed\n"),
            _ => {
                format!("the tier {name} {verb} removed, with {} left in its bucket\n", bytes(left))
            }
        },
    )
}

async fn create(global: &Global, args: &TierCreateArgs) -> Result<(), Failure> {
    let place = match (args.code, args.bucket.as_deref().unwrap_or_default()) {
        (Some(code), _) => Ok(Place::Code(code)),
        (None, url) => {
            Bucket::parse(url, args.endpoint.as_deref(), args.region.as_deref()).map(Place::Bucket)
        }
    };
    let mut tier = Tier::new(&args.name, place.map_err(|why| Failure::text(Kind::Usage, why))?);
    tier.segment_bytes = args.test_segment_bytes.unwrap_or(tier.segment_bytes);
    tier.rhythm.interval = args.test_beat.unwrap_or(tier.rhythm.interval);
    tier.rhythm.beats = args.test_beats.unwrap_or(tier.rhythm.beats);
    tiers::create(&mut global.access()?, &tier).await?;
    let name = &tier.name;
    print(global, &json!({ "name": name, "place": tier.place.to_string() }), |_| {
        format!("the tier {name} is ready: 'ministryctl tier set PATH {name}' uses it\n")
    })
}

async fn set(global: &Global, args: &TierSetArgs) -> Result<(), Failure> {
    let is_tier = !["hot", "inherit"].contains(&&*args.tier);
    if !is_tier && (args.after.is_some() || args.early_when_full) {
        return Err(Failure::text(
            Kind::Usage,
            "--after and --early-when-full need the name of a tier",
        ));
    }
    let access = &mut global.access()?;
    let top = target::directory(access, &args.volume.path, args.volume.fs_path).await?;
    let policy = match is_tier {
        true => Some(TierPolicy::Cool {
            tier: tiers::find(access, &args.tier).await?.0,
            after: args.after.unwrap_or(tiers::DEFAULT_WAIT),
            is_early_when_full: args.early_when_full,
        }),
        false => (args.tier == "hot").then_some(TierPolicy::Hot),
    };
    tiers::set(access, &top, policy).await?;
    let id = volumes::volume_of(access, top.inode).await?;
    show_policy(global, access, (id, top.label()), args.wait).await
}

async fn show_policy(
    global: &Global,
    access: &mut Access,
    volume: (VolumeId, String),
    waits: bool,
) -> Result<(), Failure> {
    let usage = if waits { Some(tiers::apply(access, volume.0).await?) } else { None };
    let (known, table) = (tiers::read(access).await?, volumes::volumes(access).await?);
    let out = ministry_report::tiers::volume((&known, &table), volume, usage.as_ref());
    print(global, &out, |out| {
        let cold =
            out.cold_bytes.map(|size| format!("; {} are cold", bytes(size))).unwrap_or_default();
        format!("{}: {}{cold}\n", printable(&out.path), status::policy_text(out))
    })
}

async fn check(global: &Global, name: &str, reads: bool) -> Result<(), Failure> {
    let access = &mut global.access()?;
    let (tier, _) = tiers::find(access, name).await?;
    let found = tiers::check(access, Check { tier, reads }).await?;
    let out = TierCheckOut {
        name: name.to_owned(),
        bytes: found.cold_bytes + found.snapshot_bytes,
        unchecked_bytes: found.unchecked_bytes,
        degraded_bytes: found.degraded_bytes,
        unreadable_bytes: found.unreadable_bytes,
        unreadable_files: paths::of_files(access, &Vec::from_iter(found.unreadable_files)).await,
    };
    let problems = [
        (out.unreadable_bytes, "cannot be read"),
        (out.degraded_bytes, "lack a fragment"),
        (
            out.unchecked_bytes,
            "were not checked, because the bucket or a node fails: see 'ministryctl tier status'",
        ),
    ];
    let problems = problems.iter().filter(|(size, _)| *size > 0);
    let problems = Vec::from_iter(problems.map(|(size, what)| format!("{} {what}", bytes(*size))));
    print(global, &out, |out| match problems.is_empty() {
        true => format!("the tier {name} has all of its {}\n", bytes(out.bytes)),
        false => out.unreadable_files.iter().map(|path| printable(path) + "\n").collect(),
    })?;
    problems.is_empty().then_some(()).ok_or_else(|| anyhow!(problems.join("; ")).into())
}
