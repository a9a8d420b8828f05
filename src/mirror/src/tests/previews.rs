//! A preview against the run that follows it.

use std::collections::BTreeSet;

use super::*;

#[tokio::test]
async fn a_preview_names_what_the_run_adds_and_removes() {
    let (folders, rng) = (Folders::with("touch s/f"), &mut SmallRng::seed_from_u64(3));
    let names = || {
        let find =
            r"find t -name .ministry-mirror -prune -o -type d -printf '%P/\n' -o -printf '%P\n'";
        BTreeSet::from_iter(folders.shell(find).lines().map(str::to_owned))
    };
    for round in 0..8 {
        folders.shell(&(changes("s", 20, rng) + &changes("t", round % 2 * 4, rng)));
        let (before, (mut lines, planned)) = (names(), folders.preview(&Options::default()).await);
        let (planned, done, after) = (planned.unwrap(), folders.after("").await, names());
        let added = after.difference(&before).map(|name| format!("added {name}"));
        let removed = before.difference(&after).map(|name| format!("removed {name}"));
        let mut expected =
            Vec::from_iter(added.chain(removed).map(|of| of.trim_end_matches('/').to_owned()));
        lines.retain(|line| !line.starts_with("changed"));
        lines.sort();
        expected.sort();
        assert_eq!((lines, planned.removed), (expected, done.removed), "round {round}");
        assert!(planned.updated >= done.updated, "round {round}");
    }
}

#[tokio::test]
async fn a_preview_has_the_limits_of_a_run() {
    let folders = Folders::with("mkdir s/d; touch s/{d/moved,gone,same,written}");
    folders.after("").await;
    folders.shell("mv s/d s/e; rm s/gone; echo 1 > s/written");
    let mut options = Options { max_delete: Some(1), ..Options::default() };
    let (lines, result) = folders.preview(&options).await;
    let expected = "added e,added e/moved,changed written,removed d,removed d/moved,removed gone";
    assert_eq!((&*lines.join(","), result.unwrap().updated), (expected, 2));
    options.deletes_first = true;
    assert!(matches!(folders.preview(&options).await.1, Err(Error::TooManyDeletions(2))));
    folders.shell("rm -r s/*");
    assert!(matches!(
        folders.preview(&Options::default()).await.1,
        Err(Error::TooManyDeletions(4))
    ));
}
