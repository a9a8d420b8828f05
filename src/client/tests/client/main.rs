//! Tests the client against ministers that keep the real rules. Uses the real transport, on a
//! network within the process and with virtual time. Programs must not notice lost, refused or
//! redirected requests.

mod cluster;
mod exactly_once;
mod locks;
mod migrations;
mod network;
mod open_files;
mod reclaim;
mod routing;
mod space;
mod storage;
mod truncation;
mod write_behind;
mod writing;
