//! The releases and their folders of fixtures.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use ministry_tests::{Program, sandbox, sizes};
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

/// Each release with the SHA-256 of its file `SHA256SUMS`.
const RELEASES: &[(&str, &str)] = &[
    ("0ce3b96", "3158d744924bef0c50fa6e4ee86f82b4d0b46f320e10d3e2f50c744a4a74dc99"),
    ("bdb654a", "334f2e8a47a58bf611a719161b0e1ebc7b153e977b38adf598fdf61a810f60c0"),
    ("9cb064b", "43d4a920014f662bc20629e6e195a6aa09d59862095ab607e5a1ba90fa88dd97"),
];
/// The same for the release whose stores are converted. It has only folders, interfaces and what `legacy` needs.
const LEGACY: (&str, &str) =
    ("880a9c3", "0661bc249430ee1009cb62967837b0360799eaf0f2cac11f7cea540eb7698734");
const BYTES_MAX: u64 = 3 << 20;

/// The fixtures of one release.
pub struct Release {
    folder: PathBuf,
}

impl Release {
    pub fn named(name: &str) -> Release {
        Release { folder: ministry_tests::root().join("tests/compatibility").join(name) }
    }

    pub fn all() -> impl Iterator<Item = Release> {
        Release::since(0)
    }

    fn since(first: usize) -> impl Iterator<Item = Release> {
        RELEASES[first..].iter().map(|(name, _)| {
            println!("release {name}; repeat with: tests/run compatibility");
            Release::named(name)
        })
    }

    /// Returns the releases that a later one must talk to.
    pub fn rolling() -> impl Iterator<Item = Release> {
        Release::all().filter(Release::rolls)
    }

    /// Returns the releases that had feature level 3.
    pub fn with_snapshots() -> impl Iterator<Item = Release> {
        Release::all().filter(Release::has_snapshots)
    }

    /// Returns the releases whose killed nodes are started: the last one, and in a long run all.
    pub fn started() -> impl Iterator<Item = Release> {
        Release::since(if sizes::is_long() { 0 } else { RELEASES.len() - 1 })
    }

    pub fn last_name() -> &'static str {
        RELEASES[RELEASES.len() - 1].0
    }

    pub fn legacy() -> Release {
        println!("release {}; repeat with: tests/run compatibility", LEGACY.0);
        Release::named(LEGACY.0)
    }

    pub fn all_and_legacy() -> impl Iterator<Item = Release> {
        Release::all().chain(std::iter::once_with(Release::legacy))
    }

    pub fn has_pools(&self) -> bool {
        !self.folder.ends_with(LEGACY.0)
    }

    /// Such a release also has volumes and split placement groups in its folders.
    pub fn rolls(&self) -> bool {
        self.has_pools() && !self.folder.ends_with("0ce3b96")
    }

    /// Such a release also has a suspension and local files.
    pub fn has_snapshots(&self) -> bool {
        self.rolls() && !self.folder.ends_with("bdb654a")
    }

    /// Returns the release whose fixtures are being written.
    pub fn next() -> Release {
        let folder = std::env::var_os("MINISTRY_FIXTURES").expect("run tests/compatibility/write");
        Release { folder: folder.into() }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.folder.join(file)
    }

    pub fn write_lines(&self, file: &str, lines: &BTreeSet<String>) {
        let text: String = lines.iter().flat_map(|line| [line, "\n"]).collect();
        fs::write(self.path(file), text).unwrap();
    }

    /// Panics unless each line of a fixture is among `present`.
    pub fn assert_kept(&self, file: &str, present: &BTreeSet<String>) {
        let text = fs::read_to_string(self.path(file)).unwrap();
        let lost: Vec<&str> = text.lines().filter(|line| !present.contains(*line)).collect();
        assert!(lost.is_empty(), "{file}: changed or removed:\n{}", lost.join("\n"));
    }

    pub fn pack(&self, name: &str, folder: &Path, members: &[&str]) {
        // RocksDB's diagnostic logs describe the machine.
        Program::new("tar")
            .args(["--sparse", "--numeric-owner", "--sort=name", "--exclude=LOG*", "-cJf"])
            .arg(self.path(&format!("{name}.tar.xz")))
            .args(members)
            .dir(folder)
            .ok();
    }

    pub fn unpack_into(&self, name: &str, folder: &Path) {
        Program::new("tar").arg("-xJf").arg(self.path(&format!("{name}.tar.xz"))).dir(folder).ok();
    }

    pub fn unpack(&self, name: &str) -> TempDir {
        let folder = sandbox::folder();
        self.unpack_into(name, folder.path());
        folder
    }
}

pub fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, bytes).as_ref())
}

#[test]
fn fixtures_are_unchanged_and_small() {
    for (name, checksum) in RELEASES.iter().chain([&LEGACY]) {
        let release = Release::named(name);
        assert_eq!(sha256(&fs::read(release.path("SHA256SUMS")).unwrap()), *checksum, "{name}");
        Program::new("sha256sum").args(["--check", "SHA256SUMS"]).dir(&release.folder).ok();
        let files = fs::read_dir(&release.folder).unwrap();
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert!(bytes < BYTES_MAX, "{name} has {bytes} bytes");
    }
}
