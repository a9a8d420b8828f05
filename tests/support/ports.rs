//! Reserves ports for a cluster, so that parallel tests do not conflict.
//!
//! The ports are below the range for outgoing connections, so that a restarted node finds its port
//! free. A UDP socket on the first port reserves a range. It is released when the process exits,
//! and does not conflict with the nodes because they use TCP.

use std::net::{TcpListener, UdpSocket};

/// Ports per range.
const SPAN: u16 = 128;
/// First port of the first range.
const FIRST: u16 = 10_240;
/// Number of ranges; the last one ends below 32,768.
const SPANS: u16 = 175;

/// A reserved range of ports on the loopback address.
#[derive(Debug)]
pub struct Ports {
    base: u16,
    _reservation: UdpSocket,
}

impl Ports {
    /// Reserves a range in which nothing listens.
    pub fn reserve() -> Ports {
        let begin = (std::process::id() % u32::from(SPANS)) as u16;
        for step in 0..SPANS {
            let base = FIRST + (begin + step) % SPANS * SPAN;
            let Ok(reservation) = UdpSocket::bind(("127.0.0.1", base)) else {
                continue;
            };
            let free =
                (base..base + SPAN).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
            if free {
                return Ports { base, _reservation: reservation };
            }
        }
        panic!("no {SPAN} free ports in a row between {FIRST} and 32768");
    }

    /// Returns the first port.
    pub fn base(&self) -> u16 {
        self.base
    }

    /// Returns the listen address of a node; nodes are numbered from 0. The second 16 follow the spare ports.
    pub fn node(&self, node: usize) -> String {
        self.address(node / 16 * 96 + node % 16)
    }

    /// Returns the metrics address of a node.
    pub fn metrics(&self, node: usize) -> String {
        self.address(node / 16 * 96 + node % 16 + 16)
    }

    /// Returns an address that the cluster does not use.
    pub fn spare(&self, number: usize) -> String {
        self.address(32 + number)
    }

    fn address(&self, offset: usize) -> String {
        assert!(offset < usize::from(SPAN), "a cluster of a test is small");
        format!("127.0.0.1:{}", self.base + offset as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_reservations_never_overlap() {
        let one = Ports::reserve();
        let other = Ports::reserve();
        assert!(one.base().abs_diff(other.base()) >= SPAN);
    }
}
