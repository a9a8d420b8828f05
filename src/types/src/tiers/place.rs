//! Where a tier keeps its pieces.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const DATA_FRAGMENTS: RangeInclusive<u8> = 2..=12;
const PARITY_FRAGMENTS: RangeInclusive<u8> = 2..=4;
/// S3 allows keys of 1,024 bytes, and the names of the pieces need some of them.
const TEXT_BYTES_MAX: usize = 512;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// Each piece is an object.
    Bucket(Bucket),
    /// Each piece is cut into fragments, which the nodes hold.
    Code(Code),
}

impl Place {
    /// Says what is wrong with it.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Place::Bucket(bucket) => bucket.check(),
            Place::Code(code) => code.check(),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Bucket(bucket) => f.write_str(&bucket.url()),
            Place::Code(code) => write!(f, "code {code}"),
        }
    }
}

/// A folder in an S3 bucket. It has no keys, because it is logged and shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The name of the bucket.
    pub name: String,
    /// The folder, without a slash at either end. It can be empty.
    pub prefix: String,
    /// The URL of the server. `None`: that of Amazon for the region.
    pub endpoint: Option<String>,
    /// The region, which the signatures name.
    pub region: String,
}

impl Bucket {
    /// The region that most other servers expect too.
    pub const DEFAULT_REGION: &str = "us-east-1";

    /// Reads `s3://NAME/PREFIX`. No error repeats a value, because a key may have been pasted into it.
    pub fn parse(
        url: &str,
        endpoint: Option<&str>,
        region: Option<&str>,
    ) -> Result<Bucket, String> {
        let path = url.strip_prefix("s3://").ok_or("write the bucket as s3://NAME/PREFIX")?;
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        let bucket = Bucket {
            name: name.to_owned(),
            prefix: prefix.trim_end_matches('/').to_owned(),
            endpoint: endpoint.map(|url| url.trim_end_matches('/').to_owned()),
            region: region.unwrap_or(Bucket::DEFAULT_REGION).to_owned(),
        };
        bucket.check().map(|()| bucket)
    }

    /// Returns `s3://NAME/PREFIX`.
    pub fn url(&self) -> String {
        format!("s3://{}/{}", self.name, self.prefix).trim_end_matches('/').to_owned()
    }

    fn check(&self) -> Result<(), String> {
        let is_plain = |text: &str, further: &[u8]| {
            (1..=TEXT_BYTES_MAX).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || further.contains(&byte))
        };
        let is_name = |text: &str| is_plain(text, b"-_.") && !text.bytes().all(|of| of == b'.');
        let is_path = |text: &str| text.len() <= TEXT_BYTES_MAX && text.split('/').all(is_name);
        let is_endpoint = |url: &String| {
            let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
            let rest = rest.unwrap_or_default();
            let (host, path) = rest.split_once('/').map_or((rest, None), |of| (of.0, Some(of.1)));
            is_plain(host, b"-_.:[]") && path.is_none_or(is_path)
        };
        let refusal = if !is_name(&self.name) {
            "the name of a bucket has letters, digits, '-', '_' and '.'"
        } else if !self.prefix.is_empty() && !is_path(&self.prefix) {
            "the folders in a bucket's prefix have letters, digits, '-', '_' and '.'"
        } else if !self.endpoint.iter().all(is_endpoint) {
            "write the endpoint as https://HOST[:PORT] or http://HOST[:PORT], without keys"
        } else if !is_plain(&self.region, b"-_") {
            "a region has letters, digits, '-' and '_'"
        } else {
            return Ok(());
        };
        Err(refusal.to_owned())
    }
}

/// A Reed-Solomon code. Any `data` of its fragments give the piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Code {
    /// The fragments into which a piece is cut.
    pub data: u8,
    /// The further ones. So many can be lost, and one failure domain holds at most so many.
    pub parity: u8,
}

impl Code {
    /// Returns the number of all fragments.
    pub fn width(self) -> usize {
        usize::from(self.data) + usize::from(self.parity)
    }

    fn check(self) -> Result<(), String> {
        match DATA_FRAGMENTS.contains(&self.data) && PARITY_FRAGMENTS.contains(&self.parity) {
            true => Ok(()),
            false => Err(Code::refusal()),
        }
    }

    fn refusal() -> String {
        let [(k_min, k_max), (m_min, m_max)] =
            [DATA_FRAGMENTS, PARITY_FRAGMENTS].map(RangeInclusive::into_inner);
        format!("write a code as K+M, with K from {k_min} to {k_max} and M from {m_min} to {m_max}")
    }

    /// Fails unless nodes with these failure domains can hold a piece. Each node names its domain.
    pub fn check_fit<'a>(self, domains: impl Iterator<Item = &'a str>) -> Result<(), String> {
        let mut domains = Vec::from_iter(domains);
        domains.sort_unstable();
        let sizes = Vec::from_iter(domains.chunk_by(|one, other| one == other).map(<[_]>::len));
        let (width, parity) = (self.width(), usize::from(self.parity));
        if sizes.iter().map(|size| parity.min(*size)).sum::<usize>() >= width {
            return Ok(());
        }
        Err(format!(
            "the code {self} needs {width} storage nodes, with at most {parity} of them in one failure domain, \
             and there are {} in {} domains",
            domains.len(),
            sizes.len()
        ))
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl FromStr for Code {
    type Err = String;

    fn from_str(text: &str) -> Result<Code, String> {
        let number = |text: &str| text.trim().parse().ok();
        let code = text.split_once('+').and_then(|(data, parity)| number(data).zip(number(parity)));
        let code = code.map(|(data, parity)| Code { data, parity }).ok_or_else(Code::refusal)?;
        code.check().map(|()| code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_with_a_key_or_an_odd_path_is_refused_without_repeating_it() {
        let bucket = Bucket::parse("s3://name/a/b/", Some("http://[::1]:80/"), None).unwrap();
        assert_eq!(
            (bucket.url(), bucket.endpoint),
            ("s3://name/a/b".into(), Some("http://[::1]:80".into()))
        );
        for (url, endpoint) in [
            ("name", None),
            ("s3://", None),
            ("s3://id:secret@name", None),
            ("s3://name/../secret", None),
            ("s3://name/a//secret", None),
            ("s3://name", Some("https://id:secret@host")),
            ("s3://name", Some("https://host/?key=secret")),
            ("s3://name", Some("secret")),
        ] {
            assert!(!Bucket::parse(url, endpoint, None).unwrap_err().contains("secret"), "{url}");
        }
    }

    #[test]
    fn a_code_fits_if_no_domain_needs_more_fragments_than_can_be_lost() {
        let code: Code = "4+2".parse().unwrap();
        let fits = |domains: &str| code.check_fit(domains.split(' ')).is_ok();
        assert_eq!(["a a b b c c", "a a a a b b c", "a b c d e"].map(fits), [true, false, false]);
        assert!(
            ["4", "4+1", "1+2", "13+2", "4+5", "4+2+1"]
                .iter()
                .all(|of| of.parse::<Code>().is_err())
        );
    }
}
