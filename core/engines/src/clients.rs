//! The settings of a database client, and the parts that the examples of all engines share.

pub(crate) const IN_DIRECTORY: &str = "Run this in the directory that has the CA certificate.";
pub(crate) const FULL_PATH: &str = "Replace the name of the CA certificate with its full path.";
pub(crate) const DBEAVER: &str = "Create a connection, choose Connect by URL, and paste this URL with the full path of the CA certificate. Enter the user and the password from the settings.";

/// The values that a client needs.
#[derive(Clone, Copy)]
pub struct ClientSettings<'a> {
    /// The edge's host.
    pub host: &'a str,
    /// The edge's port.
    pub port: &'a str,
    /// The database's name.
    pub database: &'a str,
    /// The user's name.
    pub user: &'a str,
    /// The password.
    pub token: &'a str,
    /// The name of the file with the CA certificate.
    pub ca_file: &'a str,
}

/// The way to connect with one client.
pub struct ClientExample {
    /// The client's name.
    pub client: &'static str,
    /// The instructions for using the text.
    pub advice: &'static str,
    /// The command, the URL or the code. It can contain the token.
    pub text: String,
}

impl ClientSettings<'_> {
    /// Returns the arguments of a Python driver's `connect`, in which `database_argument` takes the database's name.
    pub(crate) fn python_arguments(&self, database_argument: &str) -> String {
        let Self { host, port, database, user, token, .. } = *self;
        let [host, database, user] = [host, database, user].map(|it| serde_json::json!(it));
        format!(
            "host={host}, port={port}, {database_argument}={database}, user={user},\n    password=\"{token}\","
        )
    }
}

/// Quotes a word for a POSIX shell, unless it needs no quotes.
#[must_use]
pub fn shell_word(word: &str) -> String {
    let is_plain = word.bytes().all(|it| it.is_ascii_alphanumeric() || b"@._-/:".contains(&it));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

pub(crate) fn url_encoded(text: &str) -> String {
    url::form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
