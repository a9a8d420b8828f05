//! The feature level of a ministry. No lease covers its record, so clients do not have it.

use ministry_types::format::FeatureLevel;
use ministry_types::kv::{KvError, KvRead};

use crate::Namespace;
use crate::records::{Records, Work};

impl Namespace {
    /// Returns the level whose rules apply to the next command.
    pub fn level(&self, state: &dyn KvRead) -> Result<FeatureLevel, KvError> {
        self.records(state).level()
    }
}

impl Records<'_> {
    pub(crate) fn level(&self) -> Result<FeatureLevel, KvError> {
        Ok(self.read(&self.keys.level())?.unwrap_or_default())
    }
}

impl Work<'_> {
    /// Raises the level. An unsupported one is an error and not a rejection, because newer members
    /// accept it.
    pub(crate) fn set_level(&mut self, level: FeatureLevel) -> Result<(), KvError> {
        level.check().map_err(|error| KvError(error.to_string()))?;
        if level > self.records().level()? {
            self.write(self.keys.level(), &level);
        }
        Ok(())
    }
}
