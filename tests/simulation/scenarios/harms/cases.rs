//! The list of all cases. The bad node is `b`, and the good ones are `x` and `y`.

use std::fmt;

/// What is wrong with the store of the bad node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The folder `objects` is emptied.
    Lost,
    /// The objects are those from before the last change of their files. The shadows are current.
    OldFiles,
    /// The other way round.
    OldShadows,
    /// Both are old, and the rest of the store is current.
    OldObjects,
    /// Each harm of the scenario `bad-node` hits some files and their shadows.
    Damaged,
    OldStore,
    /// The log and the state are old too.
    OldFolder,
    /// The store is that of an earlier cluster, whose files had the same numbers. It does not name its cluster.
    Foreign,
    /// The same, but it has only tombstones, of files that get their first data after its return.
    Tombstones,
}

impl Fault {
    const ALL: [(Fault, &str); 9] = [
        (Fault::Lost, "lost"),
        (Fault::OldFiles, "old-files"),
        (Fault::OldShadows, "old-shadows"),
        (Fault::OldObjects, "old-objects"),
        (Fault::Damaged, "damaged"),
        (Fault::OldStore, "old-store"),
        (Fault::OldFolder, "old-folder"),
        (Fault::Foreign, "foreign"),
        (Fault::Tombstones, "tombstones"),
    ];

    fn needs_a_stop(self) -> bool {
        matches!(self, Fault::OldStore | Fault::OldFolder | Fault::Foreign | Fault::Tombstones)
    }
}

/// Which nodes stop, in which order. `x` is the first good one. The bad one is harmed after the last stop.
const STOPS: [&str; 9] = ["", "b", "x", "bx", "xb", "xy", "bxy", "xby", "xyb"];

#[derive(Debug, Clone)]
pub struct Case {
    pub fault: Fault,
    pub stops: &'static str,
    /// The nodes stop at the same moment.
    pub is_at_once: bool,
    /// Otherwise they lose power.
    pub is_orderly: bool,
    /// `x` stops before the last change of the files, so that only `y` has their right bytes.
    pub is_missed: bool,
    pub returns: String,
    /// The last node returns a minute after the others.
    pub is_late: bool,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, fault) = Fault::ALL.iter().find(|(fault, _)| *fault == self.fault).expect("listed");
        if self.stops.is_empty() {
            return write!(f, "{fault}.running");
        }
        let how = if self.is_orderly { "stop" } else { "crash" };
        let stops = if self.is_at_once { "all" } else { self.stops };
        let missed = if self.is_missed { "missed" } else { "current" };
        let when = if self.is_late { "late" } else { "early" };
        write!(f, "{fault}.{how}-{stops}.{missed}.back-{}.{when}", self.returns)
    }
}

fn orders(nodes: &str) -> Vec<String> {
    if nodes.is_empty() {
        return vec![String::new()];
    }
    let beginning_with = |first: char| {
        orders(&nodes.replace(first, "")).into_iter().map(move |rest| format!("{first}{rest}"))
    };
    nodes.chars().flat_map(beginning_with).collect()
}

impl Case {
    fn is_distinct(&self) -> bool {
        let is_possible = (self.stops.contains('b') || !self.fault.needs_a_stop())
            && (self.stops.starts_with('x') || !self.is_missed);
        let repeats_another = match self.stops {
            "" => self.is_late || !self.is_orderly,
            _ => self.is_at_once && self.returns.find('y') < self.returns.find('x'),
        };
        is_possible && !repeats_another
    }

    /// Returns whether two voters go on without entries that the bad one has acknowledged. They cannot tell that from the
    /// death of the third, so the fault model excludes it.
    fn loses_a_majority_of_the_log(&self) -> bool {
        self.fault == Fault::OldFolder
            && self.is_late
            && self.stops.starts_with('x')
            && self.returns.ends_with('y')
    }
}

/// Returns all cases. The seed of a case is its place, from 1 on.
pub fn all() -> Vec<Case> {
    let mut cases = Vec::new();
    let stops = STOPS.map(|stops| (stops, false)).into_iter().chain([("bxy", true)]);
    for (fault, _) in Fault::ALL {
        for (stops, is_at_once) in stops.clone() {
            for returns in orders(stops) {
                cases.extend((0..8).map(|bits| Case {
                    fault,
                    stops,
                    is_at_once,
                    is_orderly: bits & 4 == 0,
                    is_missed: bits & 2 != 0,
                    returns: returns.clone(),
                    is_late: bits & 1 != 0,
                }));
            }
        }
    }
    cases.retain(|case| case.is_distinct() && !case.loses_a_majority_of_the_log());
    cases
}

/// The cases of the usual run. They have each fault, and each order of stops.
pub const USUAL: &str = "lost.stop-xyb.current.back-bxy.late,\
    lost.crash-bx.current.back-xb.early,\
    old-files.stop-xb.missed.back-bx.early,\
    old-files.stop-x.missed.back-x.early,\
    old-shadows.stop-b.current.back-b.early,\
    old-objects.crash-xby.current.back-bxy.early,\
    damaged.running,\
    damaged.stop-xby.current.back-xby.late,\
    old-store.stop-bxy.current.back-bxy.early,\
    old-store.stop-xby.missed.back-xby.late,\
    old-folder.crash-all.current.back-bxy.early,\
    old-shadows.crash-xy.current.back-xy.early,\
    foreign.stop-b.current.back-b.early,\
    tombstones.crash-b.current.back-b.early";

/// Returns the seeds and names of some cases. Commas separate alternatives, and a name must contain all words of one.
pub fn select(wanted: &str) -> Vec<(u64, String)> {
    let all = Vec::from_iter((1..).zip(all().iter().map(Case::to_string)));
    let fits = |name: &str, words: &str| words.split_whitespace().all(|word| name.contains(word));
    for words in wanted.split(',') {
        assert!(all.iter().any(|(_, name)| fits(name, words)), "no case has '{words}'");
    }
    all.into_iter().filter(|(_, name)| wanted.split(',').any(|words| fits(name, words))).collect()
}
