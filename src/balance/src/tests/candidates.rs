//! What a minister makes of its samples.

use ministry_types::InodeId;
use ministry_types::balance::{BUCKETS, Candidate};
use ministry_types::placement::mix;

use crate::popularity::{Popularity, Tree};

struct Plain;

impl Tree for Plain {
    fn exists(&self, _: InodeId) -> bool {
        true
    }

    fn is_spread(&self, _: InodeId) -> bool {
        false
    }

    fn buckets(&self, _: InodeId) -> Vec<usize> {
        (0..BUCKETS).collect()
    }

    fn is_scattered(&self, _: &Candidate) -> bool {
        false
    }
}

#[test]
fn each_candidate_among_rarely_sampled_homes_has_the_share_that_it_claims() {
    let (mut popularity, home) =
        (Popularity::default(), |number| [InodeId::ROOT, InodeId(10 + number)]);
    (0..1000).for_each(|sample| popularity.add(&home(mix(sample) % 3000), [0.0, 1.0]));
    let candidates = popularity.candidates(0.0, &Plain);
    assert!(candidates.len() >= 3, "{candidates:?}");
    for candidate in candidates {
        let share = (0..3000).filter(|number| candidate.moves(&home(*number))).count() as u32 / 3;
        assert!(share.abs_diff(candidate.subtrees.share) < 50, "has {share}: {candidate:?}");
    }
}
