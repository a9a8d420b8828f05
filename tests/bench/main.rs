//! Measures a mount of a five-node cluster and, for comparison in the same run, a local folder,
//! bindfs and, for commits, an etcd cluster of three members. All use the same disk.
//!
//! tests/bench/run builds and runs it. Every figure is a rate, with the median and the 99th
//! percentile if single calls are timed. Ratios compare Ministry with the other systems. Slow
//! results are not failures. docs/benchmarks.md explains each line.

mod bindfs;
mod builds;
mod commits;
mod content;
mod context;
mod databases;
mod etcd;
mod figures;
mod grpc;
mod library;
mod measures;
mod names;
mod overwrites;
mod places;
mod profile;
mod recalls;
mod scale;
mod targets;
mod trees;
mod upkeep;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};

use crate::figures::{Figure, Report};
use crate::measures::Sizes;
use crate::places::Places;
use crate::profile::Profile;

const USAGE: &str = "Usage: tests/bench/run [OPTIONS]

Measures a mount of a five-node cluster on this machine, and beside it a local folder, bindfs, and
an etcd of three members, all on the same disk.

Options:
  --quick         small sizes: shows that it works, the figures mean little
  --json          print JSON instead of a table
  --only WORD     only the measures whose name contains WORD
  --profile DIR   CPU profiles of the machine for each line, by perf
  --idle          instead: CPU time of an idle cluster
  --healing       instead: speed of healing, and what a client sees of it
  --scale         instead: the gain of ministries and clerks under CPU quotas, and the cost of
                  migrations; its measures are writes, reads, validation, automatic, split,
                  remove, rename, orphans, spread, failover, files, crowd
  --files N       with --scale: files in the tree of split, remove and files [default: 1000000]
  --plot FILE     with --scale: draw the course of automatic as SVG
  -h, --help      this text

Folders are made where TMPDIR says [default: /tmp].";

#[derive(Default)]
struct Options {
    quick: bool,
    json: bool,
    idle: bool,
    healing: bool,
    scale: bool,
    files: Option<NonZeroUsize>,
    plot: Option<PathBuf>,
    only: Option<String>,
    profile: Option<PathBuf>,
}

fn options() -> Result<Option<Options>> {
    let mut options = Options::default();
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        match word.as_str() {
            "--quick" => options.quick = true,
            "--json" => options.json = true,
            "--idle" => options.idle = true,
            "--healing" => options.healing = true,
            "--scale" => options.scale = true,
            "--files" => {
                let files = words.next().and_then(|word| word.parse().ok());
                options.files = Some(files.context("--files needs a positive number")?);
            }
            "--plot" => options.plot = Some(words.next().context("--plot needs a file")?.into()),
            "--only" => options.only = Some(words.next().context("--only needs a word")?),
            "--profile" => {
                options.profile = Some(words.next().context("--profile needs a folder")?.into());
            }
            "-h" | "--help" => return Ok(None),
            other => bail!("'{other}' is not an option; see --help"),
        }
    }
    if !options.scale && (options.files.is_some() || options.plot.is_some()) {
        bail!("--files and --plot need --scale");
    }
    Ok(Some(options))
}

fn main() -> Result<()> {
    let Some(options) = options()? else {
        println!("{USAGE}");
        return Ok(());
    };
    if std::env::var_os("MINISTRY_BIN").is_none() {
        bail!("use tests/bench/run, which builds the programs and says where they are");
    }
    if options.scale {
        let files = options.files.map_or(if options.quick { 4000 } else { 1_000_000 }, usize::from);
        let scale = scale::Scale { quick: options.quick, files, plot: options.plot };
        return scale::run(&scale, &options.only.unwrap_or_default(), options.json);
    }
    let sizes = if options.quick { Sizes::QUICK } else { Sizes::FULL };
    if options.idle {
        return upkeep::idle();
    }
    if options.healing {
        return upkeep::healing(&sizes);
    }
    etcd::check()?;
    let before = context::load();
    let mut places = Places::new();
    let mut figures: Vec<Figure> = Vec::new();
    for measure in measures::ALL {
        if options.only.as_ref().is_some_and(|word| !measure.name.contains(word.as_str())) {
            continue;
        }
        let waited = upkeep::until_quiet(&mut places.cluster)?.as_secs_f64();
        eprintln!("{} (after {waited:.0} s for the nodes to become quiet) ...", measure.name);
        let folder = options.profile.as_deref();
        let profile = folder.map(|folder| Profile::start(folder, measure.name));
        let profile = profile.transpose()?;
        let found = (measure.run)(&mut places, &sizes)?;
        found.iter().for_each(|figure| eprint!("  {figure}"));
        if let Some(profile) = profile {
            profile.stop(&found, &mut places)?;
        }
        figures.extend(found);
    }
    let context = context::collect(places.local(), before);
    let targets = targets::reached(&figures);
    let report = Report { schema: 3, quick: options.quick, context, figures, targets };
    if options.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{report}");
    }
    Ok(())
}
