//! Lets a program adapt the cache of file data to the memory of its machine.

use super::client::Client;
use crate::cache::data_cache::DataCacheUsage;

impl Client {
    /// Returns how much the cache of file data holds, and whether it is in use.
    pub fn data_cache_usage(&self) -> DataCacheUsage {
        self.core.sessions.data_cache.usage()
    }

    /// Lets the cache of file data hold `limit` bytes, and blocks until the rest has left. `target` is the size that later
    /// calls are likely to allow: random reads of a larger file are not cached.
    ///
    /// [`Client::set_cache_size`] still limits metadata, and written data that was not read since.
    pub fn limit_data_cache(&self, limit: usize, target: usize) {
        self.core.sessions.data_cache.set_limit(limit, target);
    }
}
