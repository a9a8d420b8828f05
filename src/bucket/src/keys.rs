//! Reads the keys of a bucket from their file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ministry_types::small_file;
use ministry_types::text::PathText;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time after which the file is read again, so that new keys need no restart.
const KEPT_FOR: Duration = Duration::from_secs(1);
const NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// A file with lines of the form `NAME=value`, as in an environment file or in Amazon's file `credentials`.
pub(crate) struct KeyFile {
    path: PathBuf,
    last: Mutex<Option<(Instant, Arc<AwsCredential>)>>,
}

impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("KeyFile").field(&self.path).finish()
    }
}

impl KeyFile {
    pub fn new(path: PathBuf) -> KeyFile {
        KeyFile { path, last: Mutex::default() }
    }
}

#[async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        if let Some((_, keys)) = self.last.lock().as_ref().filter(|of| of.0.elapsed() < KEPT_FOR) {
            return Ok(Arc::clone(keys));
        }
        let path = self.path.clone();
        let keys = tokio::task::spawn_blocking(move || read(&path)).await?.map_err(|why| {
            let source = format!("the keys in {} cannot be used: {why}", self.path.text()).into();
            object_store::Error::Generic { store: "S3", source }
        })?;
        let keys = Arc::new(keys);
        *self.last.lock() = Some((Instant::now(), Arc::clone(&keys)));
        Ok(keys)
    }
}

fn read(path: &Path) -> Result<AwsCredential, String> {
    // Opening a pipe would block.
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err("it is no regular file".to_owned());
    }
    parse(&File::open(path).and_then(small_file::text).map_err(|error| error.to_string())?)
}

/// An error names a line, and never repeats it.
fn parse(text: &str) -> Result<AwsCredential, String> {
    let mut values = [None, None, None];
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
        if line.is_empty() || line.starts_with(['#', ';', '[']) {
            continue;
        }
        let wrong = |why: &str| format!("line {number} {why}");
        let (name, value) =
            line.split_once('=').ok_or_else(|| wrong("lacks the form NAME=value"))?;
        let name = name.strip_prefix("export").unwrap_or(name).trim();
        let Some(at) = NAMES.iter().position(|known| known.eq_ignore_ascii_case(name)) else {
            continue;
        };
        let value = value.split_once(" #").map_or(value, |(value, _)| value).trim();
        let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        let value = unquoted('"').or(unquoted('\'')).unwrap_or(value);
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(wrong("has a space or another character that no key has"));
        }
        if values[at].replace(value.to_owned()).is_some() {
            return Err(wrong(&format!("has a second {}", NAMES[at])));
        }
    }
    let [id, secret, token] = values.map(|value| value.filter(|value| !value.is_empty()));
    let lacks = |name: &str| format!("it lacks the line {name}=...");
    Ok(AwsCredential {
        key_id: id.ok_or_else(|| lacks(NAMES[0]))?,
        secret_key: secret.ok_or_else(|| lacks(NAMES[1]))?,
        token,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_people_write_them() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b+c=\n",
            "\u{feff}[default]\r\naws_access_key_id = id\r\nregion = x\r\naws_secret_access_key = a/b+c=",
            "# ours\nexport AWS_ACCESS_KEY_ID=\"id\" # new\n\n\texport AWS_SECRET_ACCESS_KEY='a/b+c='\nAWS_SESSION_TOKEN=",
        ] {
            let AwsCredential { key_id, secret_key, token } = parse(text).unwrap();
            assert_eq!((&*key_id, &*secret_key, token), ("id", "a/b+c=", None), "{text}");
        }
    }

    #[test]
    fn a_wrong_file_is_refused_without_its_keys() {
        for (text, why) in [
            ("", "lacks the line AWS_ACCESS_KEY_ID"),
            (
                "AWS_ACCESS_KEY_ID=hidden\nAWS_SECRET_ACCESS_KEY=\n",
                "lacks the line AWS_SECRET_ACCESS_KEY",
            ),
            ("\nhidden:hidden", "line 2"),
            ("AWS_ACCESS_KEY_ID=hidden\u{a0}x", "line 1"),
            ("[a]\naws_access_key_id=hidden\n[b]\naws_access_key_id=hidden", "line 4 has a second"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(why) && !error.contains("hidden"), "{error}");
        }
    }
}
