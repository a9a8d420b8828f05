use ministry_types::operations::Entry;

use super::*;

/// Returns a bench that has got a directory without its names, which are numbers. It has two pages.
fn with_partial() -> (Bench, InodeId) {
    let names: Vec<String> = (0..260).map(|number| number.to_string()).collect();
    let (bench, old, _) = with_existing(&Vec::from_iter(names.iter().map(String::as_str)));
    bench.get_without_names(old);
    (bench, old)
}

impl Bench {
    fn get_without_names(&self, directory: InodeId) {
        let (requested, mut reply) = self.request(&unlink(directory, "0"));
        reply.given = Vec::from_iter(self.rules.own_records(&self.kv, directory, 0).unwrap());
        requested.answered(reply, &self.cache);
    }

    /// Returns the page that a query needs, and all names that the minister has.
    fn page(&self, query: &Query) -> (Page, Vec<Entry>) {
        let Here::Page(page) = self.journal.query(&Caller::root(), query) else {
            panic!("{query:?} needs no page")
        };
        let answer = self.rules.query(&self.kv, &Caller::root(), &list(page.directory));
        let Ok(Ok(Answer::Listing { entries, .. })) = answer else { panic!("{answer:?}") };
        (page, entries)
    }

    fn lacks(&self, directory: InodeId, name: &str) -> bool {
        self.journal.query(&Caller::root(), &lookup(directory, name))
            == Here::Done(Err(FsError::NotFound))
    }
}

fn list(inode: InodeId) -> Query {
    Query::List { inode, after: 0, entries_max: 999, attributes: false, access: AccessTimes::Never }
}

#[tokio::test(start_paused = true)]
async fn with_the_filter_of_a_tenure_new_names_need_no_page_and_come_with_none() {
    let (mut bench, old, _) = with_existing(&["0"]);
    let (requested, mut reply) = bench.request(&unlink(old, "0"));
    reply.given = Vec::from_iter(bench.rules.own_records(&bench.kv, old, 0).unwrap());
    reply.given[0].filter = bench.rules.name_filter(&bench.kv, old).unwrap();
    requested.answered(reply, &bench.cache);
    bench.here(&create(old, "new", FileKind::Regular)).unwrap();
    assert_eq!(bench.send(), 1);
    bench.here(&unlink(old, "new")).unwrap();
    let (page, entries) = bench.page(&lookup(old, "0"));
    bench.journal.add_page(&page, entries);
    assert_eq!((bench.lacks(old, "new"), bench.lacks(old, "0")), (true, false));
}

#[tokio::test(start_paused = true)]
async fn no_page_brings_back_a_name_whose_removal_is_not_sent() {
    let (mut bench, old) = with_partial();
    let (root, again) = (Caller::root(), create(old, "0", FileKind::Regular));
    assert!(matches!(bench.journal.change(&root, &again), Here::Page(_)));
    let (page, entries) = bench.page(&lookup(old, "0"));
    bench.journal.add_page(&page, entries.clone());
    assert_eq!(bench.here(&again), Err(FsError::Exists));
    bench.get(&unlink(old, "0"));
    bench.here(&unlink(old, "0")).unwrap();
    for (page, entries) in [(page, entries), bench.page(&list(old))] {
        bench.journal.add_page(&page, entries);
        assert!(bench.lacks(old, "0"));
    }
    assert_eq!(bench.send(), 1);
    let logged = bench.rules.query(&bench.kv, &root, &list(old)).unwrap().unwrap();
    assert_eq!(bench.journal.query(&root, &list(old)), Here::Done(Ok(logged)));
}

#[tokio::test(start_paused = true)]
async fn a_page_from_before_a_recall_is_ignored() {
    let (mut bench, old) = with_partial();
    let (late, entries) = bench.page(&lookup(old, "0"));
    bench.journal.give_back(&[old], &bench.cache).await;
    bench.change(unlink(old, "0"));
    tokio::time::advance(Duration::from_secs(100)).await;
    bench.get_without_names(old);
    bench.journal.add_page(&late, entries);
    let (page, entries) = bench.page(&lookup(old, "0"));
    bench.journal.add_page(&page, entries);
    assert!(bench.lacks(old, "0"));
}

#[tokio::test(start_paused = true)]
async fn the_name_of_an_own_directory_needs_the_page_of_its_parent() {
    let (mut bench, old, _) = with_existing(&[]);
    let Outcome::Attributes(below) = bench.change(create(old, "below", FileKind::Directory)) else {
        panic!("no directory")
    };
    [old, below.inode].into_iter().for_each(|directory| bench.get_without_names(directory));
    let query = Query::Parent { inode: below.inode };
    let (page, entries) = bench.page(&query);
    bench.journal.add_page(&page, entries);
    let answer = Answer::Parent { parent: old, name: "below".into() };
    assert_eq!(bench.journal.query(&Caller::root(), &query), Here::Done(Ok(answer)));
}
