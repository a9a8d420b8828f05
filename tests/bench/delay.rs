//! Gives the loopback interface of the benchmark's network namespace the delay of a network.
//!
//! Not all kernels have netem. So a firewall rule puts each TCP packet into a netfilter queue, and a thread releases it later.
//! Payloads are never copied, and one message releases all packets that are due.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ministry_tests::Program;

/// The group of the processes of all mounts.
pub const MOUNT_GROUP: u32 = 64_999;

/// From `linux/netfilter/nfnetlink_queue.h`: types of messages, and of their attributes.
const PACKET: u16 = libc::NFQNL_MSG_PACKET as u16;
const CONFIG: u16 = libc::NFQNL_MSG_CONFIG as u16;
const VERDICT_BATCH: u16 = libc::NFQNL_MSG_VERDICT_BATCH as u16;
const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_QUEUE as u16) << 8;
/// The headers of netlink and of netfilter.
const HEADERS_BYTES: usize = 20;
const PACKETS_MAX: u32 = 1 << 16;
const BUFFER_BYTES: libc::c_int = 64 << 20;

/// The round trips of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct RoundTrips {
    /// Of all connections.
    pub all: Option<Duration>,
    /// Of those that a mount opens, instead.
    pub mounts: Option<Duration>,
}

impl RoundTrips {
    pub fn are_set(self) -> bool {
        self.all.or(self.mounts).is_some()
    }

    /// Delays the packets of this thread's network namespace, until the process ends.
    pub fn apply(self) -> Result<()> {
        let mut rules = Vec::new();
        if let Some(round_trip) = self.mounts {
            Queue::start(1, round_trip / 2)?;
            rules.push(format!(
                "OUTPUT -p tcp --syn -m owner --gid-owner {MOUNT_GROUP} -j CONNMARK --set-mark 1"
            ));
            rules.push("INPUT -m connmark --mark 1 -j NFQUEUE --queue-num 1".to_owned());
        }
        if let Some(round_trip) = self.all {
            Queue::start(0, round_trip / 2)?;
            rules.push("INPUT -p tcp -j NFQUEUE --queue-num 0".to_owned());
        }
        rules.iter().for_each(|rule| drop(Program::script(&format!("iptables -A {rule}")).ok()));
        Ok(())
    }
}

struct Queue {
    socket: File,
    number: u16,
}

impl Queue {
    fn start(number: u16, delay: Duration) -> Result<()> {
        let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
        // SAFETY: no memory is involved.
        let socket = unsafe { libc::socket(libc::AF_NETLINK, kind, libc::NETLINK_NETFILTER) };
        ensure!(socket >= 0, "a netfilter socket: {}", io::Error::last_os_error());
        // SAFETY: the descriptor is new, and the option is an integer that lives through the call.
        let socket = unsafe {
            let size = std::ptr::from_ref(&BUFFER_BYTES).cast();
            libc::setsockopt(socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, size, 4);
            File::from_raw_fd(socket)
        };
        let (mut queue, whole) = (Queue { socket, number }, libc::NFQA_CFG_F_GSO.to_be_bytes());
        let settings: [(libc::c_int, &[u8]); 5] = [
            (libc::NFQA_CFG_CMD, &[libc::NFQNL_CFG_CMD_BIND as u8, 0, 0, 0]),
            (libc::NFQA_CFG_PARAMS, &[0, 0, 0, 0, libc::NFQNL_COPY_META as u8]),
            (libc::NFQA_CFG_QUEUE_MAXLEN, &PACKETS_MAX.to_be_bytes()),
            (libc::NFQA_CFG_FLAGS, &whole),
            (libc::NFQA_CFG_MASK, &whole),
        ];
        queue.send(CONFIG, &settings).context("binding a netfilter queue")?;
        std::thread::spawn(move || {
            // Without this thread no packet arrives, and each system would seem to hang.
            eprintln!("the delay has failed: {:?}", queue.hold_packets(delay));
            std::process::exit(1);
        });
        Ok(())
    }

    fn send(&mut self, kind: u16, attributes: &[(libc::c_int, &[u8])]) -> io::Result<()> {
        let mut message = vec![0; HEADERS_BYTES];
        message[4..6].copy_from_slice(&(SUBSYSTEM | kind).to_ne_bytes());
        message[6..8].copy_from_slice(&(libc::NLM_F_REQUEST as u16).to_ne_bytes());
        message[18..20].copy_from_slice(&self.number.to_be_bytes());
        for (kind, value) in attributes {
            message.extend([4 + value.len() as u16, *kind as u16].map(u16::to_ne_bytes).concat());
            message.extend(*value);
            message.resize(message.len().next_multiple_of(4), 0);
        }
        let length = message.len() as u32;
        message[..4].copy_from_slice(&length.to_ne_bytes());
        self.socket.write_all(&message)
    }

    fn hold_packets(&mut self, delay: Duration) -> io::Result<!> {
        // SAFETY: no memory is involved. By default, the kernel ends each sleep up to 50 µs late.
        unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1) };
        let (mut held, mut message) = (VecDeque::<([u8; 4], Instant)>::new(), [0; 4096]);
        loop {
            match self.socket.read(&mut message) {
                Ok(_) if message[4..6] == (SUBSYSTEM | PACKET).to_ne_bytes() => {
                    // The first attribute begins with the id.
                    let id = std::array::from_fn(|at| message[HEADERS_BYTES + 4 + at]);
                    held.push_back((id, Instant::now() + delay));
                }
                Ok(_) => return Err(io::Error::other("the kernel has refused a message")),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.await_packet(held.front())
                }
                Err(error) => return Err(error),
            }
            let now = Instant::now();
            let due = held.partition_point(|(_, due)| *due <= now);
            if let Some((id, _)) = held.drain(..due).next_back() {
                let verdict = [libc::NF_ACCEPT.to_be_bytes(), id].concat();
                self.send(VERDICT_BATCH, &[(libc::NFQA_VERDICT_HDR, &verdict)])?;
            }
        }
    }

    /// Also returns when the oldest packet is due.
    fn await_packet(&self, oldest: Option<&([u8; 4], Instant)>) {
        let wait = oldest.map_or(Duration::from_secs(1), |(_, due)| {
            due.saturating_duration_since(Instant::now())
        });
        let limit =
            libc::timespec { tv_sec: wait.as_secs() as _, tv_nsec: wait.subsec_nanos().into() };
        let mut socket =
            libc::pollfd { fd: self.socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: both pointers are to values that live through the call.
        unsafe { libc::ppoll(&mut socket, 1, &limit, std::ptr::null()) };
    }
}
