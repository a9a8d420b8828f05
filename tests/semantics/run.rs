//! Runs the cases in new folders and reports the failures.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use crate::cases;
use crate::differences::{DIFFERENCES, Difference, UNSEEN};
use crate::scene::Scene;
use crate::spread::{self, Spread};

/// Cases that take longer are reported as slow.
const SLOW: Duration = Duration::from_secs(5);

/// A sentence of docs/semantics.md with its test.
pub struct Case {
    /// Name of the sentence, such as `rename-7`.
    pub id: &'static str,
    /// The sentence.
    pub says: &'static str,
    /// The test.
    pub run: fn(&Scene),
}

/// Creates a case.
pub const fn case(id: &'static str, says: &'static str, run: fn(&Scene)) -> Case {
    Case { id, says, run }
}

/// A section of the page.
pub struct Section {
    pub title: &'static str,
    pub intro: &'static str,
    pub cases: &'static [Case],
}

/// The file system on which the cases run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// A local ext4: exactly the listed differences must occur.
    Local,
    /// A mount: every sentence must hold.
    Mount,
    /// A mount that cannot see its callers: the same, except for [`UNSEEN`].
    OwnPidNamespace,
}

/// A case with the wrong result.
struct Failure {
    id: &'static str,
    says: &'static str,
    what: String,
}

thread_local! {
    /// Message of the last panic in a case; `None` outside of a case.
    static WORDS: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records panics of cases instead of printing them, because a listed difference is expected.
fn keep_words_of_cases() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let kept = WORDS.with_borrow_mut(|words| match words {
                Some(words) => {
                    let place = panic.location().map(ToString::to_string).unwrap_or_default();
                    let said = panic.payload_as_str().unwrap_or("a panic without words");
                    *words = format!("{said}\n    at {place}");
                    true
                }
                None => false,
            });
            if !kept {
                usual(panic);
            }
        }));
    });
}

/// Runs every case; `near` and `far` are two paths to the same empty folder. Panics with a list of
/// the failures. With `spread`, runs only the cases about names.
pub fn run_all(place: Place, near: &Path, far: &Path, spread: Option<&Arc<Spread>>) {
    keep_words_of_cases();
    let wanted = std::env::var("MINISTRY_CASES").unwrap_or_default();
    let mut failures = Vec::new();
    let (mut ran, mut differ) = (0, 0);
    let mut scene = Scene::new(spread);
    let fits = |id: &str| spread.is_none() || spread::has_case(id);
    for case in cases::all().filter(|case| case.id.starts_with(&wanted) && fits(case.id)) {
        let list = if place == Place::OwnPidNamespace { UNSEEN } else { DIFFERENCES };
        let listed = list.iter().find(|difference| difference.sentence == case.id);
        let began = Instant::now();
        let found = run_one(case, &mut scene, near, far);
        if began.elapsed() > SLOW {
            eprintln!("{}: {:.1} s", case.id, began.elapsed().as_secs_f64());
        }
        ran += 1;
        differ += usize::from(place != Place::Mount && listed.is_some());
        let what = judged(place, listed, found);
        if let Err(what) = what {
            // The actors may still be blocked in the case.
            scene = Scene::new(spread);
            eprintln!("{} ({place:?}): {what}", case.id);
            failures.push(Failure { id: case.id, says: case.says, what });
        }
    }
    println!(
        "semantics on {}: {ran} sentences, {} hold, {} failed{}",
        if place == Place::Local { "local ext4" } else { "the mounts" },
        ran - failures.len(),
        failures.len(),
        if differ > 0 {
            format!(", {differ} of them differ here as listed")
        } else {
            String::new()
        }
    );
    if !failures.is_empty() {
        for Failure { id, says, what } in &failures {
            println!("{id}: {says}\n    {what}");
        }
        panic!("{} sentences of docs/semantics.md do not hold on {place:?}", failures.len());
    }
}

/// Compares the result of a case with the expected result on this file system.
fn judged(
    place: Place,
    listed: Option<&Difference>,
    found: Result<(), String>,
) -> Result<(), String> {
    match (place, listed) {
        (Place::Local | Place::OwnPidNamespace, Some(listed)) => match found {
            Ok(()) => Err(vanished(listed)),
            Err(_) => Ok(()),
        },
        (_, None) | (Place::Mount, _) => found,
    }
}

fn vanished(difference: &Difference) -> String {
    format!("is listed as a difference ({}) but holds: take it off the list", difference.reason)
}

fn run_one(case: &Case, scene: &mut Scene, near: &Path, far: &Path) -> Result<(), String> {
    let inside = near.join(case.id);
    std::fs::create_dir(&inside).map_err(|error| format!("cannot make its folder: {error}"))?;
    let all = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(&inside, all).map_err(|error| error.to_string())?;
    let text = |path: &Path| path.join(case.id).to_str().expect("plain names").to_owned();
    let (near, far) = (text(near), text(far));
    WORDS.set(Some(String::new()));
    let ended = catch_unwind(AssertUnwindSafe(|| {
        scene.go(&near, &far);
        (case.run)(scene);
    }));
    let words = WORDS.take().unwrap_or_default();
    // `rm` as root can remove folders that are not writable or nested very deeply.
    let _ = std::process::Command::new("rm").arg("-rf").arg(&inside).status();
    ended.map_err(|_| words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_difference_fails_and_so_does_a_listed_one_that_vanished() {
        let listed = DIFFERENCES.first();
        assert!(listed.is_some());
        let failed = || Err(String::from("found something else"));
        assert!(judged(Place::Local, None, Ok(())).is_ok());
        assert!(judged(Place::Local, None, failed()).is_err());
        assert!(judged(Place::Local, listed, failed()).is_ok());
        assert!(judged(Place::Local, listed, Ok(())).is_err());
        assert!(judged(Place::Mount, listed, Ok(())).is_ok());
        assert!(judged(Place::Mount, listed, failed()).is_err());
    }
}
