//! A member starts from an older copy of its log and its state.

use super::*;

const ALL: [u8; 3] = [1, 2, 3];

impl Cluster {
    /// Three members with five commands, and a copy of the second one. The first leads.
    async fn with_copy(kind: GroupKind, settings: Settings) -> (Cluster, Node) {
        let cluster = Cluster::with(kind, &ALL, settings).await;
        assert!(cluster.group(1).initialize(ids(&ALL)).await.unwrap());
        cluster.appoint(1).await;
        cluster.propose(1, 0..5).await;
        cluster.all_have(&ALL, 5).await;
        let Node { log, spool, list, .. } = &cluster.nodes[&2];
        let (log, spool) = (log.synced_copy(), spool.synced_copy());
        let copy = Node { log, spool, list: Arc::new(list.synced_copy()), groups: None };
        (cluster, copy)
    }

    fn reverted(&self, leader: u8) -> BTreeSet<NodeId> {
        self.nodes[&leader].groups.as_ref().unwrap().reverted_members().into_keys().collect()
    }

    /// Lets these members stand in turn for a time, and none may win.
    async fn stand_in_vain(&self, candidates: [u8; 2], time: Duration) {
        let began = Instant::now();
        while began.elapsed() < time {
            for candidate in candidates {
                self.group(candidate).elect().await.unwrap();
                sleep(Duration::from_millis(30)).await;
                assert!(
                    self.nobody_leads(&candidates),
                    "{candidate} leads without committed entries"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reverted_member_is_named_and_refilled_from_the_log_or_a_snapshot() {
    for (kind, commands) in
        [(GroupKind::Appointed, 10), (GroupKind::Elected, 10), (GroupKind::Appointed, 200)]
    {
        let (mut cluster, copy) = Cluster::with_copy(kind, small_log()).await;
        cluster.propose(1, 5..commands).await;
        cluster.all_have(&ALL, commands).await;
        cluster.kill(3).await;
        cluster.restart(3).await;
        cluster.kill(2).await;
        cluster.nodes.insert(2, copy);
        cluster.restart(2).await;
        cluster.all_have(&ALL, commands).await;
        assert_eq!(cluster.reverted(1), ids(&[2]), "an ordinary restart is not named");
        cluster.kill(3).await;
        cluster.propose(1, commands..commands + 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_reverted_member_elects_nobody_who_lacks_what_its_leader_has_committed() {
    let (mut cluster, copy) = Cluster::with_copy(GroupKind::Appointed, small_log()).await;
    cluster.switch.cut_off(id(3), true);
    cluster.propose(1, 5..200).await;
    cluster.kill(2).await;
    cluster.nodes.insert(2, copy);
    cluster.switch.slow_down_snapshots(SOON);
    cluster.restart(2).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.reverted(1), ids(&[2]));
    assert!(cluster.nodes[&2].list.len() <= 5, "its snapshot is under way");
    cluster.kill(1).await;
    cluster.switch.cut_off(id(3), false);
    cluster.stand_in_vain([2, 3], Duration::from_secs(30)).await;
    cluster.switch.slow_down_snapshots(Duration::ZERO);
    cluster.restart(1).await;
    cluster.appoint(1).await;
    cluster.all_have(&ALL, 200).await;
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_of_all_a_reverted_member_and_one_that_lags_elect_nobody() {
    for kind in [GroupKind::Appointed, GroupKind::Elected] {
        let (mut cluster, copy) = Cluster::with_copy(kind, Settings::simulation(1)).await;
        cluster.kill(3).await;
        cluster.propose(1, 5..10).await;
        cluster.kill(1).await;
        cluster.kill(2).await;
        cluster.nodes.insert(2, copy);
        cluster.restart(2).await;
        cluster.restart(3).await;
        cluster.stand_in_vain([2, 3], Duration::from_secs(10)).await;
        cluster.restart(1).await;
        cluster.stand_in_vain([2, 3], SOON).await;
        cluster.appoint(1).await;
        cluster.all_have(&ALL, 10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_away_or_never_stands_holds_up_an_election_only_for_a_time() {
    for is_away in [true, false] {
        let (mut cluster, _) =
            Cluster::with_copy(GroupKind::Appointed, Settings::simulation(1)).await;
        cluster.kill(2).await;
        cluster.kill(3).await;
        drop(cluster.group(1).propose(Bytes::from("never committed")));
        sleep(Duration::from_millis(50)).await;
        cluster.kill(1).await;
        for number in ALL.into_iter().skip(usize::from(is_away)) {
            cluster.restart(number).await;
        }
        cluster.stand_in_vain([2, 3], Duration::from_secs(18)).await;
        cluster.appoint(2).await;
        cluster.propose(2, 5..6).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_has_forgotten_its_vote_does_not_follow_the_replaced_leader() {
    let (mut cluster, copy) =
        Cluster::with_copy(GroupKind::Appointed, Settings::simulation(1)).await;
    cluster.switch.separate(id(1), id(3));
    cluster.switch.cut_off(id(1), true);
    cluster.appoint(3).await;
    cluster.propose(3, 5..10).await;
    cluster.kill(2).await;
    // Its successor's next message must not be what tells the member.
    cluster.kill(3).await;
    cluster.restart(3).await;
    cluster.nodes.insert(2, copy);
    cluster.restart(2).await;
    cluster.switch.cut_off(id(1), false);
    sleep(SOON).await;
    assert!(cluster.nobody_leads(&[1]), "it could commit other entries at the same indexes");
    // Both have just started, so they wait for the member that one of them does not reach.
    sleep(Duration::from_secs(15)).await;
    cluster.appoint(3).await;
    cluster.all_have(&[2, 3], 10).await;
}
