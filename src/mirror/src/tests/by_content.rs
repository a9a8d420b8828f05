//! Content that the target has already, and signed manifests.

use super::*;
use crate::signing::SigningKey;

#[tokio::test]
async fn equal_content_is_sent_once() {
    let folders = Folders::with(
        "mkdir s/a; head -c 5M /dev/urandom > s/a/large; echo one > s/a/small; cp -r s/a s/b",
    );
    let sent = async |script| folders.after(script).await.sent_bytes;
    assert_eq!(sent("").await, 5 * MIB + 4);
    assert_eq!(sent("cp -r s/a s/c").await, 0);
    assert_eq!(sent("cp s/a/large s/longer; echo >> s/longer; echo two > s/z").await, MIB + 5);
    assert_eq!(sent("echo bad > t/z; touch -r s/z t/z; cp s/z s/0").await, 4);
}

#[tokio::test]
async fn an_upstream_that_lies_changes_nothing() {
    let folders = Folders::with("echo 1 > s/a; echo 2 > s/old; echo 3 > s/z; cp -a s first");
    let ([key, other], at) = ([(); 2].map(|()| SigningKey::generate().unwrap().0), |name: &str| {
        folders.0.path().join(name)
    });
    let sign = async |name, signer| {
        let mut file = fs::File::create(at(name)).unwrap();
        manifest::create_signed(&*folders.tree("s"), None, signer, &mut file, &Tally::default())
            .await
            .unwrap();
    };
    let apply = async |name, upstream| {
        let source = Source::manifest(
            Manifest::open_trusted(&at(name), &key.public())?,
            vec![folders.tree(upstream)],
        );
        Mirror::new(source, folders.tree("t")).run().await
    };
    sign("1", Some((&key, 1))).await;
    apply("1", "s").await.unwrap();
    folders.shell(
        "echo 4 | tee s/a s/b; echo 5 > s/z; rm s/old; mkdir s/d; cp -a s bad; echo 6 > bad/z",
    );
    sign("2", Some((&key, 2))).await;
    sign("foreign", Some((&other, 3))).await;
    sign("plain", None).await;
    folders.shell(r#"sed 's/"serial":1/"serial":9/' 1 > raised"#);
    let refused = async |name, upstream, why: &str| {
        let state = || folders.shell("find t -name .ministry-mirror -prune -o -printf '%p %C@\n'");
        let (before, error) = (state(), apply(name, upstream).await.unwrap_err());
        assert!(error.to_string().contains(why) && state() == before, "{error}");
    };
    refused("2", "bad", "has other data").await;
    refused("foreign", "s", "wrong signature").await;
    refused("raised", "first", "wrong signature").await;
    refused("plain", "s", "not signed").await;
    assert!(apply("2", "s").await.unwrap().sent_bytes <= 4);
    assert_eq!(folders.differences() + &folders.shell("ls t/.ministry-mirror/staged"), "");
    refused("1", "first", "is older").await;
    assert!(matches!(folders.mirror().run().await, Err(Error::Untrusted(_))));
    folders.shell("cp s/z s/copy");
    sign("3", Some((&key, 3))).await;
    assert_eq!((apply("3", "s").await.unwrap().read_bytes, &*folders.differences()), (0, ""));
}
