//! Addresses as operators write them: `HOST:PORT`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// Limits of DNS (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A host name or an IP address, with a port: `node1:7400`, `10.0.0.5:7400` or `[::1]:7400`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address(Form);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Form {
    Numeric(SocketAddr),
    Named(String, u16),
}

/// The addresses of the nodes that advertise a host name.
pub type HostNames = BTreeMap<NodeId, Address>;

/// A text is not an [`Address`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("write it as HOST:PORT, for example node1:7400, 10.0.0.5:7400 or [::1]:7400")]
#[non_exhaustive]
pub struct InvalidAddress;

impl Address {
    /// Returns the socket address, unless there is a name to resolve.
    pub fn numeric(&self) -> Option<SocketAddr> {
        match self.0 {
            Form::Numeric(address) => Some(address),
            Form::Named(..) => None,
        }
    }

    /// Returns the host name, in lower case.
    pub fn host_name(&self) -> Option<&str> {
        match &self.0 {
            Form::Numeric(_) => None,
            Form::Named(name, _) => Some(name),
        }
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        match self.0 {
            Form::Numeric(address) => address.port(),
            Form::Named(_, port) => port,
        }
    }

    /// Returns whether it stands for all interfaces, as `0.0.0.0` does.
    pub fn is_unspecified(&self) -> bool {
        self.numeric().is_some_and(|address| address.ip().is_unspecified())
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address(Form::Numeric(address))
    }
}

impl From<([u8; 4], u16)> for Address {
    fn from(address: ([u8; 4], u16)) -> Address {
        SocketAddr::from(address).into()
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Address, InvalidAddress> {
        let text = text.trim();
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(address.into());
        }
        let (name, port) =
            text.split_once(':').filter(|(name, _)| is_host_name(name)).ok_or(InvalidAddress)?;
        Ok(Address(Form::Named(
            name.to_ascii_lowercase(),
            port.parse().map_err(|_| InvalidAddress)?,
        )))
    }
}

fn is_host_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    // Container engines allow underscores.
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    // The C library would read the mistyped 10.0.5 as 10.0.0.5, and 010.0.0.5 as 8.0.0.5.
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) && !is_number
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Form::Numeric(address) => write!(f, "{address}"),
            Form::Named(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Address, String> {
        text.parse().map_err(|why| format!("invalid address {text:?}: {why}"))
    }
}

impl From<Address> for String {
    fn from(address: Address) -> String {
        address.to_string()
    }
}

/// Parses the lines of an [`ADDRESSES_FILE`](crate::settings::ADDRESSES_FILE).
pub fn parse_list(text: &str) -> impl Iterator<Item = Result<Address, String>> {
    let lines = text.trim_start_matches('\u{feff}').lines();
    let lines = lines.map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty()).map(|line| line.to_owned().try_into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_are_read_and_typing_errors_refused() {
        let list = "\u{feff}Node-1.example.:1\r\n\n 3f_a:2 # note\n10.0.0.5:3\n[fe80::1%2]:4";
        let read: Vec<String> = parse_list(list).map(|it| it.unwrap().into()).collect();
        assert_eq!(read, ["node-1.example.:1", "3f_a:2", "10.0.0.5:3", "[fe80::1%2]:4"]);
        let long = format!("{}:1", "a".repeat(64));
        for text in [
            "a",
            "a:",
            ":1",
            "a:65536",
            "a..b:1",
            "a b:1",
            "-a:1",
            "10.0.5:1",
            "10.0.0.256:1",
            "fe80::1:7400",
            "http://a:1",
            &long,
        ] {
            assert_eq!(text.parse::<Address>(), Err(InvalidAddress), "{text}");
        }
    }
}
