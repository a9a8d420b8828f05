use futures::FutureExt;
use ministry_types::operations::{Operation, WriteAt};
use ministry_types::{Caller, Timestamp};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

const TEXT: &[u8] = b"what a user has written";

#[derive(Clone)]
struct Memory(Arc<Mutex<Vec<u8>>>);

impl SpoolMemory for Memory {
    fn write(&self, offset: usize, bytes: &[u8]) {
        self.0.lock()[offset..][..bytes.len()].copy_from_slice(bytes);
    }

    fn sync(&self) -> BoxFuture<'static, std::io::Result<()>> {
        async { Ok(()) }.boxed()
    }
}

fn owner() -> SpoolOwner {
    let (cluster, client) = (ClusterId([1; 16]), ClientId([2; 16]));
    SpoolOwner { cluster, client, source: "/projects".to_owned(), secret: b"key".to_vec() }
}

fn create() -> (Memory, Arc<Spool>) {
    let memory = Memory(Arc::new(Mutex::new(vec![0; SPOOL_BYTES])));
    (memory.clone(), Spool::create(Box::new(memory), &owner(), [3; 16]).spool)
}

fn open(content: &[u8], owner: &SpoolOwner) -> Result<OpenedSpool, ForeignSpool> {
    let mut whole = content.to_vec();
    whole.resize(SPOOL_BYTES, 0);
    Spool::open(content, Box::new(Memory(Arc::new(Mutex::new(whole)))), owner, [4; 16])
}

fn record(index: u64, repeats: usize) -> Record {
    let (inode, data) = (InodeId(7), TEXT.repeat(repeats).into());
    let operation = Operation::WriteInline { inode, at: WriteAt::End, data };
    let (caller, time) = (Caller::root(), Timestamp(5));
    Record {
        position: Position {
            era: Era::default(),
            ministry: MinistryId::ROOT,
            session: SessionId([9; 16]),
            index,
            level: FeatureLevel(5),
        },
        step: JournalStep { caller, time, number: None, operation, digest: 6 },
        preconditions: vec![(inode, Timestamp(4))],
        objects: [Some(inode), None],
        offset: 8,
    }
}

fn indices(opened: &OpenedSpool) -> Vec<u64> {
    let mut all = Vec::from_iter(opened.leftovers.iter().map(|of| of.record.position.index));
    all.sort_unstable();
    all
}

#[test]
fn the_next_process_finds_exactly_the_records_that_were_not_released() {
    let ((memory, spool), mut rng) = (create(), SmallRng::seed_from_u64(1));
    let (mut waiting, mut was_full) = (Vec::new(), false);
    for index in 0..600 {
        match spool.add(&record(index, rng.random_range(0..5000))) {
            Some(spooled) => waiting.push((index, spooled)),
            None => was_full = true,
        }
        if rng.random_bool(0.5) {
            waiting.remove(rng.random_range(0..waiting.len())).1.release();
        }
    }
    waiting[0].1.refuse();
    let opened = open(&memory.0.lock(), &owner()).unwrap();
    assert_eq!(indices(&opened), Vec::from_iter(waiting.iter().map(|(index, _)| *index)));
    let refused = opened.leftovers.iter().filter(|of| of.is_refused);
    assert_eq!(Vec::from_iter(refused.map(|of| of.record.position.index)), [waiting[0].0]);
    assert!(was_full && opened.damaged == 0 && !opened.is_shortened);
    assert!(!Spool::is_unused(&memory.0.lock()) && !opened.spool.is_empty());
    opened.leftovers.into_iter().for_each(|of| of.spooled.release());
    waiting.into_iter().for_each(|(_, spooled)| spooled.release());
    assert!(opened.spool.is_empty() && spool.is_empty() && Spool::is_unused(&memory.0.lock()));
}

#[test]
fn no_record_brings_a_released_one_back() {
    let ((memory, spool), mut rng) = (create(), SmallRng::seed_from_u64(2));
    for _ in 0..300 {
        let batch = (0..20).map(|index| spool.add(&record(index, rng.random_range(0..64))));
        Vec::from_iter(batch.flatten()).into_iter().for_each(Spooled::release);
        assert_eq!(format::record_starts(&memory.0.lock()[..1 << 16]).next(), None);
    }
}

#[test]
fn only_its_owner_can_read_a_spool() {
    let (memory, spool) = create();
    let _kept = spool.add(&record(0, 3)).unwrap();
    let content = memory.0.lock().clone();
    for text in [TEXT, b"projects"] {
        assert!(!content[..1 << 16].windows(text.len()).any(|bytes| bytes == text));
    }
    assert_eq!(open(&content, &owner()).unwrap().leftovers[0].record, record(0, 3));
    let refusal = |other| open(&content, &other).unwrap_err();
    let SpoolOwner { cluster, client, .. } = owner();
    let other = SpoolOwner { cluster: ClusterId([5; 16]), ..owner() };
    assert_eq!(refusal(other), ForeignSpool::OtherCluster(cluster));
    let other = SpoolOwner { client: ClientId([5; 16]), ..owner() };
    assert_eq!(refusal(other), ForeignSpool::OtherClient(client));
    assert_eq!(refusal(SpoolOwner { source: "/".into(), ..owner() }), ForeignSpool::OtherSource);
    let forged = open(&content, &SpoolOwner { secret: b"guess".to_vec(), ..owner() }).unwrap();
    assert_eq!((forged.steps(), forged.damaged), (0, 1));
}

#[test]
fn damage_costs_only_its_record_and_is_reported() {
    let (memory, spool) = create();
    let places = [0, 1, 2].map(|index| spool.add(&record(index, 9)).unwrap().place);
    let mut content = memory.0.lock().clone();
    let short = open(&content[..places[2].start + 99], &owner()).unwrap();
    assert_eq!((indices(&short), short.damaged, short.is_shortened), (vec![0, 1], 1, true));
    assert!(!Spool::is_unused(&content[..places[0].start]), "its records may be cut off");
    content[places[1].start + 99] ^= 1;
    let damaged = open(&content, &owner()).unwrap();
    assert_eq!((indices(&damaged), damaged.damaged), (vec![0, 2], 1));
    content[20] ^= 1;
    assert_eq!(open(&content, &owner()).unwrap_err(), ForeignSpool::Unreadable);
}
