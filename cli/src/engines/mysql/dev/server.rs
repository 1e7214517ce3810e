//! The private MariaDB server with the sample shop, for `writ dev --mysql`.

use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use writ_decision::limited_roles::AdministratorLogin;

use super::MysqlTarget;
use crate::dev_support::server_user::{
    create_server_directory, run_checked_command, unprivileged_command,
};
use crate::dev_support::state_files::{DevSettings, SECRETS_DIRECTORY, check_port_free};
use crate::dev_support::{poll_until, print_progress, process};
use crate::engines::dev::SHOP_DATABASE;
use crate::failure::{Failure, Result, file_error};
use crate::settings::{read_or_create_secret, write_private};

/// The account that the edge logs in with. It has all privileges on the shop, and none on the server.
const APP_ACCOUNT: &str = "shop_app";
/// The account that creates the limited accounts.
const ADMINISTRATOR_ACCOUNT: &str = "shop_admin";
const SHOP_SQL: &str = include_str!("../../../../assets/shop.mariadb.sql");
/// The options of every run. The redo log is small, because creating it takes most of the first start.
const SERVER_OPTIONS: [&str; 2] = ["--skip-name-resolve", "--innodb-log-file-size=16M"];

/// Returns a command for one of MariaDB's programs, which reads no option file.
fn mariadb_command(name: &str, data_dir: &Path) -> Result<Command> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut programs =
        std::env::split_paths(&path).chain(["/usr/sbin".into()]).map(|dir| dir.join(name));
    let program = programs.find(|it| it.exists()).ok_or_else(|| {
        Failure::other("MariaDB is not installed; run `deploy/install-deps mariadb-server-core mariadb-client`, or give --database-url mysql://…")
    })?;
    let mut command = unprivileged_command(&program)?;
    command
        .arg("--no-defaults")
        .arg(format!("--datadir={}", data_dir.display()))
        // A server that starts deletes the temporary tables of any other server in this directory.
        .arg(format!("--tmpdir={}", data_dir.display()))
        .args(SERVER_OPTIONS);
    Ok(command)
}

/// The private MariaDB server of one `writ dev` directory.
pub(super) struct PrivateMariadb<'a> {
    pub(super) dir: &'a Path,
    pub(super) settings: &'a DevSettings,
}

impl PrivateMariadb<'_> {
    /// It is beside PostgreSQL's data, where an unprivileged user can reach it.
    fn home(&self) -> PathBuf {
        self.settings.postgres_dir.join("mariadb")
    }

    fn data_dir(&self) -> PathBuf {
        self.home().join("data")
    }

    /// Returns the target for a direct connection to the shop.
    pub(super) fn app_target(&self) -> Result<MysqlTarget> {
        let address = self.settings.mariadb_addr();
        Ok(MysqlTarget {
            host: address.ip().to_string(),
            port: address.port(),
            user: APP_ACCOUNT.to_owned(),
            password: read_or_create_secret(
                &self.dir.join(SECRETS_DIRECTORY).join("mariadb.password"),
            )?,
            dbname: SHOP_DATABASE.to_owned(),
            tls: Some(writ_proto::v1::UpstreamTls::Disable),
            ca: None,
        })
    }

    /// Returns the login that creates the limited accounts.
    pub(super) fn administrator(&self) -> Result<AdministratorLogin> {
        let file = self.dir.join(SECRETS_DIRECTORY).join("mariadb.admin.password");
        Ok(AdministratorLogin {
            username: ADMINISTRATOR_ACCOUNT.to_owned(),
            password: read_or_create_secret(&file)?,
        })
    }

    /// Creates the server if needed, and starts it unless it is running.
    pub(super) async fn start(&self) -> Result<()> {
        if !self.data_dir().exists() {
            print_progress("MariaDB: creating a private server with the sample shop");
            self.create()?;
        }
        if self.running_pid().is_some() {
            return Ok(());
        }

        let address = self.settings.mariadb_addr();
        let log_file = self.dir.join("log/mariadb.log");
        check_port_free(address)?;
        print_progress(&format!("MariaDB: starting on port {}", address.port()));

        // MariaDB resolves the relative paths against the data directory.
        let mut command = mariadb_command("mariadbd", &self.data_dir())?;
        command
            .arg("--socket=./mariadb.sock")
            .arg("--pid-file=mariadb.pid")
            .arg("--max-allowed-packet=64M")
            .arg("--character-set-server=utf8mb4")
            .arg(format!("--bind-address={}", address.ip()))
            .arg(format!("--port={}", address.port()));

        process::detach_from_terminal(&mut command, &log_file)?;
        let mut server =
            command.spawn().map_err(|error| Failure::other(format!("mariadbd: {error}")))?;

        // The server is ready once it greets a client. The wait ends early if the process exits.
        let check_alive = || match server.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(_)) | Err(_) => Err(process::early_exit_error("MariaDB", &log_file)),
        };
        let target = self.app_target()?;
        poll_until("MariaDB", check_alive, || target.read_greeting()).await?;
        Ok(())
    }

    /// Creates the server's data directory, with the sample shop and its accounts.
    fn create(&self) -> Result<()> {
        // The directory has a temporary name until it is complete, so that a partial server is
        // never mistaken for a complete one.
        let new_dir = self.home().join("new");
        let _ = std::fs::remove_dir_all(&new_dir);
        create_server_directory(&self.home())?;
        create_server_directory(&new_dir)?;

        let mut install = mariadb_command("mariadb-install-db", &new_dir)?;
        install.arg("--skip-test-db");
        run_checked_command(install, "mariadb-install-db")?;

        let script_path = self.dir.join(SECRETS_DIRECTORY).join("mariadb.sql");
        let accounts_sql = self.accounts_sql()?;
        write_private(&script_path, &format!("{SHOP_SQL}{accounts_sql}"))?;

        // The script contains passwords, so its file is removed as soon as it is open.
        let mut load = mariadb_command("mariadbd", &new_dir)?;
        let script = File::open(&script_path).map_err(|error| file_error(&script_path, error))?;
        load.arg("--bootstrap").stdin(script);
        let _ = std::fs::remove_file(&script_path);
        run_checked_command(load, "loading the sample shop")?;

        std::fs::rename(&new_dir, self.data_dir()).map_err(|error| file_error(&new_dir, error))
    }

    /// Returns the statements that create the edge's account and the administrator's.
    fn accounts_sql(&self) -> Result<String> {
        let MysqlTarget { user, host, password, .. } = self.app_target()?;
        let account = format!("{user}@'{host}'");
        let mut sql = "FLUSH PRIVILEGES;\n".to_owned();
        sql += &format!("CREATE USER {account} IDENTIFIED BY '{password}';\n");
        sql += &format!("GRANT ALL ON {SHOP_DATABASE}.* TO {account};\n");

        let AdministratorLogin { username, password } = self.administrator()?;
        let account = format!("{username}@'{host}'");
        sql += &format!("CREATE USER {account} IDENTIFIED BY '{password}';\n");
        sql += &format!("GRANT ALL ON *.* TO {account} WITH GRANT OPTION;\n");
        Ok(sql)
    }

    /// Process IDs are reused, so the process must also have this data directory among its arguments.
    fn is_own_server(&self, pid: u32) -> bool {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let data_dir = self.data_dir();
        line.split(|byte| *byte == 0)
            .any(|it| it.strip_prefix(b"--datadir=") == Some(data_dir.as_os_str().as_bytes()))
    }

    fn running_pid(&self) -> Option<u32> {
        let text = std::fs::read_to_string(self.data_dir().join("mariadb.pid")).ok()?;
        text.trim().parse().ok().filter(|pid| self.is_own_server(*pid))
    }

    /// Stops the server if it is running.
    pub(super) fn stop(&self) {
        if let Some(pid) = self.running_pid() {
            process::terminate_while(pid, || self.is_own_server(pid));
        }
    }
}
