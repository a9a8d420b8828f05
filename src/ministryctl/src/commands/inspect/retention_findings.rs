//! Asks for what `doctor` needs to judge trashes and backups.

use std::time::Duration;

use ministry_admin::retention::{now, read, trash_sizes};
use ministry_admin::{Failure, volumes};
use ministry_report::findings::{Finding, of_retention};
use ministry_types::volumes::Volume;
use ministry_wire::admin::Status;
use tokio::time::timeout;

use crate::cli::Global;

/// Time after which `doctor` goes on without these findings.
const DOCTOR_PATIENCE: Duration = Duration::from_secs(3);

/// Returns what `doctor` says about trashes and backups.
pub async fn findings(global: &Global, status: &Status) -> Vec<Finding> {
    let look = async {
        let access = &mut global.access()?;
        let (mut volumes, retention) = (volumes::volumes(access).await?, read(access).await?);
        if retention.backups.is_empty() && volumes.iter().all(|of| of.settings.trash().is_none()) {
            return Ok(Vec::new());
        }
        let sizes = trash_sizes(access).await?;
        for (id, path) in volumes::current_paths(access, &volumes).await {
            if let Some(row) = volumes.get(id).cloned() {
                volumes.insert(Volume { path, ..row });
            }
        }
        Ok::<_, Failure>(of_retention(status, (&volumes, &retention), &sizes, now()))
    };
    if status.president.is_none() {
        return Vec::new();
    }
    // Other findings say why the cluster does not answer.
    timeout(DOCTOR_PATIENCE, Box::pin(look)).await.ok().and_then(Result::ok).unwrap_or_default()
}
