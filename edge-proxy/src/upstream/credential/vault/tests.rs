//! Tests against a fake HTTP server that follows the documented behaviour of Vault's KV version 2.
//! `tests/credentials` uses a real Vault.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const TOKEN: &str = "hvs.the-token";

/// A fake Vault with a configurable response, which records its requests.
pub(in crate::upstream) struct FakeVault {
    address: String,
    response: Arc<Mutex<(u16, String)>>,
    requests: Arc<Mutex<Vec<String>>>,
    count: Arc<AtomicUsize>,
    task: tokio::task::JoinHandle<()>,
    dir: tempfile::TempDir,
}

impl FakeVault {
    pub(in crate::upstream) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = format!("http://{}", listener.local_addr().expect("an address"));
        let response = Arc::new(Mutex::new((404, String::new())));
        let requests: Arc<Mutex<Vec<String>>> = Arc::default();
        let count = Arc::new(AtomicUsize::new(0));
        let says = Arc::clone(&response);
        let hears = Arc::clone(&requests);
        let counts = Arc::clone(&count);
        let task = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut heard = Vec::new();
                while !heard.ends_with(b"\r\n\r\n")
                    && stream.read_buf(&mut heard).await.is_ok_and(|n| n > 0)
                {}
                hears.lock().push(String::from_utf8_lossy(&heard).into_owned());
                counts.fetch_add(1, Ordering::Relaxed);
                let (status, body) = says.lock().clone();
                let reply = format!(
                    "HTTP/1.1 {status} Fake\r\nContent-Type: application/json\r\nLocation: http://192.0.2.1/\r\n\
                     Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
                    body.len()
                );
                let _ = stream.write_all(reply.as_bytes()).await;
            }
        });
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("token"), format!("{TOKEN}\n")).expect("written");
        Self { address, response, requests, count, task, dir }
    }

    pub(in crate::upstream) fn set_response(&self, status: u16, body: &str) {
        *self.response.lock() = (status, body.to_owned());
    }

    pub(in crate::upstream) fn set_secret(&self, password: &str, lease: u64) {
        let metadata = r#"{"version":1,"deletion_time":"","destroyed":false}"#;
        self.set_response(
            200,
            &format!(
                r#"{{"request_id":"r","lease_id":"","renewable":false,"lease_duration":{lease},
                "data":{{"data":{{"password":"{password}","number":7}},"metadata":{metadata}}}}}"#
            ),
        );
    }

    pub(in crate::upstream) fn request_count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(in crate::upstream) fn vault(&self) -> VaultClient {
        VaultClient::new(VaultConfig {
            address: self.address.clone(),
            token_file: self.dir.path().join("token"),
            ca_file: None,
            namespace: Some("team".into()),
        })
        .expect("a vault")
    }
}

fn reference(text: &str) -> VaultRef {
    text.parse().expect("a reference")
}

async fn get(vault: &VaultClient, again: bool) -> Result<String, String> {
    let secret = vault.read_secret(&reference("secret/data/shop#password"), again).await;
    secret.map(|secret| secret.password.expose().clone())
}

#[tokio::test]
async fn secret_is_read_with_the_token_and_cached() {
    let fake = FakeVault::start().await;
    fake.set_secret("one", 0);
    let vault = fake.vault();
    assert_eq!(get(&vault, false).await.as_deref(), Ok("one"));
    let request = fake.requests.lock()[0].to_ascii_lowercase();
    assert!(request.starts_with("get /v1/secret/data/shop http/1.1\r\n"), "{request}");
    for header in [
        "x-vault-token: hvs.the-token\r\n",
        "x-vault-request: true\r\n",
        "x-vault-namespace: team\r\n",
    ] {
        assert!(request.contains(header), "{header} in {request}");
    }
    fake.set_secret("two", 0);
    assert_eq!((get(&vault, false).await.as_deref(), fake.request_count()), (Ok("one"), 1), "kept");
    assert_eq!(
        (get(&vault, true).await.as_deref(), fake.request_count()),
        (Ok("two"), 2),
        "asked again"
    );
    // The token's file is read each time: whoever renews it only writes it.
    std::fs::write(fake.dir.path().join("token"), "another").expect("written");
    get(&vault, true).await.expect("read");
    assert!(fake.requests.lock()[2].to_ascii_lowercase().contains("x-vault-token: another\r\n"));
}

#[tokio::test]
async fn a_lease_bounds_how_long_a_secret_is_used() {
    let fake = FakeVault::start().await;
    fake.set_secret("leased", 1);
    let vault = fake.vault();
    let read = Instant::now();
    assert_eq!(get(&vault, false).await.as_deref(), Ok("leased"));
    fake.set_response(503, "sealed");
    // Within the lease the last one is used where the Vault does not answer; after it, none is.
    loop {
        let got = get(&vault, true).await;
        let since = read.elapsed();
        match got {
            Ok(got) => assert_eq!(got, "leased"),
            Err(why) => {
                assert!(since >= Duration::from_secs(1), "given up after {since:?}");
                assert!(why.contains("503"), "{why}");
                break;
            }
        }
        assert!(since < Duration::from_secs(30), "used for longer than its lease");
    }
    // A secret without a lease stays in use.
    fake.set_secret("unleased", 0);
    assert_eq!(get(&vault, true).await.as_deref(), Ok("unleased"));
    fake.set_response(503, "sealed");
    assert_eq!(get(&vault, true).await.as_deref(), Ok("unleased"));
    fake.set_response(200, "not json");
    assert_eq!(get(&vault, true).await.as_deref(), Ok("unleased"));
    assert!(
        get(&fake.vault(), true).await.expect_err("nothing is cached").contains("KV version 2")
    );
}

#[tokio::test]
async fn cached_secret_is_dropped_when_vault_refuses_it() {
    for (status, body, expected) in [
        (403, "{}", "token"),
        (404, r#"{"errors":[]}"#, "no such secret"),
        (307, "", "redirection"),
        (200, r#"{"data":{"password":"kv1"}}"#, "no such secret"),
        (200, r#"{"data":{"data":null,"metadata":{"destroyed":true}}}"#, "no such secret"),
        (200, r#"{"data":{"data":{"other":"x"}}}"#, "field password"),
        (200, r#"{"data":{"data":{"password":7}}}"#, "field password"),
        (200, r#"{"data":{"data":{"password":""}}}"#, "field password"),
    ] {
        let fake = FakeVault::start().await;
        fake.set_secret("one", 0);
        let vault = fake.vault();
        assert_eq!(get(&vault, false).await.as_deref(), Ok("one"), "control");
        fake.set_response(status, body);
        let why = get(&vault, true).await.expect_err("no secret");
        assert!(why.contains(expected), "{status} {body}: {why}");
        assert!(!why.contains(TOKEN) && !why.contains("one"), "{why}");
        // Not from memory either.
        assert!(get(&vault, false).await.is_err(), "{status} {body}");
    }
}

#[tokio::test]
async fn unreachable_vault_and_invalid_token_file_give_clear_errors() {
    let fake = FakeVault::start().await;
    let vault = fake.vault();
    fake.task.abort();
    while !fake.task.is_finished() {
        tokio::task::yield_now().await;
    }
    let why = get(&vault, false).await.expect_err("nobody");
    assert!(why.contains("vault_address"), "{why}");
    std::fs::remove_file(fake.dir.path().join("token")).expect("removed");
    let again = FakeVault::start().await;
    std::fs::write(again.dir.path().join("token"), "two\nlines").expect("written");
    let why = get(&again.vault(), false).await.expect_err("no header");
    assert!(why.contains("holds no token") && !why.contains("lines"), "{why}");
}
