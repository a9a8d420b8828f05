//! Limits as operators write them.

use ministry_types::balance::{Assignment, BalanceSettings, Limit};

fn set(text: &str) -> Result<BalanceSettings, String> {
    let changes: Result<Vec<Assignment>, _> = text.split(' ').map(str::parse).collect();
    BalanceSettings::default().with(&changes?)
}

#[test]
fn limits_read_back_what_they_print() {
    let defaults = Limit::ALL.map(|limit| limit.by_default().to_string()).join(" ");
    assert_eq!(set(&defaults), Ok(BalanceSettings::default().upgraded()));
    let settings = set("overloaded=70 rest=90s merge-after=120m").unwrap();
    let printed =
        [Limit::Overloaded, Limit::Rest, Limit::MergeAfter].map(|it| settings.get(it).to_string());
    assert_eq!(printed, ["overloaded=70%", "rest=90s", "merge-after=2h"]);
}

#[test]
fn wrong_and_contradicting_limits_are_refused_with_the_cause() {
    for (text, cause) in [
        ("rest", "NAME=VALUE"),
        ("pause=1m", "the limits are overloaded, "),
        ("rest=20", "from 5s to 30d"),
        ("rest=1s", "from 5s to 30d"),
        ("rest=4294967295d", "from 5s to 30d"),
        ("overloaded=0.85", "from 1% to 99%"),
        ("overloaded=100", "from 1% to 99%"),
        ("gain=5 gain=6", "twice"),
        ("merge-below=85", "merge-below=85% must be below overloaded=85%"),
        ("overloaded=50", "move-below=50% must be below"),
        ("gain=90", "gain=90% must be below"),
        ("grow-above=80", "shrink-below=85% must be below"),
        ("merge-after=1m", "shorter than rest=10m"),
    ] {
        assert!(set(text).is_err_and(|why| why.contains(cause)), "{text}: {:?}", set(text));
    }
}
