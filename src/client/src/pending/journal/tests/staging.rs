//! Staged files: the ministry gets the same file whichever way the content takes, and no content is left behind.

use bytes::Bytes;
use ministry_types::Layout;
use ministry_types::limits::{STAGED_BYTES_MAX, STAGED_FILE_BYTES_MAX};
use ministry_types::operations::move_out_mark;

use super::*;

impl Bench {
    fn stage(&self, file: InodeId, offset: Option<u64>, data: &[u8]) -> Here<Attributes> {
        self.journal.stage(&Caller::root(), file, offset, &Bytes::copy_from_slice(data))
    }

    /// Creates a file with 100 inline bytes and 9,000 staged ones.
    fn staged_file(&self, name: &str) -> InodeId {
        let inode = self.create(self.directory, name, FileKind::Regular);
        let data = vec![1; 100].into();
        self.here(&Operation::WriteInline { inode, at: WriteAt::End, data }).unwrap();
        assert!(matches!(self.stage(inode, None, &[2; 9_000]), Here::Done(_)));
        inode
    }

    fn logged(&self, inode: InodeId) -> Option<Attributes> {
        self.rules.attributes(&self.kv, inode).unwrap()
    }

    fn shown(&self, inode: InodeId) -> Attributes {
        match self.journal.query(&Caller::root(), &Query::GetAttributes { inode }) {
            Here::Done(Ok(Answer::Attributes(attributes))) => attributes,
            other => panic!("{other:?}"),
        }
    }

    fn end_session(&self) -> Vec<InodeId> {
        self.apply(&Command::EndSession { epoch: Epoch(1), session: SESSION });
        self.purges()
    }

    fn purges(&self) -> Vec<InodeId> {
        let purges = self.rules.pending_purges(&self.kv, InodeId(0), 10).unwrap();
        purges.into_iter().map(|purge| purge.inode).collect()
    }
}

fn set(inode: InodeId, set: SetAttributes) -> Operation {
    Operation::SetAttributes { inode, set }
}

fn chmod(inode: InodeId) -> Operation {
    set(inode, SetAttributes { permissions: Some(0o600), ..SetAttributes::default() })
}

#[tokio::test(start_paused = true)]
async fn changes_after_a_staged_write_are_sent_when_storage_has_the_content() {
    let mut bench = Bench::new();
    let file = bench.staged_file("file");
    bench.here(&chmod(file)).unwrap();
    assert!(matches!(bench.stage(file, Some(9_000), &[3; 200]), Here::Done(_)));
    let next = bench.create(bench.directory, "next", FileKind::Regular);
    let before = bench.shown(file);
    assert!(bench.journal.uploads().is_empty(), "the log has no announcement yet");
    assert_eq!((bench.send(), bench.send()), (2, 0));
    assert_eq!((bench.logged(file).unwrap().size, bench.logged(next)), (100, None));

    let uploads = bench.journal.uploads();
    assert_eq!(uploads[0].data, [vec![1; 100], vec![2; 8_900], vec![3; 200]].concat());
    bench.journal.stored(&uploads, false, &bench.cache);
    assert_eq!(bench.send(), 4);
    let logged = bench.logged(file).unwrap();
    assert_eq!(logged, bench.shown(file));
    assert_eq!(logged.layout.truncate_sequence(), uploads[0].mark.sequence);
    assert_eq!(Attributes { layout: Layout::Inline, ..logged }, before, "programs see no change");
    let cached = bench.cache.data().read(file, uploads[0].mark.sequence, 0..9_200);
    assert_eq!(cached.as_ref(), Some(&uploads[0].data));
    assert_eq!(bench.rules.pending_truncates(&bench.kv, InodeId(0), 10).unwrap(), []);
    assert_eq!(bench.end_session(), []);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_changes_during_its_upload_is_uploaded_once_more() {
    let mut bench = Bench::new();
    let file = bench.staged_file("file");
    bench.send();
    let first = bench.journal.uploads();
    assert!(matches!(bench.stage(file, Some(0), &[3]), Here::Done(_)));
    bench.journal.stored(&first, false, &bench.cache);
    assert_eq!(bench.send(), 0, "storage lacks a write");
    let second = bench.journal.uploads();
    assert_eq!(second[0].data[0], 3);
    assert_eq!(bench.stage(file, None, &[4]), Here::Elsewhere, "the journal must go on");
    bench.journal.stored(&second, false, &bench.cache);
    assert_eq!(bench.send(), 2);
}

#[tokio::test(start_paused = true)]
async fn other_changes_of_the_content_wait_while_a_file_is_staged() {
    let bench = Bench::new();
    let inode = bench.staged_file("file");
    let data = Bytes::from_static(b"x");
    for operation in [
        set(inode, SetAttributes { size: Some(0), ..SetAttributes::default() }),
        Operation::WriteInline { inode, at: WriteAt::Offset(0), data },
        Operation::AnnounceMove { inode },
        Operation::Extend { inode, size: 20_000 },
    ] {
        assert_eq!(bench.journal.change(&Caller::root(), &operation), Here::Wait, "{operation:?}");
    }
    assert_eq!(bench.stage(inode, Some(9_101), &[1]), Here::Elsewhere, "it leaves a hole");
    assert_eq!(bench.stage(inode, None, &vec![1; STAGED_FILE_BYTES_MAX]), Here::Elsewhere);
}

#[tokio::test(start_paused = true)]
async fn only_announced_files_go_to_storage() {
    let mut bench = Bench::new();
    let announced = bench.staged_file("announced");
    bench.send();
    bench.staged_file("later");
    let uploads: Vec<InodeId> = bench.journal.uploads().iter().map(|upload| upload.inode).collect();
    assert_eq!(uploads, [announced]);
}

#[tokio::test(start_paused = true)]
async fn earlier_changes_do_not_wait_for_storage() {
    let mut bench = Bench::new();
    for number in 0..STEPS_AT_ONCE {
        bench.create(bench.directory, &number.to_string(), FileKind::Regular);
    }
    bench.staged_file("file");
    assert_eq!((bench.send(), bench.journal.uploads().len()), (STEPS_AT_ONCE, 0));
    assert_eq!((bench.send(), bench.journal.uploads().len()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn overwrites_of_a_staged_file_are_bounded() {
    let bench = Bench::new();
    let (file, data) = (bench.staged_file("file"), vec![1; STAGED_FILE_BYTES_MAX]);
    for _ in 0..STAGED_BYTES_MAX / data.len() {
        assert!(matches!(bench.stage(file, Some(0), &data), Here::Done(_)));
    }
    assert_eq!(bench.stage(file, Some(0), &data), Here::Wait);
}

#[tokio::test(start_paused = true)]
async fn a_file_of_which_storage_may_have_data_is_not_staged() {
    let bench = Bench::new();
    let inode = bench.create(bench.directory, "file", FileKind::Regular);
    bench.here(&Operation::AnnounceMove { inode }).unwrap();
    assert_eq!(bench.stage(inode, None, &[1; 5_000]), Here::Elsewhere);
}

#[tokio::test(start_paused = true)]
async fn content_that_storage_does_not_accept_is_logged_and_moves_out_with_the_next_write() {
    let mut bench = Bench::new();
    let inode = bench.staged_file("file");
    bench.send();
    let uploads = bench.journal.uploads();
    let unannounced = bench.staged_file("later");
    bench.here(&chmod(inode)).unwrap();
    bench.journal.stored(&[], true, &bench.cache);
    assert_eq!(bench.send(), 5);
    for file in [inode, unannounced] {
        let read = Query::Read { inode: file, access: AccessTimes::Never };
        let answer = bench.rules.query(&bench.kv, &Caller::root(), &read).unwrap();
        let (attributes, inline) = (bench.shown(file), Some(uploads[0].data.clone()));
        assert_eq!(answer, Ok(Answer::Content { attributes, inline }));
    }
    let write = Operation::WriteInline { inode, at: WriteAt::Offset(0), data: vec![9].into() };
    let Outcome::NotInline { attributes } = bench.change(write) else { panic!("it is written") };
    assert!(move_out_mark(attributes.ctime).sequence > uploads[0].mark.sequence);

    let new = bench.create(bench.directory, "new", FileKind::Regular);
    assert_eq!(bench.stage(new, None, &[1; 5_000]), Here::Elsewhere, "storage is not tried again");
    bench.send();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(matches!(bench.stage(new, None, &[1; 5_000]), Here::Done(_)));
}

#[tokio::test(start_paused = true)]
async fn content_of_a_client_that_dies_is_removed_from_storage() {
    let mut bench = Bench::new();
    let (logged, unlogged) = (bench.staged_file("logged"), bench.staged_file("unlogged"));
    bench.send();
    assert_eq!(bench.journal.uploads().len(), 2);
    assert_eq!(bench.end_session(), [unlogged]);

    let (epoch, session) = (Epoch(1), SESSION);
    bench.apply(&Command::OpenSession { epoch, session, client: ClientId::default() });
    bench.change(Operation::Unlink { parent: bench.directory, name: "logged".into() });
    assert_eq!(bench.end_session(), [logged, unlogged]);
}
