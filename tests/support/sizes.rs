//! Sizes of the test suites.
//!
//! `tests/run` must end soon, so it runs few rounds. `tests/run --long` sets
//! `MINISTRY_LONG` and runs the full sizes. Each size also has its own environment variable.

/// Returns whether the full sizes are requested.
pub fn is_long() -> bool {
    std::env::var_os("MINISTRY_LONG").is_some()
}

/// Returns the environment variable `name`, or else `short` or, for a long run, `long`.
///
/// # Panics
///
/// If the variable is not a number.
pub fn size(name: &str, short: u64, long: u64) -> u64 {
    match std::env::var(name) {
        Ok(word) => {
            word.parse().unwrap_or_else(|_| panic!("{name} must be a number, not '{word}'"))
        }
        Err(_) if is_long() => long,
        Err(_) => short,
    }
}

/// Returns the items of this run: all, or with `MINISTRY_SHARE=2/5` the second of each five.
///
/// # Panics
///
/// If the variable has another form, or leaves no item.
pub fn share<T>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let word = std::env::var("MINISTRY_SHARE").ok().filter(|word| !word.is_empty());
    let word = word.as_deref().unwrap_or("1/1");
    select(items, word).unwrap_or_else(|| panic!("nothing to test in the share '{word}'"))
}

fn select<T>(items: impl IntoIterator<Item = T>, share: &str) -> Option<Vec<T>> {
    let (number, count) = share.split_once('/')?;
    let (number, count): (usize, usize) = (number.parse().ok()?, count.parse().ok()?);
    let first = number.checked_sub(1).filter(|first| *first < count)?;
    let selected: Vec<T> = items.into_iter().skip(first).step_by(count).collect();
    (!selected.is_empty()).then_some(selected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_is_in_one_share() {
        assert_eq!(select(0..5, "1/2"), Some(vec![0, 2, 4]));
        assert_eq!(select(0..5, "2/2"), Some(vec![1, 3]));
        for wrong in ["0/2", "3/2", "1/0", "6/6", "2", "a/b"] {
            assert_eq!(select(0..5, wrong), None, "{wrong}");
        }
    }
}
