use ministry_types::Epoch;

use super::*;

const FILE: InodeId = InodeId(7);
const REIGN: ReignId = ReignId { epoch: Epoch(1), incarnation: 1 };
const NEXT: ReignId = ReignId { epoch: Epoch(2), incarnation: 1 };

fn not_own() -> bool {
    false
}

fn reply(reign: ReignId, alone: bool) -> WriteRightsReply {
    let ownership = if alone { Ownership::Alone } else { Ownership::Shared };
    WriteRightsReply {
        reign,
        ownership,
        regions: None,
        is_contested: false,
        truncate_sequences: BTreeMap::new(),
    }
}

fn with_right() -> WriteRights {
    let rights = WriteRights::default();
    rights.begin_reign(REIGN);
    let request = rights.request(vec![FILE]);
    assert!(request.answered(&reply(REIGN, false)));
    drop(request);
    rights
}

#[tokio::test(start_paused = true)]
async fn a_right_is_returned_when_it_is_idle_and_requested_again() {
    let rights = with_right();
    assert!(rights.begin(FILE, &WHOLE_FILE, not_own));
    tokio::time::advance(2 * IDLE_AFTER).await;
    assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![], 1), "a change is under way");
    rights.end(FILE, true);
    tokio::time::advance(IDLE_AFTER).await;
    assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![FILE], 1));
    assert!(!rights.begin(FILE, &WHOLE_FILE, not_own));
    assert_eq!(
        rights.return_idle(&BTreeSet::new()),
        (vec![FILE], 1),
        "the minister may not know yet"
    );
    rights.returned(&[FILE], 1);
    assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![], 1));
}

#[tokio::test(start_paused = true)]
async fn a_right_that_is_being_requested_is_not_returned() {
    let rights = with_right();
    tokio::time::advance(IDLE_AFTER).await;
    assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![FILE], 1));
    let request = rights.request(vec![FILE]);
    assert_eq!(
        rights.return_idle(&BTreeSet::new()),
        (vec![], 2),
        "the minister may have added it already"
    );
    drop(request);
    assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![FILE], 2), "nobody received the reply");
}

#[tokio::test(start_paused = true)]
async fn a_right_stays_while_storage_may_receive_a_dropped_change() {
    let rights = with_right();
    assert!(rights.begin(FILE, &WHOLE_FILE, not_own));
    rights.end(FILE, false);
    tokio::time::advance(OPERATION_TIMEOUT).await;
    assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![], 1));
    tokio::time::advance(IDLE_AFTER).await;
    assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![FILE], 1));
}

#[tokio::test(start_paused = true)]
async fn a_later_change_does_not_end_the_right_of_one_that_storage_may_still_receive() {
    let rights = WriteRights::default();
    rights.begin_reign(REIGN);
    for is_done in [false, true] {
        assert!(rights.begin(FILE, &WHOLE_FILE, || true));
        rights.end(FILE, is_done);
    }
    assert_eq!(rights.undeclared(), [FILE], "the minister learns of it before others use the file");
}

#[tokio::test(start_paused = true)]
async fn a_new_minister_knows_the_rights_before_a_change_begins() {
    let rights = with_right();
    assert_eq!(
        rights.end_reign(),
        HeldRights { writing: vec![FILE], requested: 2, ..HeldRights::default() }
    );
    assert!(!rights.begin(FILE, &WHOLE_FILE, not_own));
    let late = rights.request(vec![InodeId(8)]).answered(&reply(REIGN, false));
    assert!(!late, "the last minister gave it too late");
    rights.begin_reign(NEXT);
    assert!(
        rights.begin(FILE, &WHOLE_FILE, not_own) && !rights.begin(InodeId(8), &WHOLE_FILE, not_own)
    );
}

#[tokio::test(start_paused = true)]
async fn files_in_own_directories_need_a_right_only_when_these_are_given_back() {
    let rights = with_right();
    let own = InodeId(9);
    assert!(rights.begin(own, &WHOLE_FILE, || true));
    assert_eq!(rights.undeclared(), [own]);
    assert!(rights.request(vec![own]).answered(&reply(REIGN, false)));
    assert!(rights.undeclared().is_empty());
    rights.end(own, true);
    assert!(rights.begin(own, &WHOLE_FILE, not_own));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_others_want_is_not_kept_by_a_reply_that_was_under_way() {
    let rights = with_right();
    for is_shared in [true, false] {
        let request = rights.request(vec![FILE]);
        if is_shared {
            rights.share(&[FILE]);
        }
        assert!(request.answered(&reply(REIGN, true)));
        drop(request);
        assert_eq!(rights.use_alone(FILE, &WHOLE_FILE).is_none(), is_shared);
    }
    rights.share(&[FILE]);
    assert_eq!(rights.use_alone(FILE, &WHOLE_FILE), None);
}

#[tokio::test(start_paused = true)]
async fn a_confined_right_covers_only_its_regions_whatever_reply_comes_late() {
    let rights = with_right();
    let wanted = || RegionsWanted { required: 10..20, desired: Regions::default() };
    assert!(rights.begin(FILE, &(0..5), not_own));
    rights.end(FILE, false);
    assert!(rights.confine(FILE, wanted()).is_none(), "storage may still get that write");
    tokio::time::advance(OPERATION_TIMEOUT).await;
    let (earlier, request) = (rights.request(vec![FILE]), rights.confine(FILE, wanted()).unwrap());
    assert!(!rights.begin(FILE, &(10..20), not_own), "the minister may have narrowed it");
    assert!(
        request
            .answered(&WriteRightsReply { regions: Some((10..30).into()), ..reply(REIGN, true) })
    );
    assert!(earlier.answered(&reply(REIGN, true)));
    assert_eq!(
        [10..30, 29..31, WHOLE_FILE].map(|bytes| rights.use_alone(FILE, &bytes).is_some()),
        [true, false, false]
    );
    assert!(!rights.begin(FILE, &(9..11), not_own));
    assert!(rights.request(vec![FILE]).answered(&reply(REIGN, false)));
    assert_eq!(rights.use_alone(FILE, &(0..5)), None, "others write to the file too");
}

#[tokio::test(start_paused = true)]
async fn the_right_to_a_closed_file_is_returned_at_once_when_others_want_it() {
    let rights = with_right();
    assert_eq!(rights.return_closed(vec![FILE]).0, []);
    assert!(rights.begin(FILE, &WHOLE_FILE, not_own));
    rights.closed(FILE);
    assert_eq!(rights.return_closed(vec![FILE]).0, [], "another handle is writing");
    rights.end(FILE, true);
    assert_eq!(rights.return_closed(vec![FILE]), (vec![FILE], 1));
    assert!(!rights.begin(FILE, &WHOLE_FILE, not_own));
}

/// The directory of the file is given back during a write, and a keep-alive overtakes the reply.
#[tokio::test(start_paused = true)]
async fn the_end_of_a_change_in_an_own_directory_does_not_return_a_requested_right() {
    for is_answered in [true, false] {
        let rights = WriteRights::default();
        rights.begin_reign(REIGN);
        assert!(rights.begin(FILE, &WHOLE_FILE, || true));
        let request = rights.request(rights.undeclared());
        rights.end(FILE, true);
        assert_eq!(rights.return_idle(&BTreeSet::new()), (vec![], 1));
        if is_answered {
            assert!(request.answered(&reply(REIGN, false)));
        }
        drop(request);
        let (returned, _) = rights.return_idle(&BTreeSet::new());
        assert_eq!(returned.is_empty(), is_answered);
    }
}
