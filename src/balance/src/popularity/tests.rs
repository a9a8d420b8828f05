use ministry_types::balance::Candidate;

use super::*;

/// A ministry that cannot spread, and in which directory 99 was removed.
struct Plain;

impl Tree for Plain {
    fn exists(&self, directory: InodeId) -> bool {
        directory.0 != 99
    }

    fn is_spread(&self, _: InodeId) -> bool {
        false
    }

    fn buckets(&self, _: InodeId) -> Vec<usize> {
        Vec::new()
    }

    fn is_scattered(&self, _: &Candidate) -> bool {
        false
    }
}

const WRITE: Requests = [0.0, 1.0];

fn path(numbers: &[u64]) -> Vec<InodeId> {
    [1].iter().chain(numbers).copied().map(InodeId).collect()
}

fn with(loads: &[(&[u64], usize)]) -> Popularity {
    let mut popularity = Popularity::default();
    for (numbers, count) in loads {
        (0..*count).for_each(|_| popularity.add(&path(numbers), WRITE));
    }
    popularity
}

/// Returns the roots and the percentage of each candidate.
fn offered(popularity: &Popularity) -> Vec<(Vec<u64>, u32)> {
    let all = popularity
        .candidates(0.9, &Plain)
        .into_iter()
        .filter(Candidate::divides)
        .map(|it| it.subtrees);
    all.map(|it| (it.roots.iter().map(|root| root.0).collect(), (it.share + 5) / 10)).collect()
}

#[test]
fn candidates_have_about_a_half_a_quarter_and_an_eighth() {
    let tree = with(&[(&[2, 3, 9], 47), (&[2, 4], 28), (&[2, 5], 12), (&[6], 13)]);
    assert_eq!(offered(&tree), [(vec![3], 47), (vec![4], 28), (vec![6], 13)]);
}

#[test]
fn the_neighbours_of_an_indivisible_directory_are_offered() {
    assert_eq!(offered(&with(&[(&[2], 80), (&[3], 12), (&[4], 8)]))[0], (vec![3, 4], 20));
}

#[test]
fn load_that_cannot_be_divided_has_no_candidate() {
    assert_eq!(offered(&with(&[(&[2], 97), (&[3], 3)])), [], "one directory");
    assert_eq!(offered(&with(&[(&[], 50), (&[99], 50)])), [], "removed");
    assert_eq!(offered(&with(&[(&[2], 5), (&[3], 5)])), [], "too few samples");
}

#[test]
fn trees_with_renames_between_them_stay_together() {
    for (to, renames, roots) in
        [(3, 0.1, vec![2]), (3, 20.0, vec![2, 3]), (2, 20.0, vec![2]), (7, 20.0, vec![4, 3])]
    {
        let mut tree = with(&[(&[2], 600), (&[3], 120), (&[4], 480)]);
        tree.add_pair([path(&[2]), path(&[to])], renames);
        assert_eq!(offered(&tree)[0].0, roots, "{renames} renames to {to}");
    }
}

#[test]
fn requests_count_by_their_cost_and_their_age() {
    let mut tree = with(&[(&[2], 99)]);
    tree.decay(HALF_LIFE);
    (0..100).for_each(|_| tree.add(&path(&[3]), WRITE));
    tree.add(&path(&[2]), [0.0, 0.5]);
    assert_eq!(offered(&tree)[0], (vec![3], 67));
    tree.add(&path(&[4]), [2.0, 0.0]);
    tree.add(&path(&[5]), [1.0, 0.0]);
    assert_eq!(offered(&tree)[0], (vec![4], 60));
    tree.decay(10 * HALF_LIFE);
    assert!(tree.is_empty());
}

#[test]
fn a_full_table_keeps_the_sums_of_subtrees() {
    let mut tree = Popularity::default();
    (100..10_100)
        .for_each(|leaf| tree.add(&path(&[if leaf < 6_100 { 2 } else { 3 }, leaf]), WRITE));
    assert!(tree.directories.len() <= DIRECTORIES_MAX);
    assert_eq!(offered(&tree)[0], (vec![2], 60));
}
