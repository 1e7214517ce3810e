//! Resolves a target's host, and refuses addresses inside the control plane's own network.
//!
//! Callers connect to the addresses that were checked. A second lookup could give others.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use url::{Host, Url};

/// The cloud metadata services that are not link-local like the others.
const ALIBABA_METADATA: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 200);
const AWS_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// An error finding the address of a target.
#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error("cannot resolve {0}")]
    Unresolved(String),
    #[error("{0} is a private address; to allow it, add the channel with --allow-private")]
    Private(IpAddr),
    #[error("{0} is a link-local or cloud metadata address, which is never allowed")]
    LinkLocal(IpAddr),
}

/// Returns the addresses of `url`'s host. Fails if any of them is not allowed.
pub(super) async fn resolve_allowed_addresses(
    url: &Url,
    default_port: u16,
    allow_private: bool,
) -> Result<Vec<SocketAddr>, AddressError> {
    let port = url.port().unwrap_or(default_port);
    let unresolved = || AddressError::Unresolved(url.host_str().unwrap_or_default().to_owned());
    let addresses: Vec<SocketAddr> = match url.host().ok_or_else(unresolved)? {
        Host::Ipv4(ip) => vec![(ip, port).into()],
        Host::Ipv6(ip) => vec![(ip, port).into()],
        Host::Domain(name) => {
            tokio::net::lookup_host((name, port)).await.map_err(|_| unresolved())?.collect()
        }
    };
    addresses.iter().try_for_each(|address| check_ip_allowed(address.ip(), allow_private))?;
    if addresses.is_empty() { Err(unresolved()) } else { Ok(addresses) }
}

fn check_ip_allowed(ip: IpAddr, allow_private: bool) -> Result<(), AddressError> {
    let (is_link_local, is_public) = match embedded_v4(ip) {
        IpAddr::V4(ip) => (ip.is_link_local() || ip == ALIBABA_METADATA, is_public_v4(ip)),
        IpAddr::V6(ip) => (ip.is_unicast_link_local() || ip == AWS_METADATA, is_public_v6(ip)),
    };
    match (is_link_local, is_public || allow_private) {
        (true, _) => Err(AddressError::LinkLocal(ip)),
        (false, false) => Err(AddressError::Private(ip)),
        (false, true) => Ok(()),
    }
}

/// Returns the IPv4 address behind an IPv4-mapped or a NAT64 address (RFC 6052), or else `ip`.
fn embedded_v4(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V6(v6) => match v6.octets() {
            [0, 0x64, 0xff, 0x9b, 0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d] => [a, b, c, d].into(),
            _ => ip.to_canonical(),
        },
        IpAddr::V4(_) => ip,
    }
}

/// The ranges are from IANA's IPv4 special-purpose address registry.
fn is_public_v4(ip: Ipv4Addr) -> bool {
    let is_special = matches!(
        ip.octets(),
        [0 | 224.., ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
    );
    !(is_special || ip.is_private() || ip.is_loopback())
}

/// Accepts global unicast addresses, except Teredo and 6to4, which tunnel to IPv4 addresses.
fn is_public_v6(ip: Ipv6Addr) -> bool {
    !matches!(ip.segments(), [..=0x1fff | 0x4000.. | 0x2002, ..] | [0x2001, 0, ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_public_addresses_are_allowed_by_default() {
        let allowed = async |host: &str, allow_private| {
            let url = format!("https://{host}/").parse().expect("a URL");
            resolve_allowed_addresses(&url, 443, allow_private).await.is_ok()
        };
        let private = "localhost 127.0.0.1 2130706433 0x7f.1 0.0.0.0 10.1.2.3 172.16.0.1 192.168.1.1 \
            100.64.0.1 [::1] [::] [fd00::1] [::ffff:10.0.0.1] [64:ff9b::a00:1] [2002:a00:1::]";
        for host in private.split_whitespace() {
            assert_eq!(
                (allowed(host, false).await, allowed(host, true).await),
                (false, true),
                "{host}"
            );
        }
        for host in ["169.254.169.254", "[fe80::1]", "[fd00:ec2::254]", "[::ffff:169.254.169.254]"]
        {
            assert!(!allowed(host, true).await, "{host}");
        }
        for host in ["93.184.216.34", "[2606:4700::1]", "[64:ff9b::808:808]"] {
            assert!(allowed(host, false).await, "{host}");
        }
    }
}
