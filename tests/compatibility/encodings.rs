//! Bytes and value of each variant in the public stored types, and in the messages. `logs` has the private records.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::ops::Range;
use std::path::Path;

use data_encoding::HEXLOWER;
use ministry_namespace::{Command, CommandReply};
use ministry_roles_node::government::{Government, OrderReply, Proposal};
use ministry_tests::sandbox;
use ministry_types::government::Event;
use ministry_types::{InodeId, UncertainRegions};
use ministry_wire::admin::{AdminRequest, AdminResponse};
use ministry_wire::data::{ChangeId, DataReply, DataRequest, Returning, Unfinished};
use ministry_wire::join::{JoinRequest, JoinResponse};
use ministry_wire::minister::{MinistryRequest, MinistryResponse};
use ministry_wire::node::{NodeRequest, NodeResponse};
use ministry_wire::raft::{Applied, Entry, RaftRpcRequest, RaftRpcResponse, Vote};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::arbitrary::Arbitrary;
use crate::release::Release;

/// Samples that are kept even without a new variant, so that options and lists are filled.
const SAMPLES_MIN: usize = 12;
/// Values that are drawn at least, so that each method gets each kind of result.
const DRAWS_MIN: usize = 2000;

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

macro_rules! for_each_message {
    ($function:ident, $folder:expr) => {
        $function::<AdminRequest>(&$folder.join("admin-request"));
        $function::<AdminResponse>(&$folder.join("admin-reply"));
        $function::<JoinRequest>(&$folder.join("join-request"));
        $function::<JoinResponse>(&$folder.join("join-reply"));
        $function::<MinistryRequest>(&$folder.join("ministry-request"));
        $function::<MinistryResponse>(&$folder.join("ministry-reply"));
        $function::<NodeRequest>(&$folder.join("node-request"));
        $function::<NodeResponse>(&$folder.join("node-reply"));
        $function::<RaftRpcRequest>(&$folder.join("raft-request"));
        $function::<RaftRpcResponse>(&$folder.join("raft-reply"));
        $function::<DataRequest>(&$folder.join("data-request"));
        $function::<DataReply>(&$folder.join("data-reply"));
        // The payloads of data frames that are no file data.
        $function::<Vec<Unfinished>>(&$folder.join("data-unfinished"));
        $function::<Returning>(&$folder.join("data-returning"));
        $function::<UncertainRegions>(&$folder.join("data-regions"));
        $function::<Vec<InodeId>>(&$folder.join("data-objects"));
        $function::<Vec<(InodeId, ChangeId)>>(&$folder.join("data-changes"));
        $function::<Vec<Range<u64>>>(&$folder.join("data-dirty"));
    };
}

fn line(value: &(impl Serialize + Debug)) -> String {
    format!("{} {value:?}", HEXLOWER.encode(&postcard::to_vec(value).unwrap()))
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

/// Returns the names with which a value begins, such as `Status` and `Ok`.
fn outer_variants(value: &impl Debug) -> Vec<String> {
    let is_name = |word: &&str| word.chars().all(char::is_alphabetic);
    format!("{value:?}").split(['(', ' ']).take(2).take_while(is_name).map(str::to_owned).collect()
}

fn write<T: Serialize + DeserializeOwned + Debug>(file: &Path) {
    let (mut source, mut lines) = (Arbitrary::new(1, u64::MAX), Vec::new());
    // Some texts are addresses.
    source.suffix = ":7400";
    let (mut beginnings, mut draws) = (BTreeSet::new(), 0);
    while draws < DRAWS_MIN || source.chosen != source.offered {
        let known = source.chosen.len();
        let value: T = source.any();
        let is_new = beginnings.insert(outer_variants(&value)) || source.chosen.len() > known;
        if lines.len() < SAMPLES_MIN || is_new {
            lines.push(line(&value) + "\n");
        }
        draws += 1;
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
fn released_messages_decode_to_their_values_and_back() {
    let folder = Release::last().unpack("wire");
    for_each_message!(check, folder.path());
}

#[test]
#[ignore = "for a new release"]
fn write_fixture() {
    let folder = sandbox::folder();
    for_each_type!(write, folder.path());
    Release::next().pack("encodings", folder.path(), &["."]);
    let folder = sandbox::folder();
    for_each_message!(write, folder.path());
    Release::next().pack("wire", folder.path(), &["."]);
}
