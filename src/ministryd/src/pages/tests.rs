use std::time::Duration;

use ministry_report::findings::Detail;
use ministry_report::sample::{self, id, sample};
use ministry_types::government::Event;
use ministry_types::quota::Quota;
use ministry_types::snapshots::Schedule;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::VolumeSetting;
use ministry_types::{ClientId, Timestamp};
use ministry_wire::hello::Subject;
use ministry_wire::inventory::Inventory;
use ministry_wire::register::{Connection, Sighting};

use super::facts::Facts;
use super::frame::Page;
use super::loads::LoadHistory;
use super::{HISTORY_ORDERS, mounts, nodes, orders, status, volumes};

pub(super) fn order(second: i64, order: &str, subject: &str, text: &str) -> Event {
    Event {
        index: 1,
        time: Timestamp::new(second, 0),
        president: id(1),
        order: order.into(),
        subject: subject.into(),
        text: text.into(),
        reason: "its minister was silent for 0.3 s".into(),
    }
}

/// The last node is down, all quotas are full, and a mount has lost changes. `name` is that of all that users can name.
fn facts(nodes: u8, volumes: u64, name: &str) -> Facts {
    let volume = |number| {
        let mut facts = sample::volume(number + 2, &format!("/{name}"));
        facts
            .volume
            .settings
            .set(VolumeSetting::Quota(Some(Quota::new(Some(1 << 30), Some(2_000)))));
        facts
            .volume
            .settings
            .set(VolumeSetting::Trash(Some(TrashPolicy { keep: Duration::from_hours(48) })));
        facts.schedule =
            Some(Schedule { every: Duration::from_hours(1), keep: 24, daily: 7, weekly: 4 });
        (facts.snapshots, facts.newest_snapshot) = (3, Some(Timestamp(0)));
        facts
    };
    let inventory = Inventory {
        cold: Default::default(),
        time: Timestamp::new(600, 0),
        volumes: (0..volumes).map(volume).collect(),
        hosts: (1..=nodes).map(|number| (id(number), format!("store{number}"))).collect(),
        snapshot_bytes: Some(1 << 30),
        is_rotating: false,
        refused: Vec::new(),
        losses: vec![sample::loss(name)],
        exposed: vec![sample::loss(name)],
    };
    Facts {
        me: id(1),
        has_loads: true,
        cluster: sample(nodes),
        health: Default::default(),
        inventory,
    }
}

fn all_pages(facts: &Facts, mounts: usize, name: &str) -> [String; 5] {
    let host: String = name.chars().take(64).collect();
    let since =
        Sighting { time: Timestamp(0), address: [192, 0, 2, 7].into(), host: Some(host.clone()) };
    let mount = Connection {
        subject: Subject::Client(ClientId([7; 16])),
        since,
        software: name.to_owned(),
    };
    let appoint = |second| {
        order(
            second as i64,
            "appoint",
            &format!("ministry {second}"),
            &format!("01010101 is minister {name}"),
        )
    };
    let history = Vec::from_iter((0..HISTORY_ORDERS).map(appoint));
    let pages = [
        status::page(facts, &history[..15], &LoadHistory::default(), Detail::Names),
        nodes::page(facts),
        volumes::page(&facts.inventory),
        mounts::page(&vec![(mount, Some(host)); mounts], true),
        orders::page(facts, &history),
    ];
    pages.map(|page: Page| page.framed(true))
}

#[test]
fn the_pages_show_what_is_wrong_and_what_was_ordered_and_escape_names() {
    let mut facts = facts(3, 1, "<script>");
    facts.cluster.map.ministries.values_mut().next().unwrap().path = "/<script>".into();
    facts.inventory.hosts.insert(id(2), "<script>".into());
    let expected: [&[&str]; 5] = [
        &[
            "Ministry needs you",
            "In /&lt;script&gt;, writes fail: its quota is full.",
            "a mount on &lt;script&gt; (192.0.2.7) could not apply changes",
            "node 03030303 at 10.0.0.3:7400 does not answer",
            "ministryctl node replace 03030303 --by NEW-NODE",
            "is brought up to date: 50 %",
            "1.0 GiB in 1 volume; 1.0 GiB in 3 snapshots",
            "1970-01-01 00:00:14",
            "its minister was silent for 0.3 s",
        ],
        &[
            "store3",
            "256.0 GiB of 1.0 TiB",
            "src=\"/graphs/0\"",
            "src=\"http://10.0.0.2:7500/graphs/0\"",
        ],
        &[
            "1.0 GiB of 1.0 GiB",
            "1000 of 2000",
            "kept for 2d",
            "3, the last 10 minutes ago",
            "every 1h, keep 24, 7 daily, 4 weekly",
        ],
        &["192.0.2.7", "07070707"],
        &["01010101 store1 from 1970-01-01 00:04:59"],
    ];
    for (page, texts) in all_pages(&facts, 1, "<script>").iter().zip(expected) {
        for text in texts.iter().chain(&["&lt;script&gt;"]) {
            assert!(page.contains(text), "{text} is missing in {page}");
        }
        assert!(!page.contains("<script"), "{page}");
    }
}

#[test]
fn without_the_setting_a_finding_names_no_directory_and_no_machine() {
    let page =
        status::page(&facts(3, 1, "private"), &[], &LoadHistory::default(), Detail::Anonymous)
            .framed(false);
    assert!(
        page.contains("In a volume, writes fail") && page.contains("a mount could not apply"),
        "{page}"
    );
    assert!(!page.contains("private") && !page.contains("192.0.2.7"), "{page}");
}

#[test]
fn each_page_of_a_large_cluster_stays_under_a_mebibyte() {
    let name = "long-name/".repeat(400);
    for count in [1_000, 10_000] {
        let sizes =
            all_pages(&facts(200, count, &name), count as usize, &name).map(|page| page.len());
        assert!(sizes.iter().all(|size| *size < 1 << 20), "{sizes:?}");
    }
}
