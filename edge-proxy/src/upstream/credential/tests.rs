//! Tests of credentials that change while the edge runs, against a real PostgreSQL.

use writ_model::config::{CredentialRef, Database, UpstreamTls};
use writ_model::credential::ClientCertificate;

use crate::engines::postgres::upstream::testing::{
    PASSWORD, Postgres, ROLES_WITH_CERTIFICATES, query_one,
};
use crate::engines::postgres::upstream::{UpstreamConnection, connect};
use crate::upstream::credential::vault::tests::FakeVault;
use crate::upstream::{ConnectError, ConnectLimits, ConnectTarget, CredentialSources};

const WHO: &str = "SELECT current_user";

async fn try_connect(
    target: impl Into<ConnectTarget<'_>>,
) -> Result<UpstreamConnection, ConnectError> {
    connect(target, &[], &ConnectLimits::default()).await
}

/// Returns the number of failed password authentications in the server's log.
fn failed_logins(server: &Postgres) -> usize {
    server.log().matches("password authentication failed").count()
}

async fn create_app_role(server: &Postgres, password: &str) {
    let mut admin = server.connect().await;
    let role = format!("CREATE ROLE app LOGIN PASSWORD '{password}'");
    admin.query(&role).await.expect("a role");
}

async fn change_password(server: &Postgres, password: &str) {
    let mut admin = server.connect().await;
    let role = format!("ALTER ROLE app PASSWORD '{password}'");
    admin.query(&role).await.expect("changed");
}

#[tokio::test]
async fn a_password_that_changed_in_the_vault_is_read_again() {
    let server = Postgres::start();
    let fake = FakeVault::start().await;
    create_app_role(&server, "one").await;
    fake.set_secret("one", 0);
    let credentials = CredentialSources {
        dir: "/".into(),
        vault: Some(fake.vault()),
        allowed: super::CredentialAllowList::new(
            vec!["vault:secret/data/shop".into()],
            &[crate::upstream::format_host_port(&server.database())],
        )
        .expect("valid"),
        ..Default::default()
    };
    let reference = "secret/data/shop#password".parse().expect("a reference");
    let database = Database {
        username: "app".into(),
        credential: CredentialRef::Vault(reference),
        ..server.database()
    };
    let target = ConnectTarget::new(&database, &credentials);
    let mut old = try_connect(target).await.expect("the first password");
    change_password(&server, "two").await;
    fake.set_secret("two", 0);
    // The vault's value is kept for a while: this login fails, and a second one is made with what is read again.
    try_connect(target).await.expect("the second password");
    assert_eq!((failed_logins(&server), fake.request_count()), (1, 2));
    assert_eq!(query_one(&mut old, WHO).await, "app", "an open connection goes on");
    // Nothing else to try: one failure, and no second try with the same.
    change_password(&server, "three").await;
    let error = try_connect(target).await.expect_err("an old password");
    assert!(error.to_string().contains("28P01"), "{error}");
    assert_eq!((failed_logins(&server), fake.request_count()), (2, 3));
    let error = try_connect(&database).await.expect_err("not listed");
    assert!(error.to_string().contains("credential_sources"), "{error}");
    let credentials = &CredentialSources { vault: None, ..credentials };
    let error =
        try_connect(ConnectTarget::new(&database, credentials)).await.expect_err("no vault");
    assert!(error.to_string().contains("vault_address"), "{error}");
}

#[tokio::test]
async fn a_password_file_that_changed_is_read_again() {
    let server = Postgres::start();
    create_app_role(&server, PASSWORD).await;
    let file = tempfile::NamedTempFile::new().expect("a file");
    let write = |text: &str| std::fs::write(file.path(), text).expect("written");
    write(PASSWORD);
    let credential = CredentialRef::File(file.path().display().to_string());
    let database = Database { username: "app".into(), credential, ..server.database() };
    let mut old = try_connect(&database).await.expect("the first password");
    change_password(&server, "another").await;
    try_connect(&database).await.expect_err("control: the file still has the first one");
    write("another");
    try_connect(&database).await.expect("the second password");
    assert_eq!(failed_logins(&server), 1, "and no second try with what is known to be wrong");
    assert_eq!(query_one(&mut old, WHO).await, "app", "an open connection goes on");
}

#[tokio::test]
async fn client_certificate_logs_in_only_as_the_role_it_names() {
    let server = Postgres::start();
    let mut admin = server.connect().await;
    admin.query("CREATE ROLE certified LOGIN").await.expect("a role");
    let files = |name: &str| ClientCertificate {
        certificate_file: server.certificate_or_key_path(&format!("{name}.crt")),
        key_file: server.certificate_or_key_path(&format!("{name}.key")),
    };
    let [own, stranger] = ROLES_WITH_CERTIFICATES;
    let mut database = Database {
        host: "localhost".into(),
        username: own.into(),
        credential: CredentialRef::None,
        tls: UpstreamTls::VerifyFull,
        client_certificate: Some(files(own)),
        ..server.database()
    };
    database.tags.insert("tls_ca_file".into(), server.ca_file());
    let mut upstream = try_connect(&database).await.expect("certified");
    assert_eq!(query_one(&mut upstream, WHO).await, "certified");
    let shown = "SELECT client_dn FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    assert_eq!(query_one(&mut upstream, shown).await, "/CN=certified");

    let none = Database { client_certificate: None, ..database.clone() };
    let error = try_connect(&none).await.expect_err("control: no certificate");
    assert!(error.to_string().contains("28000"), "{error}");
    let other = Database { client_certificate: Some(files(stranger)), ..database.clone() };
    let error = try_connect(&other).await.expect_err("another's certificate");
    assert!(error.to_string().contains("28000"), "{error}");
    let mixed = ClientCertificate {
        key_file: server.certificate_or_key_path("stranger.key"),
        ..files(own)
    };
    let mixed = Database { client_certificate: Some(mixed), ..database.clone() };
    let error = try_connect(&mixed).await.expect_err("another's key");
    assert!(error.to_string().contains("not a matching certificate and key"), "{error}");
    // A renewed pair is used for the next connection.
    for kind in ["crt", "key"] {
        std::fs::copy(
            server.certificate_or_key_path(&format!("{stranger}.{kind}")),
            server.certificate_or_key_path(&format!("{own}.{kind}")),
        )
        .expect("copied");
    }
    try_connect(&database).await.expect_err("read again");
    assert_eq!(query_one(&mut upstream, WHO).await, "certified", "an open connection goes on");
}

#[tokio::test]
async fn credential_files_outside_the_credentials_directory_are_refused() {
    let machine = tempfile::tempdir().expect("a directory");
    let dir = machine.path().join("credentials");
    let outside = machine.path().join("identity.pb");
    std::fs::create_dir_all(dir.join("..data")).expect("made");
    std::fs::write(&outside, "a key").expect("written");
    std::fs::write(dir.join("..data/shop"), "hers").expect("written");
    let link = |to: &str, name: &str| {
        std::os::unix::fs::symlink(to, dir.join(name)).expect("linked");
    };
    // As Kubernetes mounts a secret, and as nobody should.
    link("..data/shop", "shop");
    link("../identity.pb", "leaving");
    link("..", "up");
    let credentials = CredentialSources { dir: dir.clone(), vault: None, ..Default::default() };
    let absolute = dir.join("shop").display().to_string();
    for name in ["shop", &absolute] {
        assert_eq!(credentials.read_credential_file(name).await.expect("below"), b"hers", "{name}");
    }
    let outside = outside.display().to_string();
    for name in [&outside, "../identity.pb", "leaving", "up/identity.pb", "/nonexistent"] {
        let reason = credentials.read_credential_file(name).await.expect_err(name);
        assert!(reason.contains("credentials_dir"), "{name}: {reason}");
        assert!(reason.contains(&dir.display().to_string()), "{name}: {reason}");
    }
    let reason = credentials.read_credential_file("absent").await.expect_err("absent");
    assert!(reason.starts_with("cannot be read"), "{reason}");
}

#[tokio::test]
async fn arbitrary_files_and_variables_cannot_be_used_as_credentials() {
    let server = Postgres::start();
    let dir = tempfile::tempdir().expect("a directory");
    let credentials =
        CredentialSources { dir: dir.path().to_owned(), vault: None, ..Default::default() };
    let file = CredentialRef::File(server.certificate_or_key_path("password"));
    let variable = CredentialRef::Variable("HOME".into());
    for (credential, expected) in [(file, "credentials_dir"), (variable, "WRIT_CREDENTIAL_")] {
        let database = Database { credential, ..server.database() };
        let target = ConnectTarget::new(&database, &credentials);
        let error = try_connect(target).await.expect_err("not there").to_string();
        assert!(error.contains(expected), "{error}");
    }
    // The same restriction applies to client certificates.
    let [own, _] = ROLES_WITH_CERTIFICATES;
    let shown = ClientCertificate {
        certificate_file: server.certificate_or_key_path(&format!("{own}.crt")),
        key_file: server.certificate_or_key_path(&format!("{own}.key")),
    };
    let database = Database {
        username: own.into(),
        credential: CredentialRef::None,
        tls: UpstreamTls::Require,
        client_certificate: Some(shown),
        ..server.database()
    };
    let error = try_connect(&database).await.expect_err("control: no such role").to_string();
    assert!(error.contains("28000"), "{error}");
    let target = ConnectTarget::new(&database, &credentials);
    let error = try_connect(target).await.expect_err("not there").to_string();
    assert!(error.contains("credentials_dir"), "{error}");
}
