//! `local up`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ministry_admin::connection::{connect, mounting_user};
use ministry_admin::{Failure, Kind, Options};
use ministry_client::{Caller, SetAttributes};
use ministry_report::schema::LocalClusterOut;
use ministry_report::text::short;
use ministry_types::InodeId;
use ministry_types::text::PathText;

use crate::mount_point::{self, Mounted};
use crate::nodes::{Nodes, output};
use crate::settings::{Settings, Wanted, loopback};
use crate::state::State;
use crate::{Steps, checks, prometheus, sudo_user, summary};

const SERVING_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the cluster. Returns where it is, also as a text that says what to type next.
pub async fn up(
    args: &Wanted,
    timeout: Option<Duration>,
    steps: Steps,
) -> Result<(LocalClusterOut, String), Failure> {
    let (state, bin) = (&State::new(args.state.as_deref())?, programs(args)?);
    let kept = Settings::load(state)?;
    let settings = &Settings::chosen(args, &bin, kept.as_ref())?;
    match &kept {
        Some(kept) => checks::changes(state, kept, settings)?,
        None => checks::new_folder(state)?,
    }
    let mounted = mount_point::look(state, &settings.mount)?;
    let must_mount = !args.no_mount && mounted != Mounted::Yes;
    if must_mount && mounted == Mounted::No {
        mount_point::check(state, &settings.mount)?;
    }
    checks::ports(state, settings)?;
    let prometheus = settings.dashboards.then(prometheus::find).transpose()?;

    // The processes outlive this one, and must not keep the locks and pipes of its caller. Old kernels refuse this.
    // SAFETY: the call has no pointers, and closes nothing in this process.
    unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    let _lock = state.lock()?;
    if Settings::load(state)? != kept {
        return Err(
            anyhow!("another 'up' or 'down' has just changed this cluster: try again").into()
        );
    }
    let nodes = Nodes { state, settings, steps, timeout: timeout.unwrap_or(SERVING_TIMEOUT) };
    if let Some(old) = kept.as_ref().map(|kept| &kept.mount).filter(|old| **old != settings.mount)
        && mount_point::look(state, old)? == Mounted::Dead
    {
        mount_point::detach(old, steps)?;
    }
    if kept.as_ref() != Some(settings) {
        settings.save(state)?;
    }
    if !state.has("created") {
        nodes.create().await?;
    } else if state.running_nodes().len() == usize::from(settings.nodes) {
        steps.done(&format!("the cluster in {} is already running", state.folder.text()));
    } else {
        steps.done(&format!("restarting the cluster in {}", state.folder.text()));
    }
    let president = nodes.bring_up().await?;
    steps.done(&format!("president: {}; the root ministry serves", short(&president)));
    give_root_away(&nodes).await?;
    if mounted == Mounted::Dead {
        mount_point::detach(&settings.mount, steps)?;
    }
    if must_mount {
        let stop =
            format!("the nodes run until 'ministryctl {}', but the mount failed", state.down());
        mount(&nodes).await.context(stop)?;
    }
    if let Some(program) = prometheus {
        prometheus::start(&nodes, &program).await?;
    }
    summary::describe(state, settings, must_mount || mounted == Mounted::Yes)
}

/// Returns the folder with the two programs.
fn programs(args: &Wanted) -> Result<PathBuf, Failure> {
    let folder = match &args.bin {
        Some(folder) => std::path::absolute(folder)?,
        None => std::env::current_exe()?.with_file_name("").components().collect(),
    };
    let Some(name) =
        ["ministryd", "ministryctl"].into_iter().find(|name| !folder.join(name).is_file())
    else {
        return Ok(folder);
    };
    let text = format!(
        "there is no {name} in {}: name a folder with both programs in --bin",
        folder.text()
    );
    Err(Failure::text(Kind::Usage, text))
}

/// Gives the top directory to the user who has started the cluster, also through `sudo`, if it still belongs to root.
async fn give_root_away(nodes: &Nodes<'_>) -> Result<(), Failure> {
    let me = mounting_user();
    let (uid, gid) = match sudo_user() {
        Some(user) if nodes.state.has("owner-pending") => user,
        _ => (me.uid, me.gid),
    };
    if uid != 0 {
        let mut options = Options::default();
        (options.admin, options.timeout) = (Some(nodes.state.path("admin")), Some(nodes.timeout));
        let connection = connect(&options, None).await?;
        let (client, root) = (&connection.client, &Caller::root());
        let mut top = client.getattr(root, InodeId::ROOT).await;
        if top.as_ref().is_ok_and(|top| top.uid == 0) {
            let owner = SetAttributes { uid: Some(uid), gid: Some(gid), ..Default::default() };
            top = client.setattr(root, InodeId::ROOT, owner).await;
        }
        let ended = client.shutdown().await;
        top.and(ended).context("cannot set the owner of the top directory")?;
    }
    Ok(nodes.state.remove(&["owner-pending"])?)
}

async fn mount(nodes: &Nodes<'_>) -> anyhow::Result<()> {
    let Nodes { state, settings, steps, .. } = nodes;
    std::fs::create_dir_all(&settings.mount).with_context(|| settings.mount.text())?;
    let mut command = nodes.ctl(&["mount", &settings.mount.to_string_lossy()]);
    command
        .arg("--identity")
        .arg(state.path("client"))
        .arg("--log")
        .arg(state.path("log/mount.log"))
        .env("MINISTRY_SPOOL", state.path("spool"));
    if settings.dashboards {
        command.args(["--metrics", &loopback(settings.mount_metrics_port())]);
    }
    output(&mut command).await?;
    steps.done(&format!("mounted at {}", settings.mount.text()));
    Ok(())
}
