//! Finds the address of a client behind trusted proxies.

use std::net::{IpAddr, SocketAddr};

use axum::extract::{ConnectInfo, Request, State};
use axum::http::HeaderMap;
use axum::middleware::Next;
use axum::response::Response;
use ipnet::IpNet;

tokio::task_local! {
    static HTTP_CLIENT: IpAddr;
}

/// Returns the client of the HTTP request that this task is answering, if any.
#[must_use]
pub fn current_http_client_ip() -> Option<IpAddr> {
    HTTP_CLIENT.try_with(|it| *it).ok()
}

/// The networks whose machines may state a client's address.
#[derive(Debug, Clone, Default)]
pub struct ProxyNetworks(Vec<IpNet>);

/// An option's entry is neither a network nor an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid network `{text}` in {option}; use a form such as 10.0.1.0/24")]
pub struct InvalidNetworkError {
    option: String,
    text: String,
}

impl ProxyNetworks {
    /// Parses the value of `option`: networks in CIDR notation, and single addresses.
    pub fn parse(option: &str, texts: &[String]) -> Result<Self, InvalidNetworkError> {
        let network = |text: &String| {
            let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            parsed
                .map_err(|_| InvalidNetworkError { option: option.to_owned(), text: text.clone() })
        };
        texts.iter().map(network).collect::<Result<_, _>>().map(Self)
    }

    /// Returns true if `address` is a proxy's.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|it| it.contains(&address.to_canonical()))
    }

    /// Reads `X-Forwarded-For` from the right, for as long as a proxy wrote it. The client can forge the rest.
    fn forwarded_client_address(&self, peer: SocketAddr, headers: &HeaderMap) -> SocketAddr {
        let entries = headers
            .get_all("x-forwarded-for")
            .iter()
            .flat_map(|it| it.as_bytes().split(|it| *it == b','));
        let parse = |entry| {
            let text = str::from_utf8(entry).ok()?.trim();
            text.parse()
                .ok()
                .or_else(|| Some(SocketAddr::new(text.trim_matches(['[', ']']).parse().ok()?, 0)))
        };
        entries
            .rev()
            .map_while(parse)
            .fold(peer, |known, earlier| if self.contains(known.ip()) { earlier } else { known })
    }
}

/// The extension of a request that came from a trusted proxy.
#[derive(Debug, Clone, Copy)]
pub struct FromTrustedProxy;

/// Replaces a proxy's address with that of its client.
pub(crate) async fn resolve_client_address(
    State(proxies): State<ProxyNetworks>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let client = proxies.forwarded_client_address(peer, request.headers());
    request.extensions_mut().insert(ConnectInfo(client));
    if proxies.contains(peer.ip()) {
        request.extensions_mut().insert(FromTrustedProxy);
    }
    HTTP_CLIENT.scope(client.ip(), next.run(request)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x_forwarded_for_is_trusted_only_from_configured_proxies() {
        let proxies = ProxyNetworks::parse("", &["10.0.0.0/8".to_owned()]).expect("valid");
        for (peer, lines, expected) in [
            ("10.0.0.1:9", &["1.1.1.1, 2.2.2.2, 10.0.0.2"][..], "2.2.2.2:0"),
            ("10.0.0.1:9", &["1.1.1.1", "[2001:db8::1]:5"], "[2001:db8::1]:5"),
            ("10.0.0.1:9", &["1.1.1.1, unknown"], "10.0.0.1:9"),
            ("3.3.3.3:9", &["1.1.1.1, 10.0.0.2"], "3.3.3.3:9"),
        ] {
            let headers = lines
                .iter()
                .map(|it| ("x-forwarded-for".parse().expect("name"), it.parse().expect("value")))
                .collect();
            assert_eq!(
                proxies
                    .forwarded_client_address(peer.parse().expect("address"), &headers)
                    .to_string(),
                expected
            );
        }
    }
}
