//! The addresses and logins that `writ dev` gives its users, in `dev.env` and in the connection service file.

use std::path::{Path, PathBuf};

use super::bootstrap::{SAMPLE_PRINCIPALS, SamplePrincipal};
use super::oidc;
use super::sample_logins::SampleTokens;
use crate::args::Plane;
use crate::dev_support::env::{EnvFile, pid_variable_name};
use crate::dev_support::state_files::{DevSettings, RunFile};
use crate::engines::dev::{SampleLogin, databases_in_use};
use crate::failure::{Failure, Result};
use crate::pg_client::PgTarget;

/// The host name that clients use, as written to `dev.env`.
pub(super) const HOST: &str = "localhost";
/// The name of the lake's only database.
const LAKE_DATABASE: &str = "lake";

pub(super) fn control_plane_url(choices: &DevSettings) -> String {
    format!("https://{HOST}:{}", choices.control_plane_addr().port())
}

/// Returns the path of the connection service file that `psql service=NAME` reads.
pub(super) fn pg_service_file_path(dir: &Path) -> PathBuf {
    dir.join("pg_service.conf")
}

pub(super) fn ca_file(dir: &Path) -> PathBuf {
    dir.join("control-plane/ca.pem")
}

/// Builds the connection targets of the sample principals.
pub(super) struct SampleTargets<'a> {
    pub(super) dir: &'a Path,
    pub(super) settings: &'a DevSettings,
    pub(super) tokens: &'a [SampleTokens],
}

impl SampleTargets<'_> {
    fn principal_and_tokens_for_role(
        &self,
        role: &str,
    ) -> Result<(&SamplePrincipal, &SampleTokens)> {
        let found =
            SAMPLE_PRINCIPALS.iter().zip(self.tokens).find(|(sample, _)| sample.role == role);
        found.ok_or_else(|| Failure::other(format!("no sample principal {role}")))
    }

    fn login_with_password(&self, sample: &SamplePrincipal, password: &str) -> SampleLogin {
        SampleLogin {
            role: sample.role,
            host: HOST.to_owned(),
            user: sample.id.rsplit(':').next().unwrap_or(sample.id).to_owned(),
            password: password.to_owned(),
            ca: ca_file(self.dir),
        }
    }

    pub(super) fn edge_login(&self, role: &str) -> Result<SampleLogin> {
        let (sample, tokens) = self.principal_and_tokens_for_role(role)?;
        Ok(self.login_with_password(sample, &tokens.edge))
    }

    fn edge_logins(&self) -> Result<Vec<SampleLogin>> {
        SAMPLE_PRINCIPALS.iter().map(|sample| self.edge_login(sample.role)).collect()
    }

    pub(super) fn lake_target(&self, role: &str) -> Result<PgTarget> {
        let (sample, tokens) = self.principal_and_tokens_for_role(role)?;
        let password = tokens.lake.as_deref();
        let password =
            password.ok_or_else(|| Failure::other(format!("{role} has no token for the lake")))?;

        let login = self.login_with_password(sample, password);
        Ok(login.pg_target(self.settings.lake_sql_addr().port(), LAKE_DATABASE))
    }

    /// Returns the connection services: one per sample principal for the edge, named after its
    /// role, and one for the auditor at the lake.
    pub(super) fn pg_service_entries(&self) -> Result<Vec<(String, PgTarget)>> {
        let logins = self.edge_logins()?;
        let mut services = Vec::new();
        for database in databases_in_use(self.settings) {
            services.extend(database.pg_services(self.settings, &logins)?);
        }

        services.push(("lake".to_owned(), self.lake_target("AUDITOR")?));
        Ok(services)
    }

    /// Builds `dev.env`, which has the addresses, the sample logins and the process IDs of this
    /// run.
    pub(super) fn build_env_file(&self, mut run_file: RunFile) -> Result<EnvFile> {
        let Self { dir, settings, .. } = self;
        let mut env = EnvFile::default();

        // These variables tell clients where each service listens.
        env.set("WRIT_CONTROL_PLANE", control_plane_url(settings));
        env.set("WRIT_CONSOLE", format!("http://{}", settings.console_addr()));
        env.set("WRIT_API_URL", format!("http://{}/api/v1", settings.http_addr()));
        env.set("WRIT_MCP_URL", format!("http://{}/mcp", settings.mcp_addr()));
        env.set("WRIT_EDGE", format!("{HOST}:{}", settings.edge_addr().port()));
        env.set("WRIT_LAKE", format!("{HOST}:{}", settings.lake_sql_addr().port()));
        env.set("WRIT_CA", ca_file(dir).display());

        // The sample principals get URLs for the databases, and tokens for the control plane.
        let logins = self.edge_logins()?;
        for database in databases_in_use(settings) {
            database.set_url_variables(&mut env, dir, settings, &logins)?;
        }
        env.set("PGSERVICEFILE", pg_service_file_path(dir).display());
        for (sample, tokens) in SAMPLE_PRINCIPALS.iter().zip(self.tokens) {
            env.set(format!("WRIT_TOKEN_{}", sample.role), &tokens.control_plane);
        }

        env.set("WRIT_LAKE_URL", self.lake_target("AUDITOR")?.url());
        env.set("WRIT_LAKE_DIR", dir.join("lake").display());
        env.set("WRIT_DATA_DIR", dir.display());
        let metrics_addresses = Plane::ALL.map(|plane| settings.metrics_addr(plane).to_string());
        env.set("WRIT_METRICS", metrics_addresses.join(","));

        // The identity provider runs only with `--oidc`.
        if let Some(pid) = run_file.identity_provider {
            env.set("WRIT_OIDC_ISSUER", oidc::issuer_url(settings));
            env.set("WRIT_SCIM_URL", format!("http://{}/scim/v2", settings.http_addr()));
            env.set("WRIT_SCIM_TOKEN", oidc::scim_secret(dir)?);
            env.set("WRIT_PID_OIDC", pid);
        }

        // A plane has its own process only with `--separate`.
        for plane in [Plane::ControlPlane, Plane::Edge, Plane::Lake] {
            if let Some(pid) = *run_file.pid_mut(plane) {
                env.set(pid_variable_name(plane), pid);
            }
        }

        Ok(env)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dev_support::env;
    use crate::dev_support::state_files::resolve_settings;

    #[test]
    fn dev_env_contains_every_expected_variable() {
        let dir = tempfile::tempdir().expect("a directory");
        let choices = resolve_settings(dir.path(), Some(9000), None).expect("chosen");
        let tokens = |sample: &SamplePrincipal| SampleTokens {
            control_plane: format!("token-of-{}", sample.role),
            edge: format!("password-of-{}", sample.role),
            lake: Some(format!("lake-password-of-{}", sample.role)),
        };
        let tokens: Vec<SampleTokens> = SAMPLE_PRINCIPALS.iter().map(tokens).collect();
        let targets = SampleTargets { dir: dir.path(), settings: &choices, tokens: &tokens };
        let run =
            RunFile { control_plane: Some(1), edge: Some(2), lake: Some(3), ..RunFile::default() };
        targets.build_env_file(run).expect("made").write(dir.path()).expect("written");
        let text = std::fs::read_to_string(dir.path().join("dev.env")).expect("read");
        let mut names = vec![
            "WRIT_CONTROL_PLANE",
            "WRIT_CONSOLE",
            "WRIT_MCP_URL",
            "WRIT_EDGE",
            "WRIT_LAKE",
            "WRIT_CA",
            "WRIT_DIRECT_URL",
            "WRIT_LAKE_URL",
            "PGSERVICEFILE",
            "WRIT_PID_CONTROL_PLANE",
            "WRIT_PID_EDGE",
            "WRIT_PID_LAKE",
        ]
        .into_iter()
        .map(str::to_owned)
        .collect::<Vec<_>>();
        for role in ["DEVELOPER", "ADMIN", "DBA1", "DBA2", "AUDITOR", "ANALYST", "AGENT"] {
            names.extend([format!("WRIT_TOKEN_{role}"), format!("WRIT_URL_{role}")]);
        }
        for name in names {
            assert!(
                text.lines().any(|line| line.starts_with(&format!("{name}='"))),
                "{name} in {text}"
            );
        }
        let agent = env::read_variable(dir.path(), "WRIT_URL_AGENT").expect("a variable");
        assert!(
            agent.starts_with(
                "postgresql://copilot:password-of-AGENT@localhost:9001/shop?sslmode=verify-full"
            ),
            "{agent}"
        );
    }
    #[test]
    fn the_pg_service_file_has_the_logins_and_mode_0600() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("a directory");
        let path = pg_service_file_path(dir.path());
        let target = PgTarget {
            host: "localhost".into(),
            port: 7401,
            user: "dana".into(),
            password: "a.b-c".into(),
            dbname: "shop".into(),
            ca: Some("/some dir/ca.pem".into()),
        };
        env::write_pg_service_file(&path, &[("developer".into(), target)]).expect("written");
        let mode = std::fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = std::fs::read_to_string(&path).expect("read");
        let wanted = "[developer]\nhost=localhost\nport=7401\nuser=dana\npassword=a.b-c\ndbname=shop\n\
                      sslmode=verify-full\nsslrootcert=/some dir/ca.pem\n\n";
        assert_eq!(text, wanted);
    }
}
