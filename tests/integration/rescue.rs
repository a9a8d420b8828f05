//! Files are rescued from the data folders of nodes that do not run.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};

use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, tree, wait};

use crate::MINUTE;

/// Size of a file in two chunks.
const LARGE: u64 = 70 << 20;

#[test]
fn two_of_three_nodes_give_back_every_file() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let top = cluster.mount(0).to_owned();
    tree::make(&top.join("tree"), size("MINISTRY_FILES", 200, 5_000) as usize, 7);
    fs::write(
        top.join("dense"),
        tree::bytes(4, (size("MINISTRY_RESCUE_MIB", 1, 1024) << 20) as usize),
    )
    .unwrap();
    fs::hard_link(top.join("tree/d0/e0/file-3.txt"), top.join("twice")).unwrap();
    let large = OpenOptions::new().create_new(true).write(true).open(top.join("large")).unwrap();
    large.write_all_at(&tree::bytes(1, 3 << 20), 1 << 20).unwrap();
    large.write_all_at(&tree::bytes(2, 100_000), LARGE - 100_000).unwrap();
    large.write_all_at(&tree::bytes(3, 4096), (4 << 20) + 40_960).unwrap();
    large.sync_all().unwrap();
    fs::create_dir(top.join("part")).unwrap();
    let created = cluster.create_ministry("/part");
    assert!(created.status.success(), "{created}");
    fs::write(top.join("part/file"), "in another ministry").unwrap();
    fs::hard_link(top.join("part/file"), top.join("remote")).unwrap();
    for (from, to) in [("dense", "part/dense"), ("tree/d0", "part/d0"), ("part", "tree/part")] {
        fs::rename(top.join(from), top.join(to)).unwrap();
    }
    // Then everything is in the logs of all nodes.
    cluster.plain_ctl().arg("sync").arg(&top).ok();
    cluster.wait_until_healthy();
    cluster.wait_until_applied();
    let expected = tree::read(&top);
    let inode = fs::metadata(top.join("large")).unwrap().ino();
    drop(large);
    cluster.kill_all(true);
    let damaged = cluster.objects_of(inode).into_iter().find(|path| {
        path.starts_with(cluster.data(0)) && path.extension().is_some_and(|kind| kind == "data")
    });
    let damaged = OpenOptions::new().write(true).open(damaged.expect("a replica")).unwrap();
    damaged.write_all_at(b"damage", 2 << 20).unwrap();
    let target = cluster.scratch().join("rescued");
    let rescue = |from: &[usize], to: &std::path::Path| {
        let folders = from.iter().map(|node| cluster.data(*node));
        let program = cluster.plain_ctl().arg("rescue").arg("--from").args(folders);
        program
            .arg("--to")
            .arg(to)
            .within(size("MINISTRY_RESCUE_MINUTES", 1, 10) as u32 * MINUTE)
            .run()
    };
    let rescued = rescue(&[0, 2], &target);
    assert!(rescued.status.success(), "{rescued}");
    tree::compare(&expected, &tree::read(&target));
    let blocks = fs::metadata(target.join("large")).unwrap().blocks();
    assert!(blocks * 512 < (3 << 20) + 120_000, "holes are holes: {blocks} sectors");
    let single = cluster.scratch().join("single");
    // As on a new file system.
    fs::create_dir_all(single.join("lost+found")).unwrap();
    let outdated = rescue(&[1], &single);
    assert_eq!(outdated.status.code(), Some(1), "one node cannot know the newest state");
    assert!(outdated.out.contains("may be outdated"), "{outdated}");
    tree::compare(&expected, &tree::read(&single));
    let again = rescue(&[0, 2], &target);
    assert_eq!(again.status.code(), Some(2), "{again}");
    assert!(again.err.contains("not empty"), "{again}");
    // Nothing was changed in the folders.
    cluster.start_all();
}

#[test]
fn the_folder_files_follows_the_names_and_keeps_no_removed_data() {
    let mut cluster = Cluster::with(Plan { nodes: 4, ..Plan::default() });
    for node in 0..4 {
        cluster.stop_node(node);
        cluster.set(node, "link_files_every", "1");
    }
    cluster.start_all();
    cluster.wait_until_healthy();
    let (top, data) = (cluster.mount(0).to_owned(), [0, 1, 2, 3].map(|node| cluster.data(node)));
    let links = |name: &str| data.each_ref().map(|data| data.join("files").join(name));
    let content = |seed| tree::bytes(seed, 10_001);
    let appears = |name: &str, seed| {
        wait::until_true(MINUTE, &format!("three nodes have {name}"), || {
            let found = links(name).into_iter().filter_map(|link| fs::read(link).ok());
            found.collect::<Vec<_>>() == vec![content(seed); 3]
        });
    };
    fs::create_dir(top.join("part")).unwrap();
    assert!(cluster.create_ministry("/part").status.success());
    fs::create_dir(top.join("part/old")).unwrap();
    // This node gets the files as copies of whole blocks.
    cluster.kill_node(3);
    (0..8).for_each(|seed| fs::write(top.join(format!("part/old/{seed}")), content(seed)).unwrap());
    cluster.start_node(3);
    (0..8).for_each(|seed| appears(&format!("part/old/{seed}"), seed));

    fs::rename(top.join("part/old/0"), top.join("part/old/1")).unwrap();
    appears("part/old/1", 0);
    fs::rename(top.join("part/old"), top.join("part/new")).unwrap();
    fs::rename(top.join("part/new/2"), top.join("part/old")).unwrap();
    appears("part/old", 2);
    appears("part/new/3", 3);
    // One node is no member of the ministry that keeps these inodes.
    for seed in 4..8 {
        fs::rename(top.join(format!("part/new/{seed}")), top.join(seed.to_string())).unwrap();
    }
    (4..8).for_each(|seed| appears(&seed.to_string(), seed));

    File::options().write(true).open(top.join("part/old")).unwrap().set_len(10 * LARGE).unwrap();
    wait::until_true(MINUTE, "a large file is a folder of parts", || {
        links("part/old").iter().filter(|link| link.is_dir()).count() >= 3
    });

    // Directories without data on a node cost it nothing.
    (0..100).for_each(|name| fs::create_dir(top.join(format!("empty-{name}"))).unwrap());
    let calls = || -> f64 {
        let count =
            |call| format!("ministry_transport_request_seconds_count{{request=\"Node.{call}\"}}");
        // Older programs list directories.
        (0..4)
            .flat_map(|node| ["probe", "list"].map(|call| cluster.metric(node, &count(call))))
            .sum()
    };
    let passes = |node| cluster.metric(node, "ministry_node_link_passes_total");
    let (passed, before) = ([0, 1, 2, 3].map(passes), calls());
    for (from, to) in [("4", "again"), ("again", "4"), ("4", "last")] {
        fs::rename(top.join(from), top.join(to)).unwrap();
        appears(to, 4);
    }
    // In each pass, the node outside of a ministry asks it for the files and three levels of names.
    let made = calls() - before;
    // One more may have been under way.
    let passes = 1.0 + (0..4).map(|node| passes(node) - passed[node]).fold(0.0, f64::max);
    assert!(made > 0.0 && made <= 2.0 * 4.0 * passes, "{made} calls in {passes} passes at most");

    // As a link that the next pass has not reached yet.
    let late = cluster.scratch().join("late");
    assert!(links("part/new/3").iter().any(|link| fs::hard_link(link, &late).is_ok()));
    fs::remove_dir_all(top.join("part/new")).unwrap();
    wait::until_true(MINUTE, "names and data are gone", || {
        late.metadata().unwrap().len() == 0 && !links("part/new").iter().any(|link| link.exists())
    });
}
