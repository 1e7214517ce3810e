//! Connection failover for a multi-node control plane. Every node serves requests, so the first one
//! that accepts is used. Of several lakes only the writer serves, so the one that answers is used.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Endpoint};

/// The connect timeout for one node, if there are others to try.
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that each of several lakes has to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// Splits a comma-separated list of URLs, such as `https://cp-1:7443,https://cp-2:7443`.
pub fn split_urls(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|url| !url.is_empty())
}

/// Splits `HOST:PORT`.
#[must_use]
pub fn split_host_and_port(address: &str) -> Option<(&str, u16)> {
    address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)))
}

/// The reason that no address has answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// There was no address to try.
    #[error("the list of addresses is empty")]
    NoAddress,
    /// Each attempt has failed, for these reasons.
    #[error("{}", .0.join("; "))]
    Failed(Vec<String>),
}

/// Makes an attempt at each address at the same time, and returns the first that succeeds. If there are several addresses, the error has
/// the reason for each.
pub async fn first_to_answer<T, F>(attempts: Vec<(String, F)>) -> Result<T, NoAnswer>
where
    F: Future<Output = Result<T, String>>,
{
    let mut running = FuturesUnordered::new();
    let mut reasons = Vec::new();
    let is_only = attempts.len() == 1;
    for (address, attempt) in attempts {
        if is_only {
            return attempt.await.map_err(|reason| NoAnswer::Failed(vec![reason]));
        }
        running.push(attempt_with_timeout(address, attempt));
    }

    while let Some(result) = running.next().await {
        match result {
            Ok(answer) => return Ok(answer),
            Err(reason) => reasons.push(reason),
        }
    }

    Err(if reasons.is_empty() { NoAnswer::NoAddress } else { NoAnswer::Failed(reasons) })
}

/// The node to try first, which is the last one that accepted a connection, and the node URLs
/// learned at run time.
#[derive(Debug, Clone, Default)]
pub struct KnownEndpoints {
    preferred_index: Arc<AtomicUsize>,
    learned: Arc<Mutex<Vec<String>>>,
}

impl PartialEq for KnownEndpoints {
    /// Always returns true, because endpoints are not part of a node's identity.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KnownEndpoints {}

impl KnownEndpoints {
    /// Prefers the next node, after the current one failed.
    pub fn prefer_next(&self) {
        self.preferred_index.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the URLs of all nodes. Returns true if they changed.
    pub fn set_learned_urls(&self, urls: Vec<String>) -> bool {
        let mut learned = self.learned.lock();
        let is_news = *learned != urls;
        *learned = urls;
        is_news
    }

    /// Returns the configured URLs followed by the other learned ones, separated by commas.
    #[must_use]
    pub fn merge_with_configured(&self, configured: &str) -> String {
        let learned = self.learned.lock();
        let others = learned.iter().filter(|url| split_urls(configured).all(|known| known != *url));
        std::iter::once(configured).chain(others.map(String::as_str)).collect::<Vec<_>>().join(",")
    }
}

/// Returns a channel to `endpoint`, or to any of `urls` if there are several.
#[must_use]
pub fn connect_lazily(endpoint: &Endpoint, urls: &str, preferred: &KnownEndpoints) -> Channel {
    let places: Vec<String> = self::split_urls(urls).filter_map(host_and_port).collect();
    match places.len() {
        0 | 1 => endpoint.connect_lazy(),
        _ => endpoint.connect_with_connector_lazy(FailoverConnector {
            addresses: places.into(),
            preferred: preferred.clone(),
        }),
    }
}

/// Returns the `host:port` of a URL.
fn host_and_port(url: &str) -> Option<String> {
    let uri: http::Uri = url.parse().ok()?;
    Some(format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(443)))
}

/// A connector that tries each address in turn until one accepts.
#[derive(Debug, Clone)]
struct FailoverConnector {
    addresses: Arc<[String]>,
    preferred: KnownEndpoints,
}

impl FailoverConnector {
    async fn connect_first_reachable(self) -> io::Result<TokioIo<TcpStream>> {
        let first = self.preferred.preferred_index.load(Ordering::Relaxed);
        let mut failure = io::Error::from(io::ErrorKind::NotFound);
        for number in 0..self.addresses.len() {
            let number = first.wrapping_add(number);
            let Some(place) = self.addresses.get(number % self.addresses.len()) else { break };
            match tokio::time::timeout(FAILOVER_CONNECT_TIMEOUT, TcpStream::connect(place)).await {
                Ok(Ok(stream)) => {
                    stream.set_nodelay(true)?;
                    self.preferred.preferred_index.store(number, Ordering::Relaxed);
                    return Ok(TokioIo::new(stream));
                }
                Ok(Err(error)) => failure = error,
                Err(_) => failure = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(failure)
    }
}

impl Service<http::Uri> for FailoverConnector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<TcpStream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        Box::pin(self.clone().connect_first_reachable())
    }
}

/// Runs one of several attempts. The reason for a failure starts with `address`.
async fn attempt_with_timeout<T>(
    address: String,
    attempt: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let outcome = tokio::time::timeout(ANSWER_TIMEOUT, attempt).await;
    match outcome.unwrap_or_else(|_| Err("no answer".to_owned())) {
        Ok(answer) => Ok(answer),
        Err(reason) if reason.starts_with(&address) => Err(reason),
        Err(reason) => Err(format!("{address}: {reason}")),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn failover_skips_unreachable_nodes_and_keeps_using_the_working_one() {
        let listen = async || TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let gone = listen().await;
        let first = listen().await;
        let second = listen().await;
        let port = |listener: &TcpListener| listener.local_addr().expect("bound").port();
        let ports = [&gone, &first, &second].map(port);
        drop(gone);
        let list = ports.map(|port| format!("https://127.0.0.1:{port}")).join(" , ");
        let places: Vec<String> = split_urls(&list).filter_map(host_and_port).collect();
        assert_eq!(places.len(), 3);
        let any =
            FailoverConnector { addresses: places.into(), preferred: KnownEndpoints::default() };
        let reached = async || {
            let stream = any
                .clone()
                .connect_first_reachable()
                .await
                .expect("somebody is there")
                .into_inner();
            stream.peer_addr().expect("connected").port()
        };
        assert_eq!([reached().await, reached().await], [ports[1]; 2]);
        any.preferred.prefer_next();
        assert_eq!(reached().await, ports[2]);
        drop((first, second));
        any.clone().connect_first_reachable().await.expect_err("nobody is there");
    }

    #[tokio::test]
    async fn first_answer_wins_over_refusals_and_silence() {
        let attempt = async |address: &'static str| match address {
            "silent" => std::future::pending().await,
            "standby" => Err("refused".to_owned()),
            _ => Ok(address),
        };
        let ask = async |list: &'static str| {
            let attempts = split_urls(list).map(|it| (it.to_owned(), attempt(it))).collect();
            first_to_answer(attempts).await.map_err(|error| error.to_string())
        };
        assert_eq!(ask("silent, standby, writer").await, Ok("writer"));
        assert_eq!(
            ask("silent, standby").await,
            Err("standby: refused; silent: no answer".to_owned())
        );
        assert_eq!(ask("standby").await, Err("refused".to_owned()));
    }

    #[test]
    fn learned_urls_follow_configured_urls_without_duplicates() {
        let places = KnownEndpoints::default();
        assert_eq!(places.merge_with_configured("https://a:1"), "https://a:1");
        let all = ["https://b:2", "https://a:1"].map(str::to_owned).to_vec();
        assert!(places.set_learned_urls(all.clone()) && !places.set_learned_urls(all));
        assert_eq!(places.merge_with_configured("https://a:1"), "https://a:1,https://b:2");
    }
}
