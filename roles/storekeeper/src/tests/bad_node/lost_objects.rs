//! A member has lost the files of an object, or its store has gone back.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_new_disk_gets_the_objects_that_its_master_has_lost() {
    let mut bench = Bench::new().await;
    bench.lose_while_down(0).await;
    bench.replace_disk(2).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_master_that_has_lost_an_object_reads_it_from_the_others() {
    let mut bench = Bench::new().await;
    bench.lose_while_down(0).await;
    bench.assert_read().await;
    assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![0]));
}

#[tokio::test(start_paused = true)]
async fn a_slave_that_has_lost_an_object_answers_no_read() {
    let mut bench = Bench::new().await;
    bench.lose_while_down(1).await;
    let (client, inode) = (bench.cluster.client(2), bench.object.inode);
    let reads = [(); 9].map(|()| client.read_any(inode, 0, 9_000, CHUNK, &bench.marks, soon()));
    for read in futures::future::join_all(reads).await {
        assert!(read.unwrap() == bench.bytes[..9_000]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_begins_no_lost_object_anew() {
    for bad in 0..3 {
        let mut bench = Bench::new().await;
        bench.lose_while_down(bad).await;
        bench.write(LENGTH - 4, bytes(3, 4)).await;
        assert_eq!((bench.are_right(), bench.named()), (vec![true; 3], vec![bad]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_returning_member_that_has_lost_an_object_gets_more_than_it_has_missed() {
    let mut bench = Bench::new().await;
    bench.stop(2).await;
    bench.put_back(2, &MemoryDisk::default());
    bench.write(0, bytes(3, 4)).await;
    bench.start(2).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_scrub_finds_objects_that_only_the_slaves_have() {
    let mut bench = Bench::new().await;
    bench.lose_while_down(0).await;
    bench.scrub(None).await;
    assert_eq!(bench.are_right(), [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_has_gone_back_is_compared_in_full() {
    let mut bench = Bench::new().await;
    bench.stop(1).await;
    bench.disk(1).put_back(&bench.earlier[1], |_| true);
    bench.start(1).await;
    assert_eq!(bench.are_right(), [true; 3]);
    assert!(bench.keeper(1).health().went_back);
    bench.stop(2).await;
    bench.start(2).await;
    assert!(!bench.keeper(2).health().went_back, "a restart is no step back");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_loses_a_file_which_it_has_just_written_is_named() {
    for is_lost in [false, true] {
        let mut bench = Bench::new().await;
        bench.write(0, bytes(3, LENGTH)).await;
        bench.shut_down(&[2]).await;
        if is_lost {
            bench.put_back(2, &MemoryDisk::default());
        }
        bench.start(2).await;
        assert_eq!(bench.named(), Vec::from_iter(is_lost.then_some(2)));
    }
}
