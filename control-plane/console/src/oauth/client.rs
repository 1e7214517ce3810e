//! OAuth clients. Anybody may register one (RFC 7591), so a registration proves nothing and is not
//! stored: the client ID is the registration itself, encoded.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use url::{Host, Url};

/// The maximum length of a client ID, in bytes. It must survive a login in a cookie.
const ID_BYTES_MAX: usize = 600;
const NAME_CHARS_MAX: usize = 60;
/// The URL schemes of editors that do not use a reversed domain name, as RFC 8252 asks.
const EDITOR_SCHEMES: [&str; 3] = ["cursor", "vscode", "vscode-insiders"];

/// What a client says about itself.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct OAuthClient {
    #[serde(default)]
    pub(super) client_name: String,
    pub(super) redirect_uris: Vec<String>,
}

pub(super) fn is_loopback(url: &Url) -> bool {
    let is_local = match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    };
    is_local && url.scheme() == "http"
}

/// Parses an address to which a browser may carry an authorization code.
fn parse_redirect_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    let is_application = url.scheme().contains('.') || EDITOR_SCHEMES.contains(&url.scheme());
    let is_plain =
        url.fragment().is_none() && url.username().is_empty() && url.password().is_none();
    (is_plain && (url.scheme() == "https" || is_loopback(&url) || is_application)).then_some(url)
}

impl OAuthClient {
    /// Returns the client's ID, or the reason why it cannot be registered.
    pub(super) fn encode_id(&self) -> Result<String, &'static str> {
        if self.redirect_uris.is_empty()
            || self.redirect_uris.iter().any(|it| parse_redirect_url(it).is_none())
        {
            return Err(
                "each redirect URI must use https, a loopback address or an application's own scheme",
            );
        }
        let name: String = self.client_name.chars().take(NAME_CHARS_MAX).collect();
        let id = URL_SAFE_NO_PAD.encode(serde_json::json!([name, self.redirect_uris]).to_string());
        if id.len() > ID_BYTES_MAX { Err("the redirect URIs are too long") } else { Ok(id) }
    }

    /// Decodes an ID that [`Self::encode_id`] would have returned.
    pub(super) fn from_id(id: &str) -> Option<Self> {
        let (client_name, redirect_uris) =
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(id).ok()?).ok()?;
        Some(Self { client_name, redirect_uris })
            .filter(|client| client.encode_id().as_deref() == Ok(id))
    }

    /// Returns `wanted` if it is registered. The port of a loopback address may differ (RFC 8252).
    pub(super) fn registered_redirect(&self, wanted: &str) -> Option<Url> {
        if let ("", [only]) = (wanted, self.redirect_uris.as_slice()) {
            return parse_redirect_url(only);
        }
        let comparable = |text: &str| {
            let mut url = parse_redirect_url(text)?;
            if is_loopback(&url) {
                url.set_port(None).ok()?;
            }
            Some(url)
        };
        let key = comparable(wanted)?;
        self.redirect_uris.iter().find(|it| comparable(it).as_ref() == Some(&key))?;
        parse_redirect_url(wanted)
    }
}
