//! Reads the header with which a load balancer announces a client's address (PROXY protocol, versions 1 and 2).

use std::io;
use std::net::SocketAddr;

use ppp::{v1, v2};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use writ_model::sqlstate;
use writ_node::client_address::ProxyNetworks;

use crate::refusal::ClientRefusal;

/// The longest header of version 1, in bytes.
const V1_HEADER_BYTES_MAX: usize = 107;
/// The longest accepted header of version 2, in bytes. Cloud balancers add about 100 bytes of their own.
const V2_HEADER_BYTES_MAX: usize = 4_096;

/// Consumes the header, if there is one. Returns the client's address, or the refusal for its login.
///
/// Connections from `proxies` must start with a header. No other peer may send one.
pub(crate) async fn read_client_address(
    proxies: &ProxyNetworks,
    tcp: &mut TcpStream,
    peer: SocketAddr,
) -> io::Result<Result<SocketAddr, ClientRefusal>> {
    let ip = peer.ip().to_canonical();
    let (reason, hint) = match (read_header(tcp, peer).await?, proxies.contains(ip)) {
        (Some(client), true) => return Ok(Ok(client)),
        (None, false) => return Ok(Ok(peer)),
        (Some(_), false) => (
            "may not send a PROXY header",
            "if it is a load balancer, add it to the edge's proxy_protocol_networks",
        ),
        // Clients could forge the header through such a balancer, so the mistake must be noticed.
        (None, true) => (
            "must send a PROXY header",
            "enable the PROXY protocol on the load balancer, or narrow the edge's proxy_protocol_networks",
        ),
    };
    Ok(Err(ClientRefusal::new(sqlstate::AUTHENTICATION, format!("{ip} {reason}"), hint)))
}

/// Reads no byte beyond the header. A header without an address, such as that of a health check, stands for `peer`.
async fn read_header(tcp: &mut TcpStream, peer: SocketAddr) -> io::Result<Option<SocketAddr>> {
    // PostgreSQL's first message starts with a zero byte, and a TLS handshake with 0x16.
    let mut first = [0];
    tcp.peek(&mut first).await?;

    let client = match first {
        [b'P'] => read_v1_header(tcp, peer).await?,
        [b'\r'] => read_v2_header(tcp, peer).await?,
        _ => return Ok(None),
    };
    Ok(Some(client))
}

/// Reads a text header, and returns the client's address.
async fn read_v1_header(tcp: &mut TcpStream, peer: SocketAddr) -> io::Result<SocketAddr> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") && line.len() < V1_HEADER_BYTES_MAX {
        let byte = tcp.read_u8().await?;
        line.push(byte);
    }
    if !line.is_ascii() || !line.ends_with(b"\r\n") {
        return Err(io::Error::other("invalid PROXY header"));
    }

    let header = v1::Header::try_from(line.as_slice()).map_err(io::Error::other)?;
    let client = match header.addresses {
        v1::Addresses::Tcp4(ipv4) => (ipv4.source_address, ipv4.source_port).into(),
        v1::Addresses::Tcp6(ipv6) => (ipv6.source_address.to_canonical(), ipv6.source_port).into(),
        v1::Addresses::Unknown => peer,
    };
    Ok(client)
}

/// Reads a binary header, and returns the client's address.
async fn read_v2_header(tcp: &mut TcpStream, peer: SocketAddr) -> io::Result<SocketAddr> {
    let mut start = [0; 16];
    tcp.read_exact(&mut start).await?;

    let [.., high, low] = start;
    let rest_len = usize::from(u16::from_be_bytes([high, low])).min(V2_HEADER_BYTES_MAX);
    let mut rest = vec![0; rest_len];
    tcp.read_exact(&mut rest).await?;

    let bytes = [&start[..], &rest].concat();
    let header = v2::Header::try_from(bytes.as_slice()).map_err(io::Error::other)?;
    let client = match (header.command, header.addresses) {
        (v2::Command::Local, _) | (_, v2::Addresses::Unspecified | v2::Addresses::Unix(_)) => peer,
        (_, v2::Addresses::IPv4(ipv4)) => (ipv4.source_address, ipv4.source_port).into(),
        (_, v2::Addresses::IPv6(ipv6)) => {
            (ipv6.source_address.to_canonical(), ipv6.source_port).into()
        }
    };
    Ok(client)
}
