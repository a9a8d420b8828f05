//! Scripts that use `ministryctl` on the first mount.

use ministry_tests::{Cluster, Program};

/// Returns a script that runs in the mount. `$TOP` is the folder of the cluster.
pub fn on_mount(cluster: &Cluster, text: &str) -> Program {
    let program = cluster.plain_ctl().line();
    Program::script(&format!("ministryctl() {{ '{program}' \"$@\"; }}\n{text}"))
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .env("TOP", cluster.top())
        .dir(cluster.mount(0))
}
