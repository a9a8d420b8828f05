//! Chooses the tests whose nodes and mounts have as many threads as on a real server.
//!
//! On two cores each has one worker thread, which hides races between its tasks.

use std::process::Command;

/// The variable that the programs read.
pub(crate) const VARIABLE: &str = "TOKIO_WORKER_THREADS";
/// The worker threads on a server with 16 cores.
pub const MANY: usize = 8;
/// The timed tests keep the threads that the programs choose.
const TIMED: &str = include_str!("../timed");

/// Returns the number for the calling test, or `None` to leave the choice to the programs.
pub(crate) fn of_this_test() -> Option<usize> {
    // The thread of a test has its name. The benchmark runs in the main thread.
    let thread = std::thread::current();
    thread.name().is_some_and(|name| name != "main" && has_many(name)).then_some(MANY)
}

/// Gives a program so many worker threads, unless the user has chosen a number for all tests.
pub(crate) fn set_workers(command: &mut Command, count: usize) {
    if std::env::var_os(VARIABLE).is_none() {
        command.env(VARIABLE, count.to_string());
    }
}

fn has_many(test: &str) -> bool {
    let mut timed = TIMED.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    !timed.any(|start| test.starts_with(start))
        && crate::tree::sum(test.as_bytes()).count_ones() % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_tests_that_are_not_timed_have_many_threads() {
        let count = |module| (0..1000).filter(|n| has_many(&format!("{module}::t{n}"))).count();
        assert!((400..600).contains(&count("names")));
        assert_eq!(count("budgets"), 0);
    }
}
