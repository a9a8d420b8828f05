//! Waits for conditions instead of fixed times.

use std::time::{Duration, Instant};

/// Bounds of the interval between two checks. It grows, because many checks start a program.
const LOOK_MIN: Duration = Duration::from_millis(10);
const LOOK_MAX: Duration = Duration::from_millis(200);

/// Waits until `look` returns a value. After `within`, panics with the description `what`.
pub fn until<T>(within: Duration, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(began.elapsed() < within, "waited {within:?} in vain: {what}");
        // Sleep: the interval of a poll.
        std::thread::sleep((began.elapsed() / 8).clamp(LOOK_MIN, LOOK_MAX));
    }
}

/// As [`until`], for a condition.
pub fn until_true(within: Duration, what: &str, mut look: impl FnMut() -> bool) {
    until(within, what, || look().then_some(()));
}

/// Waits until a thread of a process is blocked in a call that a mount has yet to answer.
pub fn until_a_call_waits(process: u32) {
    let waits = |task: std::fs::DirEntry| {
        // The kernel's function in which the thread sleeps.
        let function = std::fs::read_to_string(task.path().join("wchan")).unwrap_or_default();
        function.starts_with("request_wait_answer") || function.contains("fuse")
    };
    until_true(Duration::from_secs(60), "a call waits for a mount", || {
        let tasks = std::fs::read_dir(format!("/proc/{process}/task")).expect("the process runs");
        tasks.flatten().any(waits)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_what_comes() {
        let mut looks = 0;
        let found = until(Duration::from_secs(5), "three looks", || {
            looks += 1;
            (looks == 3).then_some(looks)
        });
        assert_eq!(found, 3);
    }

    #[test]
    #[should_panic(expected = "in vain: never")]
    fn gives_up_at_the_deadline() {
        until_true(Duration::from_millis(30), "never", || false);
    }
}
