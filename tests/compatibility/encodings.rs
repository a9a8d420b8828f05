//! Bytes and value of each variant in the public stored types. `logs` has the private records.

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use data_encoding::HEXLOWER;
use ministry_namespace::{Command, CommandReply};
use ministry_roles::government::{Government, OrderReply, Proposal};
use ministry_tests::sandbox;
use ministry_types::government::Event;
use ministry_wire::raft::{Applied, Entry, Vote};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::arbitrary::Arbitrary;
use crate::release::Release;

/// Samples that are kept even without a new variant, so that options and lists are filled.
const SAMPLES_MIN: usize = 12;

macro_rules! for_each_type {
    ($function:ident, $folder:expr) => {
        $function::<Command>(&$folder.join("command"));
        $function::<CommandReply>(&$folder.join("command-reply"));
        $function::<Proposal>(&$folder.join("proposal"));
        $function::<OrderReply>(&$folder.join("order-reply"));
        $function::<Government>(&$folder.join("government"));
        $function::<Event>(&$folder.join("event"));
        $function::<Entry>(&$folder.join("raft-entry"));
        $function::<Vote>(&$folder.join("raft-vote"));
        $function::<Applied>(&$folder.join("raft-applied"));
    };
}

fn line(value: &(impl Serialize + Debug)) -> String {
    format!("{} {value:?}", HEXLOWER.encode(&postcard::to_stdvec(value).unwrap()))
}

fn check<T: Serialize + DeserializeOwned + Debug>(file: &Path) {
    for expected in fs::read_to_string(file).unwrap().lines() {
        let (bytes, value) = expected.split_once(' ').unwrap();
        let decoded = postcard::from_bytes::<T>(&HEXLOWER.decode(bytes.as_bytes()).unwrap());
        let found = line(&decoded.expect(value));
        // The first word is the bytes. The value may have more words: fields that serde skips.
        let mut words = found.split([' ', ',', ')']);
        let is_kept = expected.split([' ', ',', ')']).all(|word| words.any(|other| other == word));
        assert!(is_kept, "release: {expected}\nnow:     {found}");
    }
}

fn write<T: Serialize + DeserializeOwned + Debug>(file: &Path) {
    let (mut source, mut lines) = (Arbitrary::new(1, u64::MAX), Vec::new());
    while lines.len() < SAMPLES_MIN || source.chosen != source.offered {
        let known = source.chosen.len();
        let value: T = source.any();
        if lines.len() < SAMPLES_MIN || source.chosen.len() > known {
            lines.push(line(&value) + "\n");
        }
    }
    fs::write(file, lines.concat()).unwrap();
}

#[test]
fn stored_bytes_decode_to_their_values_and_back() {
    for release in Release::all() {
        let folder = release.unpack("encodings");
        for_each_type!(check, folder.path());
    }
}

#[test]
#[ignore = "for a new release"]
fn write_fixture() {
    let folder = sandbox::folder();
    for_each_type!(write, folder.path());
    Release::next().pack("encodings", folder.path(), &["."]);
}
