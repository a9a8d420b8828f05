//! Mirrors between local folders, with `rsync` as the judge.

mod by_content;
mod hazards;
mod previews;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rand::prelude::*;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::copy::content::Reading;
use crate::manifest::{self, Manifest};
use crate::trees::{New, Open, Setting};
use crate::{Error, LocalTree, Mirror, Options, Source, Summary, Tally, Tree};

const MIB: u64 = 1 << 20;

/// A folder with the source `s` and the target `t`.
struct Folders(TempDir);

impl Folders {
    fn with(script: &str) -> Folders {
        let folders = Folders(tempfile::tempdir().unwrap());
        folders.shell(&format!("mkdir s t; {script}"));
        folders
    }

    fn shell(&self, script: &str) -> String {
        let ended =
            Command::new("bash").args(["-ec", script]).current_dir(&self.0).output().unwrap();
        assert!(ended.status.success(), "{script}: {ended:?}");
        String::from_utf8_lossy(&ended.stdout).into()
    }

    fn tree(&self, name: &str) -> Arc<dyn Tree> {
        Arc::new(LocalTree::new(&self.0.path().join(name)).unwrap())
    }

    fn mirror(&self) -> Mirror {
        Mirror::new(Source::tree(self.tree("s")), self.tree("t"))
    }

    /// In both directions, because `rsync` does not report surplus hard links.
    fn differences(&self) -> String {
        let rsync = "rsync -aHAXcni --modify-window=-1 --exclude=/.ministry-mirror";
        self.shell(&format!("{rsync} s/ t/ || echo $?; {rsync} t/ s/ || echo $?"))
    }

    /// Runs a script and then a mirror, which must leave no difference.
    async fn after(&self, script: &str) -> Summary {
        self.shell(script);
        let summary = self.mirror().run().await.unwrap();
        assert_eq!((&*self.differences(), summary.failed), ("", 0), "{script}: {summary:?}");
        summary
    }

    /// Returns the lines of a preview, and checks that it has left the target alone.
    async fn preview(&self, options: &Options) -> (Vec<String>, Result<Summary, Error>) {
        let state = || self.shell("find t -printf '%p %C@\n'");
        let (before, mut lines, tally) = (state(), Vec::new(), Tally::default());
        let mut report = |of: manifest::Difference<'_>| {
            lines.push(format!("{} {}", of.change, of.path.display()));
        };
        let (source, target) = (Source::tree(self.tree("s")), self.tree("t"));
        let result = crate::preview(&source, Some(&*target), options, &tally, &mut report).await;
        assert_eq!(state(), before);
        (lines, result.map(|()| tally.take()))
    }

    async fn manifest(&self, previous: Option<&Manifest>) -> (Manifest, Summary) {
        let (mut file, tally) = (tempfile::NamedTempFile::new().unwrap(), Tally::default());
        manifest::create(&*self.tree("s"), previous, &mut file, &tally).await.unwrap();
        (Manifest::open(file.path()).unwrap(), tally.take())
    }
}

/// Returns a script of random changes in a folder. Many of them fail.
fn changes(folder: &str, count: usize, rng: &mut SmallRng) -> String {
    let commands = [
        "mkdir -p $a $b",
        "echo $n >> $a",
        "echo $n > $a",
        "mv -T $a $b",
        "mv -T $a x; mv -T $b $a; mv -T x $b",
        "ln -fT $a $b",
        "ln -sT missing/$n $a",
        "rm -r $a",
        "rm -r $a; echo $n > $a",
        "rm -r $a; mkdir $a",
        "chown -h $n $a; chmod u+s $b",
        "setfacl -m u:$n:r $a; setfacl -dm u:$n:w $b",
        "setfattr -n user.x -v $n $a; setfattr -x user.x $b",
    ];
    let lines = (0..count).map(|_| {
        let [a, b] = [(); 2].map(|()| {
            let names = (0..rng.random_range(1..4)).map(|_| *["a", "a-", "b"].choose(rng).unwrap());
            Vec::from_iter(names).join("/")
        });
        format!(
            "a=./{a} b=./{b} n={}; mkdir -p ${{a%/*}} ${{b%/*}}; {}\n",
            rng.random::<u8>(),
            commands.choose(rng).unwrap()
        )
    });
    format!("(cd {folder}; set +e; {} true)\n", String::from_iter(lines))
}

#[tokio::test]
async fn random_changes_on_both_sides_leave_no_difference() {
    let (folders, rng) =
        (Folders::with("mkfifo s/fifo; mknod s/null c 1 3"), &mut SmallRng::seed_from_u64(1));
    for round in 0..12 {
        folders.after(&(changes("s", 30, rng) + &changes("t", round % 3 * 4, rng))).await;
    }
    let index = fs::metadata(folders.0.path().join("t/.ministry-mirror/index")).unwrap().len();
    let Summary { entries, updated, sent_bytes, .. } = folders.after("").await;
    assert!(updated + sent_bytes == 0 && index < 8192 + 400 * entries, "{index} bytes");
}

#[tokio::test]
async fn only_new_blocks_are_sent() {
    let folders =
        Folders::with("mkdir s/d; head -c 9M /dev/urandom > s/d/large; echo one > s/small");
    let cost = async |script| {
        let Summary { read_bytes, sent_bytes, .. } = folders.after(script).await;
        (read_bytes, sent_bytes)
    };
    assert_eq!(cost("").await, (9 * MIB + 4, 9 * MIB + 4));
    assert_eq!(cost("mv s/d s/e").await, (0, 0));
    assert_eq!(cost("").await, (0, 0));
    assert_eq!(cost("mv s/e/large s/z; ln s/z s/a; chmod 600 s/z").await, (9 * MIB, 0));
    assert_eq!(cost("echo >> s/z").await, (9 * MIB + 1, MIB + 1));
    assert_eq!(cost("cp s/z s/new; mv s/new s/z; rm s/a").await.1, 0);
    assert_eq!(cost("echo two > s/small; touch -r t/small s/small").await.1, 4);
    assert_eq!(cost("echo bad > t/small; touch -r s/small t/small").await.1, 4);
    assert_eq!(cost("cp -al t snapshot; echo torn >> t/.ministry-mirror/index").await.1, 0);
    let mut thorough = folders.mirror();
    thorough.options.checksum = true;
    assert_eq!(thorough.run().await.unwrap().read_bytes, 2 * (9 * MIB + 5));
}

#[tokio::test]
async fn following_looks_only_at_what_has_changed() {
    let folders = Folders::with("mkdir s/many; touch s/many/{1..40}; ln s/many/1 s/link");
    let (mirror, (sender, mut rounds)) = (folders.mirror(), mpsc::channel(10_000));
    let _task = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
        mirror.follow(&mut |summary| sender.try_send(summary).unwrap()).await.unwrap()
    }));
    let mut largest_round = async |script: &str| {
        folders.shell(script);
        let mut entries = 0;
        while !folders.differences().is_empty() {
            let round = timeout(Duration::from_secs(60), rounds.recv()).await;
            entries = round
                .unwrap_or_else(|_| panic!("{}", folders.differences()))
                .unwrap()
                .entries
                .max(entries);
        }
        entries
    };
    assert_eq!(largest_round("").await, 43);
    assert!(matches!(folders.mirror().run().await, Err(Error::Busy(_))));
    assert!(largest_round("echo x > s/link; chmod 700 s/many; touch -m s/many").await <= 4);
    let rng = &mut SmallRng::seed_from_u64(2);
    for _ in 0..3 {
        largest_round(&changes("s", 50, rng)).await;
    }
}

#[tokio::test]
async fn no_symbolic_link_in_the_target_is_followed() {
    let folders = Folders::with("mkdir s/d out; echo new | tee s/f s/d/f; echo mine > out/f");
    let outside = || folders.shell("find out -printf '%p %C@\n'");
    let before = outside();
    folders.after("ln -s ../out/f s/l; chown -h 7 s/l").await;
    folders.shell("rm -r t/d t/f; ln -s ../out t/d; ln -s ../out t/x; ln -s ../out/f t/f");
    // As if the link had appeared after the pass looked at the directory.
    let target = folders.tree("t");
    for path in ["d/f", "../out/f"].map(Path::new) {
        assert!(target.open(path, Open::Write).await.is_err());
        assert!(target.set(path, vec![Setting::Mode(0)]).await.is_err());
        assert!(target.create(&path.with_file_name("new"), New::Directory).await.is_err());
        assert!(target.remove(path).await.is_err());
    }
    folders.after("").await;
    for script in [
        "ln -sf ../../out/f t/.ministry-mirror/index",
        "rm -r t; mkdir t; ln -s ../out t/.ministry-mirror",
    ] {
        folders.shell(script);
        assert!(matches!(folders.mirror().run().await, Err(Error::ForeignState(_))));
    }
    assert_eq!(outside(), before);
}

#[tokio::test]
async fn deletions_are_limited_and_moves_do_not_count() {
    let folders = Folders::with("mkdir s/d; touch s/d/{1..5} s/{x,y}");
    folders.after("").await;
    folders.shell("mv s/d s/e; rm s/{x,y}");
    let mut mirror = folders.mirror();
    mirror.options.max_delete = Some(1);
    assert!(matches!(mirror.run().await, Err(Error::TooManyDeletions(2))));
    mirror.options.max_delete = Some(2);
    assert_eq!(mirror.run().await.unwrap().removed, 8);
    folders.shell("rm -r s/e");
    assert!(matches!(folders.mirror().run().await, Err(Error::TooManyDeletions(5))));
    folders.shell("ls t/e/{1..5}");
}

#[tokio::test]
async fn each_block_comes_from_a_source_that_has_it() {
    let folders = Folders::with("touch s/old; echo before > s/f");
    folders.after("").await;
    folders.shell(
        "rm s/old; head -c 5M /dev/urandom > s/f; cp -a s one; cp -a s two
        truncate -s 4M one/f; echo damaged | dd of=two/f conv=notrunc",
    );
    let from = async |names: &[&str]| {
        let trees = names.iter().map(|name| folders.tree(name)).collect();
        let source = Source::manifest(folders.manifest(None).await.0, trees);
        Mirror::new(source, folders.tree("t")).run().await.unwrap().problems
    };
    assert!(matches!(from(&["two"]).await[..], [Error::NoContent(..)]));
    assert_eq!(folders.shell("cat t/f; LC_ALL=C ls -A t"), "before\n.ministry-mirror\nf\nold\n");
    assert!(from(&["two", "one"]).await.is_empty());
    assert_eq!(folders.differences(), "");
}

#[tokio::test]
async fn manifests_show_each_kind_of_difference_but_no_holes() {
    let folders = Folders::with("cd s; echo 1 | tee {a..g}; ln a h; echo 1 | dd of=i bs=1M seek=5");
    let (old, _) = folders.manifest(None).await;
    folders.shell(
        "cd s; echo 2 > b; chmod +x c; chown 1 d; setfattr -n user.x e; mv f z
        for name in h i; do cp -a --sparse=never $name x; mv x $name; done; touch -d @1 . b",
    );
    let (new, _) = folders.manifest(Some(&old)).await;
    assert_eq!(folders.manifest(Some(&new)).await.1.read_bytes, 0);
    let mut said = String::new();
    let mut report = |of: manifest::Difference<'_>| {
        said += &format!("{} {} {};", of.change, of.path.display(), of.fields.join(","));
    };
    manifest::diff(&old, &new, &mut report).unwrap();
    manifest::verify(&old, &*folders.tree("s"), &Tally::default(), &mut report).await.unwrap();
    let expected = "changed  mtime;changed b content,mtime;changed c mode;changed d owner;\
                    changed e xattrs;removed f ;changed h links;added z ;";
    assert_eq!(said, expected.repeat(2));
}

#[tokio::test]
async fn a_file_may_grow_while_it_is_read_but_not_change() {
    let folders = Folders::with("echo one > s/f");
    let (tree, tally) = (folders.tree("s"), Tally::default());
    let entry = tree.describe("f".as_ref()).await.unwrap();
    let reading = Reading::begin(&*tree, &entry, &tally).await.unwrap();
    let blocks = reading.hashes().await.unwrap();
    folders.shell("echo two >> s/f");
    reading.confirm(&blocks).await.unwrap();
    folders.shell("echo three > s/f");
    assert!(matches!(reading.confirm(&blocks).await, Err(Error::Changed(_))));
}
