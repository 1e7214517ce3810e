//! The PostgreSQL server with the sample shop. It is a private one, managed with `initdb` and
//! `pg_ctl`, unless `--sample-server` names another.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::dev_support::server_user::{
    create_server_directory, give_to_server_user, run_checked_command, unprivileged_command,
};
use crate::dev_support::state_files::{DevSettings, SECRETS_DIRECTORY, check_port_free};
use crate::dev_support::{poll_until, print_progress};
use crate::engines::dev::SHOP_DATABASE;
use crate::failure::{Failure, Result, file_error};
use crate::pg_client;
use crate::pg_client::PgTarget;
use crate::settings::read_or_create_secret;

/// The database's superuser.
const SUPERUSER: &str = "postgres";
/// The role that the edge logs in with; it owns the shop and is not a superuser.
const APP_ROLE: &str = "shop_app";
/// The sample's tables and rows.
const SHOP_SQL: &str = include_str!("../../../../assets/shop.sql");

/// Returns the `bin` directory of the newest installed PostgreSQL version.
fn find_bin_dir() -> Result<PathBuf> {
    let mut found: Vec<(u32, PathBuf)> = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let version = entry.file_name().to_str()?.parse().ok()?;
            Some((version, entry.path().join("bin")))
        })
        .filter(|(_, bin)| bin.join("initdb").exists())
        .collect();
    found.sort();
    let on_path = || {
        let path = std::env::var_os("PATH")?;
        std::env::split_paths(&path).find(|dir| dir.join("initdb").exists())
    };
    found.pop().map(|(_, bin)| bin).or_else(on_path).ok_or_else(|| {
        Failure::other("PostgreSQL is not installed; run deploy/install-deps (Debian: apt install postgresql), or give --database-url")
    })
}

fn postgres_command(name: &str) -> Result<Command> {
    unprivileged_command(&find_bin_dir()?.join(name))
}

/// The private PostgreSQL server of one `writ dev` directory.
pub(super) struct PrivatePostgres<'a> {
    dir: &'a Path,
    settings: &'a DevSettings,
}

impl<'a> PrivatePostgres<'a> {
    pub(super) fn new(dir: &'a Path, settings: &'a DevSettings) -> Self {
        Self { dir, settings }
    }

    fn pgdata_dir(&self) -> PathBuf {
        self.settings.postgres_dir.join("data")
    }

    /// The file with the edge's password.
    pub(super) fn password_file(&self) -> PathBuf {
        self.dir.join(SECRETS_DIRECTORY).join("shop_app.password")
    }

    /// Connects to the shop as the superuser, and resets its count of sessions. Call this before the edge starts, so that no
    /// connection of `writ dev` itself is reported as one that bypassed Writ.
    pub(super) async fn open_setup_session(&self) -> Result<tokio_postgres::Client> {
        let shop = pg_client::connect_without_tls(&self.superuser_target(SHOP_DATABASE)?).await?;
        shop.batch_execute("SELECT pg_stat_reset()").await.map_err(|e| sample_db_error(&e))?;
        Ok(shop)
    }

    /// Returns the target for a direct connection to the shop, as the edge's login role.
    pub(super) fn app_role_target(&self) -> Result<PgTarget> {
        self.connection_target(
            APP_ROLE,
            &read_or_create_secret(&self.password_file())?,
            SHOP_DATABASE,
        )
    }

    fn connection_target(&self, user: &str, password: &str, dbname: &str) -> Result<PgTarget> {
        let user = user.to_owned();
        let password = password.to_owned();
        Ok(PgTarget { user, password, ..self.superuser_target(dbname)? })
    }

    fn superuser_target(&self, dbname: &str) -> Result<PgTarget> {
        let address = self.settings.postgres_addr();
        let dbname = dbname.to_owned();
        if let Some(url) = &self.settings.sample_server {
            let without_tls =
                format!("{}?sslmode=disable", url.split('?').next().unwrap_or_default());
            return Ok(PgTarget { dbname, ..PgTarget::parse(&without_tls)? });
        }
        Ok(PgTarget {
            host: address.ip().to_string(),
            port: address.port(),
            user: SUPERUSER.to_owned(),
            password: read_or_create_secret(
                &self.dir.join(SECRETS_DIRECTORY).join("postgres.password"),
            )?,
            dbname,
            ca: None,
        })
    }

    /// Initializes the server, starts it and loads the sample data, skipping steps that are already
    /// done.
    pub(super) async fn start(&self) -> Result<()> {
        if self.settings.sample_server.is_some() {
            let server = self.superuser_target("postgres")?;
            poll_until("the sample server", || Ok(()), || pg_client::connect_without_tls(&server))
                .await?;
            return self.load_sample_data().await;
        }

        if !self.pgdata_dir().join("PG_VERSION").exists() {
            print_progress("PostgreSQL: initializing a private server");
            self.run_initdb()?;
        }

        if !self.is_running()? {
            check_port_free(self.settings.postgres_addr())?;
            print_progress(&format!(
                "PostgreSQL: starting on port {}",
                self.settings.postgres_addr().port()
            ));
            self.pg_ctl_start()?;
        }

        self.load_sample_data().await
    }

    /// Runs `initdb` in a temporary directory and renames it, so that a partial cluster is never
    /// mistaken for a complete one.
    fn run_initdb(&self) -> Result<()> {
        let home = &self.settings.postgres_dir;
        let new_dir = home.join("new");
        let _ = std::fs::remove_dir_all(&new_dir);
        create_server_directory(&new_dir)?;

        // `initdb` runs as the server's user, so it needs its own copy of the superuser's password.
        let password_file = self.dir.join(SECRETS_DIRECTORY).join("postgres.password");
        let password = read_or_create_secret(&password_file)?;
        let password_copy = home.join("initial.password");
        crate::settings::write_private(&password_copy, &password)?;
        give_to_server_user(home)?;
        give_to_server_user(&password_copy)?;

        let mut initdb = postgres_command("initdb")?;
        initdb.arg("--pgdata").arg(&new_dir);
        initdb.args(["--username", SUPERUSER]);
        initdb.args(["--auth", "scram-sha-256"]);
        initdb.args(["--encoding", "UTF8"]);
        initdb.args(["--locale", "C.UTF-8"]);
        initdb.arg("--pwfile").arg(&password_copy);

        // The copy is removed even if `initdb` fails.
        let initdb_result = run_checked_command(initdb, "initdb");
        let _ = std::fs::remove_file(&password_copy);
        initdb_result?;

        std::fs::rename(&new_dir, self.pgdata_dir()).map_err(|error| file_error(&new_dir, error))
    }

    fn pg_ctl_command(&self) -> Result<Command> {
        let mut command = postgres_command("pg_ctl")?;
        command.arg("--pgdata").arg(self.pgdata_dir()).arg("--silent");
        Ok(command)
    }

    fn pg_ctl_start(&self) -> Result<()> {
        let options = format!(
            "-p {} -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c password_encryption=scram-sha-256",
            self.settings.postgres_addr().port()
        );
        let log = self.settings.postgres_dir.join("postgres.log");
        let mut command = self.pg_ctl_command()?;
        // The server inherits pg_ctl's output, so reading it through a pipe would block forever.
        command.args(["--wait", "--options", &options]).arg("--log").arg(&log).arg("start");
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let status =
            command.status().map_err(|error| Failure::other(format!("pg_ctl: {error}")))?;
        match status.success() {
            true => Ok(()),
            false => Err(Failure::other(format!(
                "PostgreSQL did not start; its log is {}",
                log.display()
            ))),
        }
    }

    fn is_running(&self) -> Result<bool> {
        let mut command = self.pg_ctl_command()?;
        command.arg("status").stdout(Stdio::null()).stderr(Stdio::null());
        Ok(command.status().is_ok_and(|status| status.success()))
    }

    /// Stops the server if it is running.
    pub(super) fn stop(&self) -> Result<()> {
        if self.settings.database_url.is_some()
            || !self.pgdata_dir().exists()
            || !self.is_running()?
        {
            return Ok(());
        }
        let mut command = self.pg_ctl_command()?;
        command.args(["--wait", "--mode", "fast", "stop"]);
        run_checked_command(command, "stopping PostgreSQL")
    }

    /// Creates the sample shop's role, database and tables, skipping those that already exist.
    async fn load_sample_data(&self) -> Result<()> {
        let root_target = self.superuser_target("postgres")?;
        let root = pg_client::connect_without_tls(&root_target).await?;

        // The edge logs in with this role. It creates a limited role when a new policy needs one.
        let password = read_or_create_secret(&self.password_file())?;
        if !has_rows(&root, "SELECT 1 FROM pg_roles WHERE rolname = 'shop_app'").await? {
            let create_role = format!(
                "CREATE ROLE {APP_ROLE} LOGIN NOSUPERUSER CREATEROLE NOCREATEDB PASSWORD '{password}'; \
                 GRANT pg_monitor, pg_signal_backend TO {APP_ROLE}"
            );
            execute(&root, &create_role).await?;
        }

        // The role owns the database and its schema.
        if !has_rows(&root, "SELECT 1 FROM pg_database WHERE datname = 'shop'").await? {
            execute(&root, &format!("CREATE DATABASE {SHOP_DATABASE} OWNER {APP_ROLE}")).await?;

            let shop_target = self.superuser_target(SHOP_DATABASE)?;
            let shop = pg_client::connect_without_tls(&shop_target).await?;
            execute(&shop, &format!("ALTER SCHEMA public OWNER TO {APP_ROLE}")).await?;
        }

        // The role creates the tables itself, so that it owns them too.
        let app_target = self.app_role_target()?;
        let shop = pg_client::connect_without_tls(&app_target).await?;
        if !has_rows(&shop, "SELECT 1 FROM pg_tables WHERE tablename = 'customers'").await? {
            print_progress("PostgreSQL: loading the sample shop");
            execute(&shop, SHOP_SQL).await?;
            execute(&shop, "ANALYZE").await?;
        }

        Ok(())
    }
}

/// Returns true if `query` returns at least one row.
async fn has_rows(client: &tokio_postgres::Client, query: &str) -> Result<bool> {
    let rows = client.query(query, &[]).await.map_err(|error| sample_db_error(&error))?;
    Ok(!rows.is_empty())
}

/// Runs one or more statements on the sample server.
async fn execute(client: &tokio_postgres::Client, sql: &str) -> Result<()> {
    client.batch_execute(sql).await.map_err(|error| sample_db_error(&error))
}

fn sample_db_error(error: &tokio_postgres::Error) -> Failure {
    Failure::other(format!("the sample database: {}", pg_client::format_error(error)))
}
