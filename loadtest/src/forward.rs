//! A pass-through TCP proxy: the baseline cost of two extra sockets.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

/// A listen address and the address to forward to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ForwardRoute {
    from: SocketAddr,
    to: SocketAddr,
}

/// Parses `FROM=TO`.
pub(crate) fn parse(text: &str) -> Result<ForwardRoute, String> {
    let (from, to) = text.split_once('=').ok_or("write FROM=TO, two addresses with ports")?;
    let address = |text: &str| text.parse().map_err(|e| format!("`{text}`: {e}"));
    Ok(ForwardRoute { from: address(from)?, to: address(to)? })
}

/// Forwards connections on a single thread until the process is killed.
pub(crate) fn run(route: ForwardRoute) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind(route.from).await.context("cannot listen")?;
        loop {
            let (client, _) = listener.accept().await?;
            runtime.spawn(async move {
                if let Err(error) = forward(client, route.to).await {
                    eprintln!("forward: {error}");
                }
            });
        }
    })
}

async fn forward(mut client: TcpStream, to: SocketAddr) -> std::io::Result<()> {
    let mut server = TcpStream::connect(to).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}
