//! Exchanges unreported losses with a program of the last release, which has no record of losses.
//!
//! That program keeps three flags and one inode for each entry in the table of risks.

use ministry_client::Loss;

use super::SharedState;
use super::risks::loss_of;

/// The value of a flag that the last release has set.
const ITS_OWN: u64 = 1;
/// The value of a flag that is set only for the last release, which takes any value above 0 for a loss.
const LEFT_FOR_IT: u64 = 2;

impl SharedState {
    /// Passes on the losses that such a program has left. They stay, because it is restarted if this process fails to serve.
    pub(crate) fn read_former_losses(&self, mut lose: impl FnMut(Loss)) {
        let [of_mount, of_names, of_paths] =
            self.layout.risks.former_losses.each_ref().map(|flag| flag.get() == ITS_OWN);
        if of_names || of_paths {
            lose(Loss::Names(None));
        } else if of_mount {
            lose(Loss::Other);
        }
        let inodes = self.layout.risks.entries.iter().map(|entry| entry.former_loss.get());
        let lost = inodes.enumerate().filter(|(_, inode)| *inode != 0);
        lost.for_each(|(index, inode)| lose(loss_of(index, inode)));
    }

    /// Drops those losses. With `has_loss`, such a program fails its next syncs if it takes over.
    pub(crate) fn leave_former_losses(&self, has_loss: bool) {
        let value = if has_loss { LEFT_FOR_IT } else { 0 };
        self.layout.risks.former_losses.iter().for_each(|flag| flag.set(value));
        let entries = self.layout.risks.entries.iter().filter(|of| of.former_loss.get() != 0);
        entries.for_each(|entry| entry.former_loss.set(0));
    }
}
