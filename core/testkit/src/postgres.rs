//! A private PostgreSQL server for one test, listening on a Unix socket in a temporary directory.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use writ_model::{Catalog, Function, Relation};

const DEFAULT_BIN: &str = "/usr/lib/postgresql/15/bin";
const INITDB_OPTIONS: [&str; 8] = ["-A", "trust", "-U", "owner", "--locale=C", "-E", "UTF8", "-N"];
static COUNT: AtomicU32 = AtomicU32::new(0);

/// A running server. Dropping it stops the server and removes its files.
pub struct PostgresServer {
    bin: PathBuf,
    dir: PathBuf,
}

fn run_checked(command: &mut Command) -> Output {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

fn non_root_command(program: &Path) -> Command {
    let id = run_checked(Command::new("id").arg("-u")).stdout;
    if id.starts_with(b"0\n") {
        // The server refuses to run as root.
        let mut command = Command::new("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]).arg(program);
        // That user may not be allowed where the tests are.
        command.current_dir("/");
        command
    } else {
        Command::new(program)
    }
}

impl PostgresServer {
    /// Starts a server, and panics if PostgreSQL is not installed. `WRIT_TEST_PG_BIN`
    /// overrides the directory of its binaries.
    pub fn start() -> Self {
        let bin = std::env::var_os("WRIT_TEST_PG_BIN").unwrap_or_else(|| DEFAULT_BIN.into());
        let bin = PathBuf::from(bin);
        assert!(
            bin.join("initdb").exists(),
            "no PostgreSQL in {}; set WRIT_TEST_PG_BIN",
            bin.display()
        );

        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("writ-postgres-{}-{count}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        let server = Self { bin, dir };
        run_checked(non_root_command(Path::new("mkdir")).arg("-m700").arg(&server.dir));
        let data = server.dir.join("data");
        let log = server.dir.join("log");
        let template = server.cached_empty_cluster();
        run_checked(non_root_command(Path::new("cp")).arg("-a").arg(template).arg(&data));

        let options = format!(
            "-k {} -c listen_addresses='' -c fsync=off -c jit=off -c autovacuum=off -c log_statement=all \
             -c log_line_prefix='~~'",
            server.dir.display()
        );
        let status = non_root_command(&server.bin.join("pg_ctl"))
            .arg("-D")
            .arg(&data)
            .arg("-l")
            .arg(&log)
            .args(["-w", "-o", &options, "start"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .expect("pg_ctl runs");
        assert!(status.success(), "{}", fs::read_to_string(&log).unwrap_or_default());
        server
    }

    /// Returns an unused data directory, which all tests share. Copying it is much faster than `initdb`.
    fn cached_empty_cluster(&self) -> PathBuf {
        let program = fs::metadata(self.bin.join("postgres")).expect("the server's program");
        let user = fs::metadata(&self.dir).expect("the server's directory").uid();
        let mut hasher = DefaultHasher::new();
        (&self.bin, program.ctime(), user, INITDB_OPTIONS).hash(&mut hasher);

        let cached = std::env::temp_dir().join(format!("writ-initdb-{:x}", hasher.finish()));
        if cached.join("PG_VERSION").exists() {
            return cached;
        }

        let created = self.dir.join("empty");
        let mut initdb = non_root_command(&self.bin.join("initdb"));
        run_checked(initdb.args(INITDB_OPTIONS).arg("-D").arg(&created));

        // The rename fails if another test was faster.
        if fs::rename(&created, &cached).is_ok() { cached } else { created }
    }

    /// Returns the path of a program. Falls back to the default installation, because server-only
    /// builds have no psql.
    fn program_path(&self, name: &str) -> PathBuf {
        let own = self.bin.join(name);
        if own.exists() { own } else { Path::new(DEFAULT_BIN).join(name) }
    }

    /// Returns a command for the PostgreSQL program `name`, configured to connect to this server.
    pub fn client_command(&self, name: &str) -> Command {
        let mut command = non_root_command(&self.program_path(name));
        command.env("PGHOST", &self.dir).env("PGUSER", "owner").env("PGDATABASE", "postgres");
        command.env("PGOPTIONS", "").current_dir("/");
        command
    }

    /// Runs `script` in psql and returns its output, with errors interleaved.
    pub fn run_script(&self, script: &str) -> String {
        let shell = format!("exec \"{}\" -X -q -At -f - 2>&1", self.program_path("psql").display());
        let mut command = non_root_command(Path::new("sh"));
        command.env("PGHOST", &self.dir).env("PGUSER", "owner").env("PGDATABASE", "postgres");
        let mut child = command
            .args(["-c", &shell])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("psql runs");
        let mut stdin = child.stdin.take().expect("a pipe");
        let script = script.to_owned();
        let writer = std::thread::spawn(move || stdin.write_all(script.as_bytes()));
        let output = child.wait_with_output().expect("psql ends");
        writer.join().expect("the writer ends").expect("psql reads its script");
        // A binary COPY is not text.
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Returns the statements logged after byte offset `from` of the server's log.
    pub fn statements_logged_since(&self, from: usize) -> Vec<String> {
        let log = self.read_log();
        let entries = log.get(from..).unwrap_or_default().split("~~");
        entries
            .filter_map(|e| e.strip_prefix("LOG:  statement: "))
            .map(|e| e.trim_end().replace("\n\t", "\n"))
            .collect()
    }

    /// Returns the server's log.
    pub fn read_log(&self) -> String {
        let output = run_checked(non_root_command(Path::new("cat")).arg(self.dir.join("log")));
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// Reads the current catalog.
    pub fn read_catalog(&self) -> Catalog {
        let json = self.run_script(CATALOG);
        let (relations, functions) = json.trim().split_once('\n').expect("two lines");
        let relations: Vec<Relation> = serde_json::from_str(relations).expect("relations");
        let functions: Vec<Function> = serde_json::from_str(functions).expect("functions");
        Catalog::new(150_000, relations, functions)
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        let data = self.dir.join("data");
        let _ = non_root_command(&self.bin.join("pg_ctl"))
            .arg("-D")
            .arg(data)
            .args(["-m", "immediate", "stop"])
            .output();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

const CATALOG: &str = "
SET search_path = pg_catalog;
SELECT json_agg(json_build_object(
  'oid', c.oid::int8, 'schema', n.nspname, 'name', c.relname,
  'kind', CASE c.relkind WHEN 'r' THEN 'table' WHEN 'p' THEN 'partitioned_table'
    WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized_view' WHEN 'S' THEN 'sequence' ELSE 'other' END,
  'owner', 'owner',
  'columns', COALESCE((SELECT json_agg(json_build_object(
      'number', a.attnum, 'name', a.attname, 'type_name', format_type(a.atttypid, a.atttypmod),
      'type_category', t.typcategory, 'not_null', a.attnotnull, 'generated', a.attgenerated <> '')
      ORDER BY a.attnum) FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
      WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped), '[]'),
  'definition', CASE WHEN c.relkind IN ('v', 'm') AND c.oid >= 16384 THEN pg_get_viewdef(c.oid) END,
  'parents', COALESCE((SELECT json_agg(i.inhparent::int8) FROM pg_inherits i
      WHERE i.inhrelid = c.oid), '[]'),
  'has_triggers', false, 'row_security', false, 'row_estimate', 0))
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'S') AND n.nspname <> 'pg_toast';
SELECT COALESCE(json_agg(json_build_object('oid', p.oid::int8, 'schema', n.nspname, 'name', p.proname,
  'language', 'sql', 'volatility', 'volatile', 'security_definer', false)), '[]')
FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid >= 16384;
";
