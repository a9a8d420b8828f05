//! Which nodes hold the fragments of a coded piece.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// Fragments that wait for their deletion. With more, no further one is planned.
const LOOSE_MAX: usize = 64;

/// One file at one node. It never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fragment {
    /// The node.
    pub holder: NodeId,
    /// Its number in the piece. It is not used again, so a late deletion meets no newer fragment.
    pub serial: u32,
}

/// The free space of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderRoom {
    /// What file data may still use.
    pub bytes: u64,
    /// The part that it can do without. A fragment that is not needed urgently takes no other.
    pub spare_bytes: u64,
}

/// The fragments of a piece. That of a bucket has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stripe {
    /// Those with the data in its order, then those with the parity.
    pub fragments: Vec<Fragment>,
    /// The one that is being made, and its place among those.
    pub incoming: Option<(u8, Fragment)>,
    /// Those that nobody will read again.
    pub loose: Vec<Fragment>,
    /// The number of the next one.
    pub next_serial: u32,
}

/// A step of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StripeStep {
    /// A new fragment is about to be stored for this place. An earlier incoming one becomes loose.
    Plan(u8, Fragment),
    /// The incoming fragment is durable, and takes its place. The one there becomes loose.
    Moved(Fragment),
    /// The incoming fragment becomes loose.
    Abandon(Fragment),
    /// A loose fragment is deleted.
    Deleted(Fragment),
}

impl Stripe {
    /// Returns the stripe of a new piece.
    pub fn new(holders: &[NodeId]) -> Stripe {
        let fragments = (0..).zip(holders).map(|(serial, &holder)| Fragment { holder, serial });
        Stripe {
            fragments: fragments.collect(),
            next_serial: holders.len() as u32,
            ..Stripe::default()
        }
    }

    /// Returns each fragment that may be stored.
    pub fn all(&self) -> impl Iterator<Item = Fragment> {
        let incoming = self.incoming.map(|(_, fragment)| fragment);
        self.fragments.iter().chain(&self.loose).copied().chain(incoming)
    }

    /// Makes a step, and returns whether it is made.
    pub fn apply(&mut self, step: StripeStep) -> bool {
        match (step, self.incoming) {
            (StripeStep::Plan(place, new), earlier)
                if new.serial == self.next_serial
                    && usize::from(place) < self.fragments.len()
                    && self.loose.len() < LOOSE_MAX =>
            {
                self.loose.extend(earlier.map(|(_, fragment)| fragment));
                (self.incoming, self.next_serial) = (Some((place, new)), new.serial + 1);
            }
            (StripeStep::Moved(named), Some((place, new))) if named == new => {
                self.loose.push(std::mem::replace(&mut self.fragments[usize::from(place)], new));
                self.incoming = None;
            }
            (StripeStep::Abandon(named), Some((_, new))) if named == new => {
                self.loose.push(new);
                self.incoming = None;
            }
            (StripeStep::Deleted(named), _) => self.loose.retain(|loose| *loose != named),
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loose_fragment_never_takes_a_place() {
        let node = |number| NodeId([number; 32]);
        let mut stripe = Stripe::new(&[node(0), node(1)]);
        let (old, [first, second]) =
            (stripe.fragments[1], [2, 3].map(|serial| Fragment { holder: node(9), serial }));
        for (step, is_made) in [
            (StripeStep::Plan(2, first), false),
            (StripeStep::Plan(1, first), true),
            (StripeStep::Plan(1, first), false),
            (StripeStep::Plan(1, second), true),
            (StripeStep::Moved(first), false),
            (StripeStep::Abandon(first), false),
            (StripeStep::Moved(second), true),
            (StripeStep::Abandon(second), false),
            (StripeStep::Deleted(second), true),
        ] {
            assert_eq!(stripe.apply(step), is_made, "{step:?}");
        }
        assert_eq!(
            (stripe.fragments[1], stripe.loose, stripe.incoming),
            (second, vec![first, old], None)
        );
    }
}
