//! Tests of OAuth client registrations.

#[path = "../../src/oauth/client.rs"]
mod registration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use self::registration::OAuthClient;

fn client(uri: &str) -> OAuthClient {
    OAuthClient { client_name: "Editor".to_owned(), redirect_uris: vec![uri.to_owned()] }
}

#[test]
fn a_redirect_uri_cannot_run_a_script_or_leave_the_machine_unencrypted() {
    for uri in
        ["https://a.example/cb", "http://127.0.0.1:9/cb", "cursor://mcp/cb", "com.example.app:/cb"]
    {
        assert_eq!(OAuthClient::from_id(&client(uri).encode_id().unwrap()), Some(client(uri)));
    }
    for uri in [
        "javascript:alert(1)",
        "data:text/html,x",
        "http://a.example/cb",
        "https://good@a.example/",
    ] {
        assert!(client(uri).encode_id().is_err(), "{uri}");
        let forged = URL_SAFE_NO_PAD.encode(serde_json::json!(["Editor", [uri]]).to_string());
        assert_eq!(OAuthClient::from_id(&forged), None);
    }
}

#[test]
fn redirect_uri_must_match_exactly_except_for_a_loopback_port() {
    assert!(
        client("http://127.0.0.1/cb").registered_redirect("http://127.0.0.1:5000/cb").is_some()
    );
    assert!(
        client("http://127.0.0.1/cb").registered_redirect("http://127.0.0.1:5000/other").is_none()
    );
    assert!(
        client("https://a.example/cb").registered_redirect("https://a.example:5000/cb").is_none()
    );
}
