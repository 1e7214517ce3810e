//! The PostgreSQL database of `writ dev`: its entry in the control plane, its limited roles and its URLs.

mod external;
mod server;

use std::path::Path;

use writ_decision::limited_roles::{RoleAction, RoleRequest};
use writ_model::config::{CA_FILE_TAG, DatabaseEngine};
use writ_model::row_images::{DEFAULT_MEGABYTES_MAX, DEFAULT_RETENTION, RowImageSetup};
use writ_node::peer::PeerRole;
use writ_proto::v1;

use self::external::{offers_tls, parse_external_url};
use self::server::PrivatePostgres;
use super::PostgresEngine;
use crate::client::AdminClient;
use crate::dev_support::env::EnvFile;
use crate::dev_support::state_files::{DevSettings, SECRETS_DIRECTORY};
use crate::dev_support::{check_accepts_queries, print_progress};
use crate::engines::dev::{DevDatabase, EdgePort, EdgeStartup, SHOP_DATABASE, SampleLogin};
use crate::failure::{Failure, Result};
use crate::pg_client::{self, PgTarget};
use crate::planes::EdgeFile;
use crate::role_client::send_request;
use crate::settings::write_private;

const GUIDE_EXAMPLES: &str = r#"    # A developer reads: personal data is masked.
    psql service=developer -c 'SELECT id, full_name, ssn, email, loyalty_tier FROM customers LIMIT 3'
    # An administrator reads the same, unmasked.
    psql service=admin -c 'SELECT id, full_name, ssn, email, loyalty_tier FROM customers LIMIT 3'
    # An analyst only reads, as a database role that has no privilege on the masked columns.
    psql service=analyst -c 'SELECT current_user, id, ssn, loyalty_tier FROM customers LIMIT 3'
    # An agent drops a table: refused, and the session continues.
    psql service=agent -c 'DROP TABLE orders' -c 'SELECT count(*) FROM orders'
    # Connect an AI agent, here Claude Code. `writ mcp config` covers other clients.
    claude mcp add --transport http writ $WRIT_MCP_URL --header "Authorization: Bearer $WRIT_TOKEN_AGENT"
    # A developer deletes everything: it waits for a DBA ...
    psql service=developer -c 'DELETE FROM order_items'
    # ... who sees it and decides, in the console or in a third terminal.
    WRIT_TOKEN=$WRIT_TOKEN_DBA1 writ approvals list
"#;

#[tonic::async_trait(?Send)]
impl DevDatabase for PostgresEngine {
    fn check_url(&self, url: &str) -> Result<()> {
        parse_external_url(url).map(drop)
    }

    fn has_sample(&self, _: &DevSettings) -> bool {
        true
    }

    async fn start_sample_server(&self, dir: &Path, settings: &DevSettings) -> Result<()> {
        let server = PrivatePostgres::new(dir, settings);
        server.start().await
    }

    fn stop_sample_server(&self, dir: &Path, settings: &DevSettings) -> Result<()> {
        PrivatePostgres::new(dir, settings).stop()
    }

    fn entry_name(&self, settings: &DevSettings) -> Result<String> {
        match &settings.database_url {
            Some(url) => Ok(parse_external_url(url)?.0.dbname),
            None => Ok(SHOP_DATABASE.to_owned()),
        }
    }

    async fn build_entry(&self, dir: &Path, settings: &DevSettings) -> Result<v1::Database> {
        // Without a URL from the user, the entry describes the private PostgreSQL.
        let Some(url) = &settings.database_url else {
            let postgres = PrivatePostgres::new(dir, settings);
            let target = postgres.app_role_target()?;
            return Ok(database_entry(target, &postgres.password_file(), v1::UpstreamTls::Disable));
        };

        // If the URL leaves the choice to the server, TLS is required when the server offers it.
        let (target, requested_tls) = parse_external_url(url)?;
        let tls = match requested_tls {
            Some(tls) => tls,
            None if offers_tls(&target).await? => v1::UpstreamTls::Require,
            None => v1::UpstreamTls::Disable,
        };

        // The entry does not contain the password. It refers to a file that does.
        let password_file = dir.join(SECRETS_DIRECTORY).join("database.password");
        write_private(&password_file, &target.password)?;

        // Limited roles are created only in the private PostgreSQL.
        Ok(v1::Database { no_roles: true, ..database_entry(target, &password_file, tls) })
    }

    fn edge_port(&self, settings: &DevSettings) -> EdgePort {
        EdgePort { label: "edge", address: settings.edge_addr() }
    }

    /// The edge's main port is always open.
    fn configure_edge(&self, _: &mut EdgeFile, _: &DevSettings, _: &str) {}

    async fn prepare_edge_start(
        &self,
        dir: &Path,
        settings: &DevSettings,
        administrator: &SampleLogin,
    ) -> Result<Box<dyn EdgeStartup>> {
        let setup_session = match settings.database_url {
            None => Some(PrivatePostgres::new(dir, settings).open_setup_session().await?),
            Some(_) => None,
        };

        let startup: Box<dyn EdgeStartup> = Box::new(PostgresStartup {
            settings: settings.clone(),
            administrator: self.edge_target(settings, administrator)?,
            setup_session,
        });
        Ok(startup)
    }

    fn set_url_variables(
        &self,
        env: &mut EnvFile,
        dir: &Path,
        settings: &DevSettings,
        logins: &[SampleLogin],
    ) -> Result<()> {
        let direct_url = match &settings.database_url {
            Some(url) => url.clone(),
            None => PrivatePostgres::new(dir, settings).app_role_target()?.url(),
        };
        env.set("WRIT_DIRECT_URL", direct_url);

        for login in logins {
            env.set(format!("WRIT_URL_{}", login.role), self.edge_target(settings, login)?.url());
        }
        Ok(())
    }

    fn pg_services(
        &self,
        settings: &DevSettings,
        logins: &[SampleLogin],
    ) -> Result<Vec<(String, PgTarget)>> {
        let mut services = Vec::new();
        for login in logins {
            services.push((login.role.to_lowercase(), self.edge_target(settings, login)?));
        }
        Ok(services)
    }

    fn guide_examples(&self, settings: &DevSettings) -> String {
        // An external database gets no roles.
        match settings.database_url {
            None => GUIDE_EXAMPLES.to_owned(),
            Some(_) => GUIDE_EXAMPLES
                .replace(", as a database role that has no privilege on the masked columns", ""),
        }
    }
}

impl PostgresEngine {
    fn edge_target(&self, settings: &DevSettings, login: &SampleLogin) -> Result<PgTarget> {
        Ok(login.pg_target(settings.edge_addr().port(), &self.entry_name(settings)?))
    }
}

/// The connections that are needed while the edge starts.
struct PostgresStartup {
    settings: DevSettings,
    /// The way through the edge. The roles of the other sample principals may not exist yet.
    administrator: PgTarget,
    /// The superuser's session on the sample shop. An external database has none.
    setup_session: Option<tokio_postgres::Client>,
}

impl PostgresStartup {
    /// Turns on the sample shop's row images before its roles exist. A later start keeps what an administrator has chosen.
    async fn enable_row_images_once(&self, setup_session: &tokio_postgres::Client) -> Result<()> {
        let find_role =
            format!("SELECT FROM pg_roles WHERE rolname = '{SHOP_DATABASE}_restricted'");
        if !pg_client::query_rows(setup_session, &find_role).await?.is_empty() {
            return Ok(());
        }

        let request = RoleRequest::for_row_images(RowImageSetup::Enable {
            retention: DEFAULT_RETENTION,
            megabytes_max: DEFAULT_MEGABYTES_MAX,
            is_dry_run: false,
        });
        send_request(&self.administrator, &request).await??;
        Ok(())
    }
}

#[tonic::async_trait(?Send)]
impl EdgeStartup for PostgresStartup {
    async fn check_reached(&self, _: AdminClient) -> Result<bool> {
        if self.settings.database_url.is_none() {
            return Ok(true);
        }
        has_tables(&self.administrator).await
    }

    async fn check_serves_clients(&self) -> Result<()> {
        check_accepts_queries(&self.administrator, PeerRole::Edge).await
    }

    async fn set_up_roles(&self) -> Result<()> {
        let Some(setup_session) = &self.setup_session else { return Ok(()) };
        self.enable_row_images_once(setup_session).await?;

        print_progress(
            "PostgreSQL: granting the unmasked columns to the restricted role and the writer role",
        );

        let report =
            send_request(&self.administrator, &RoleRequest::new(RoleAction::Apply)).await??;

        // DBAs use the writer role, and see all sessions with it.
        let is_base_writer = |name: &&String| name.ends_with("_writer");
        let Some(writer) = report.roles.iter().map(|role| &role.name).find(is_base_writer) else {
            return Ok(());
        };
        let granted =
            setup_session.batch_execute(&format!("GRANT pg_read_all_stats TO \"{writer}\"")).await;
        granted.map_err(|error| Failure::other(pg_client::format_error(&error)))
    }
}

/// Returns true if the database behind the edge `target` has a table with a column. The edge reports no
/// classification for any other database.
async fn has_tables(target: &PgTarget) -> Result<bool> {
    const SQL: &str = "SELECT FROM pg_catalog.pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') \
        AND relpersistence <> 't' AND relnatts > 0 LIMIT 1";
    let client = pg_client::connect(target, PeerRole::Edge).await?;
    let rows = client.query(SQL, &[]).await;
    Ok(!rows.map_err(|e| Failure::other(pg_client::format_error(&e)))?.is_empty())
}

/// Returns the entry for `target`.
fn database_entry(target: PgTarget, password_file: &Path, tls: v1::UpstreamTls) -> v1::Database {
    let ca_tag = target.ca.map(|ca| (CA_FILE_TAG.to_owned(), ca.display().to_string()));
    v1::Database {
        name: target.dbname.clone(),
        engine: DatabaseEngine::Postgresql.as_str().to_owned(),
        tags: ca_tag.into_iter().collect(),
        host: target.host,
        port: target.port.into(),
        dbname: target.dbname,
        username: target.user,
        credential: Some(file_credential(password_file)),
        tls: tls.into(),
        ..v1::Database::default()
    }
}

/// Returns a reference to the password in the file `path`.
fn file_credential(path: &Path) -> v1::CredentialRef {
    v1::CredentialRef { from: Some(v1::credential_ref::From::File(path.display().to_string())) }
}
