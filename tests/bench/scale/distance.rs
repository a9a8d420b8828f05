//! Connections with a longer round trip than that of the loopback interface.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::BoxFuture;
use ministry_client::{BoxedStream, Connector, TcpConnector};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, join, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// Timers round up to whole milliseconds, so this adds 2 ms on average.
const DELAY: Duration = Duration::from_micros(1500);
const BUFFER_BYTES: usize = 16 << 10;
const BUFFERS: usize = 256;

/// Delays all that a client receives.
pub struct DistantConnector;

impl Connector for DistantConnector {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxedStream>> {
        Box::pin(async move {
            let ((from, to), (late, relay)) =
                (split(TcpConnector.connect(address).await?), duplex(BUFFER_BYTES));
            tokio::spawn(delay(from, relay));
            Ok(Box::new(join(late, to)) as BoxedStream)
        })
    }
}

async fn delay(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (sender, mut under_way) = mpsc::channel(BUFFERS);
    let receive = async move {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await
            && sender.send((Instant::now() + DELAY, buffer[..length].to_vec())).await.is_ok()
        {
        }
    };
    let deliver = async move {
        while let Some((due, bytes)) = under_way.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::join!(receive, deliver).1
}
