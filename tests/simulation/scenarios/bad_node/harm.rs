//! What a bad disk does to the files of an object.

use ministry_storage::chunk_store::data_path;
use ministry_storage::{Disk, MemoryDisk};
use ministry_types::ObjectId;
use rand::RngExt;
use rand::rngs::SmallRng;

/// The checksums follow a block with the header.
const HEADER_BYTES: u64 = 4096;

/// One of the two files of an object, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Data,
    Sums,
    Both,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// Two bits flip, in blocks or in checksums.
    Flip(Part),
    /// A block becomes zeros, or some checksums do.
    ZeroSome(Part),
    ZeroHeader,
    /// A bit flips in each copy of the header.
    FlipHeader,
    ZeroAll(Part),
    /// The second half is lost.
    Cut(Part),
    Empty(Part),
    Remove(Part),
    /// With the files of another object.
    Swap(Part),
    /// The files are those of an earlier moment.
    PutBack(Part),
}

impl Harm {
    pub fn draw(rng: &mut SmallRng) -> Harm {
        let part = [Part::Data, Part::Sums, Part::Both][rng.random_range(0..3)];
        let all = Harm::of(part);
        all[rng.random_range(0..all.len())]
    }

    /// Returns each harm once.
    pub fn all() -> impl Iterator<Item = Harm> {
        let of_one = [Part::Data, Part::Sums].into_iter().flat_map(Harm::of);
        let has_part = |harm: &Harm| !matches!(harm, Harm::ZeroHeader | Harm::FlipHeader);
        of_one.filter(has_part).chain(Harm::of(Part::Both))
    }

    fn of(part: Part) -> [Harm; 10] {
        [
            Harm::Flip(part),
            Harm::ZeroSome(part),
            Harm::ZeroHeader,
            Harm::FlipHeader,
            Harm::ZeroAll(part),
            Harm::Cut(part),
            Harm::Empty(part),
            Harm::Remove(part),
            Harm::Swap(part),
            Harm::PutBack(part),
        ]
    }

    /// Returns whether the object can look intact afterwards, so that only a comparison with others shows the harm. An
    /// older header makes a truncation due again, which removes data and checksums alike.
    pub fn is_silent(self) -> bool {
        matches!(self, Harm::ZeroSome(Part::Both) | Harm::PutBack(Part::Sums | Part::Both))
    }

    /// Harms these objects on a disk. `earlier`: a copy of it.
    pub fn inflict(
        self,
        disk: &MemoryDisk,
        earlier: &MemoryDisk,
        objects: &[ObjectId],
        rng: &mut SmallRng,
    ) {
        for (at, object) in objects.iter().enumerate() {
            let block = rng.random_range(0..2);
            let paths = |part| paths(*object, part).into_iter();
            let sums = &paths(Part::Sums).next().expect("it has one file of checksums");
            match self {
                Harm::Flip(part) => paths(part).for_each(|path| {
                    let start = if path == *sums { HEADER_BYTES } else { 0 };
                    let length = size(disk, &path).saturating_sub(start).max(1);
                    for _ in 0..2 {
                        disk.damage(
                            &path,
                            start + rng.random_range(0..length),
                            1 << rng.random_range(0..8),
                        );
                    }
                }),
                Harm::ZeroSome(part) => paths(part).for_each(|path| match path == *sums {
                    true => zero(disk, &path, HEADER_BYTES + 4 * block, 64),
                    false => zero(disk, &path, 4096 * block, 4096),
                }),
                Harm::ZeroHeader => zero(disk, sums, 0, 512),
                Harm::FlipHeader => {
                    [13, 37].into_iter().for_each(|at| _ = disk.damage(sums, at, 4))
                }
                Harm::ZeroAll(part) => paths(part).for_each(|path| zero(disk, &path, 0, u64::MAX)),
                Harm::Cut(part) => {
                    paths(part).for_each(|path| cut(disk, &path, size(disk, &path) / 2))
                }
                Harm::Empty(part) => paths(part).for_each(|path| cut(disk, &path, 0)),
                Harm::Remove(part) => paths(part).for_each(|path| _ = disk.remove(&path)),
                Harm::Swap(part) if at % 2 == 1 => {
                    let others = self::paths(objects[at - 1], part);
                    paths(part).zip(others).for_each(|(one, other)| disk.swap(&one, &other));
                }
                Harm::Swap(_) => {}
                Harm::PutBack(part) => {
                    disk.put_back(earlier, |path| paths(part).any(|own| own == path))
                }
            }
        }
    }
}

fn paths(object: ObjectId, part: Part) -> Vec<String> {
    let (data, sums) = (data_path(object), data_path(object).replace(".data", ".sum"));
    match part {
        Part::Data => vec![data],
        Part::Sums => vec![sums],
        Part::Both => vec![data, sums],
    }
}

fn size(disk: &MemoryDisk, path: &str) -> u64 {
    disk.open(path, false).unwrap().map_or(0, |file| file.size().unwrap())
}

fn zero(disk: &MemoryDisk, path: &str, offset: u64, length: u64) {
    let Some(file) = disk.open(path, false).unwrap() else { return };
    let length = length.min(file.size().unwrap().saturating_sub(offset));
    if length > 0 {
        assert!(file.write_at(&vec![0; length as usize], offset).is_ok());
        file.sync().unwrap();
    }
}

fn cut(disk: &MemoryDisk, path: &str, size: u64) {
    if let Some(file) = disk.open(path, false).unwrap() {
        file.set_size(size).unwrap();
        file.sync().unwrap();
    }
}
