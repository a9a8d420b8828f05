//! Named faults that `tests/mutants/run` switches on, to check that a test notices each.

use std::sync::LazyLock;

/// Returns whether the fault of this name is switched on. `tests/mutants/list` names its test.
///
/// Without the feature `mutants` this is `false`, and the compiler removes the faulty branch.
#[macro_export]
macro_rules! mutant {
    ($name:literal) => {
        $crate::mutants::COMPILED && $crate::mutants::is_selected($name)
    };
}

/// Whether this build has the mutants.
pub const COMPILED: bool = cfg!(feature = "mutants");

/// Returns whether `MINISTRY_MUTANT` has this name.
pub fn is_selected(name: &str) -> bool {
    static SELECTED: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("MINISTRY_MUTANT").ok());
    COMPILED && SELECTED.as_deref() == Some(name)
}
