//! The releases and their folders of fixtures.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use data_encoding::HEXLOWER;
use ministry_tests::{Program, sandbox};
use ministry_types::format::FEATURE_LEVEL;
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

/// Each release with its feature level, and the SHA-256 of its file `SHA256SUMS`.
const RELEASES: &[(&str, u32, &str)] = &[
    ("0ce3b96", 1, "20ce0fe069be4bc44f976453ccb39b73480d8b22584380af1184cc19a7df7ad1"),
    ("bdb654a", 2, "6d95e9a3270237ba45334bcef57d036f87e4e20947128e458c498c5dde5c3853"),
    ("9cb064b", 3, "5721ab522aced7e223efa8e2aa569c2393378c1269f83df301c0cbd2c86caa21"),
    ("9453446", 4, "907cc60c64b1de9aff7c8e6818619c7b1e66de2565162c6a348726d0981c8a3e"),
];
/// The release whose stores are converted. It has no feature level, and only folders, settings and what `legacy` needs.
const LEGACY: (&str, u32, &str) =
    ("880a9c3", 0, "ed1bcaad08fd24505070ece218c560cf1509ae29e4c577fdd89b58d4e9a73d1b");
const BYTES_MAX: u64 = 3 << 20;

/// The fixtures of one release.
pub struct Release {
    folder: PathBuf,
    level: u32,
}

impl Release {
    fn of(&(name, level, _): &(&str, u32, &str)) -> Release {
        println!("release {name}; repeat with: tests/run compatibility");
        Release { folder: ministry_tests::root().join("tests/compatibility").join(name), level }
    }

    pub fn all() -> impl Iterator<Item = Release> {
        RELEASES.iter().map(Release::of)
    }

    /// Returns the releases that had at least this feature level.
    pub fn since_level(level: u32) -> impl Iterator<Item = Release> {
        RELEASES.iter().filter(move |release| release.1 >= level).map(Release::of)
    }

    /// Returns the only release whose programs work together with those of this build.
    pub fn last() -> Release {
        Release::of(&RELEASES[RELEASES.len() - 1])
    }

    /// Returns all releases before the last one, apart from [`Release::legacy`].
    pub fn earlier() -> impl Iterator<Item = Release> {
        RELEASES[..RELEASES.len() - 1].iter().map(Release::of)
    }

    pub fn last_name() -> &'static str {
        RELEASES[RELEASES.len() - 1].0
    }

    pub fn legacy() -> Release {
        Release::of(&LEGACY)
    }

    pub fn all_and_legacy() -> impl Iterator<Item = Release> {
        RELEASES.iter().chain([&LEGACY]).map(Release::of)
    }

    pub fn has_pools(&self) -> bool {
        self.level >= 1
    }

    /// Such a release also has split placement groups in its folders.
    pub fn has_volumes(&self) -> bool {
        self.level >= 2
    }

    /// Such a release also has a suspension and local files.
    pub fn has_snapshots(&self) -> bool {
        self.level >= 3
    }

    /// Such a release also has a bounded trash, a register of certificates and a rotated authority.
    pub fn has_tiers(&self) -> bool {
        self.level >= 4
    }

    /// Returns the release whose fixtures are being written.
    pub fn next() -> Release {
        let folder = std::env::var_os("MINISTRY_FIXTURES").expect("run tests/compatibility/write");
        Release { folder: folder.into(), level: FEATURE_LEVEL }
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
            // The larger dictionary finds what the folders of the nodes have in common.
            .env("XZ_OPT", "-9")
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

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.folder.file_name().unwrap().display().fmt(f)
    }
}

pub fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, bytes).as_ref())
}

#[test]
fn fixtures_are_unchanged_and_small() {
    for entry @ (name, _, checksum) in RELEASES.iter().chain([&LEGACY]) {
        let release = Release::of(entry);
        assert_eq!(sha256(&fs::read(release.path("SHA256SUMS")).unwrap()), *checksum, "{name}");
        Program::new("sha256sum").args(["--check", "SHA256SUMS"]).dir(&release.folder).ok();
        let files = fs::read_dir(&release.folder).unwrap();
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert!(bytes < BYTES_MAX, "{name} has {bytes} bytes");
    }
}
