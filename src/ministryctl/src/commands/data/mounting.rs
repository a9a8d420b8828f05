//! `mount` and `umount`. They create their own runtimes.

use std::io::Write;

use ministry_admin::{Failure, Kind};
use ministry_mount::options::Options;
use ministry_mount::plan::Plan;
use ministry_mount::{Source, profile_socket, start_or_serve, take_away, upgrade};

use crate::cli::Global;
use crate::cli::mount::{MountArgs, UmountArgs};

pub fn mount(args: MountArgs, global: &Global) -> Result<(), Failure> {
    if args.upgrade {
        return upgrade::run(&args.directory, global.timeout);
    }
    if args.worker {
        let id = profile_socket::worker(&args.directory)?;
        return Ok(writeln!(std::io::stdout(), "{id}")?);
    }
    let plan = plan(&args, global)?;
    if plan.options.remount {
        // mount(8) repeats the flags to keep; this command would drop them.
        let text = "'remount' works only with mount(8): mount -o remount,… DIR";
        return Err(Failure::text(Kind::Usage, text));
    }
    start_or_serve(&plan)
}

pub fn umount(args: UmountArgs, global: &Global) -> Result<(), Failure> {
    take_away(&args.directory, args.lazy, args.force, global.timeout())
}

/// Creates the plan from the arguments of `ministryctl mount`. Options in `-o` override flags.
fn plan(args: &MountArgs, global: &Global) -> Result<Plan, Failure> {
    let mut options = Options::parse(&args.options.join(","), false)?;
    options.read_only |= args.read_only;
    if args.suid {
        options.suid.grant();
    }
    if args.dev {
        options.dev.grant();
    }
    options.metrics = options.metrics.or_else(|| args.metrics.clone());
    options.log = options.log.or_else(|| args.log.clone());
    options.log_format = options.log_format.or(args.log_format);
    options.credentials = options.credentials.or_else(|| args.identity.clone());
    let source = args.source.as_deref().map_or_else(|| Ok(Source::default()), Source::parse)?;
    let plan = Plan::new(source, args.directory.clone(), options, global.timeout())?;
    let addresses = match global.address.is_empty() {
        true => plan.addresses,
        false => global.address.clone(),
    };
    Ok(Plan { addresses, foreground: args.foreground, ..plan })
}
