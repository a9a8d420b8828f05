//! Saves what operators have set for the file system, and sets it again.

pub mod export;
mod file;
mod links;
mod plan;
mod steps;
mod tiers;

use std::fs::File;
use std::path::Path;

use ministry_report::schema::AppliedOut;
use ministry_types::small_file;
use ministry_types::text::PathText;

use crate::{Access, Failure, Kind, Options};

/// Gives the cluster the settings of a file. Returns the changes; a dry run only plans them.
pub async fn apply(options: &Options, file: &Path, dry_run: bool) -> Result<AppliedOut, Failure> {
    let refuse = |why: String| {
        Failure::text(Kind::Usage, format!("{}: {why}; nothing was changed", file.text()))
    };
    let text =
        File::open(file).and_then(small_file::text).map_err(|error| refuse(error.to_string()))?;
    let wanted = file::Settings::parse(&text).map_err(|mistake| refuse(mistake.located(&text)))?;
    let access = &mut Access::open(options)?;
    let present = plan::Present::read(access, &wanted).await?;
    let steps = present.plan(&wanted).map_err(|mistake| refuse(mistake.located(&text)))?;
    for (done, (step, text)) in steps.iter().enumerate().filter(|_| !dry_run) {
        access.renew();
        Box::pin(step.take(access)).await.map_err(|failure| {
            let text = format!(
                "{text}: {failure}; {done} of {} changes are made, and the command can be repeated",
                steps.len()
            );
            Failure::text(failure.kind, text)
        })?;
    }
    let changes = steps.into_iter().map(|(_, text)| text).collect();
    Ok(AppliedOut { changes, invitations: present.invitations(&wanted), dry_run })
}
