//! The support for MySQL and MariaDB.

use std::collections::BTreeMap;
use std::sync::Arc;

use writ_decision::flows::SessionFlowState;
use writ_decision::sensitivity::{KnownColumns, ServerColumn};
use writ_decision::simulation::{CatalogSnapshot, SimulatedSession};
use writ_model::approval::deployment::RecordedQuery;
use writ_model::config::ColumnClassification;
use writ_model::{ColumnMasks, Denial, Relation, StatementFacts, Verdict};
use writ_mysql::NameScope;
use writ_mysql::catalog::TextRow;
use writ_mysql::decision::{
    ClassifiedMysqlCatalog, MysqlRequest, SERVER_COLUMNS, build_catalog, listing_of_snapshot,
};

use crate::clients::{
    ClientExample, ClientSettings, DBEAVER, FULL_PATH, IN_DIRECTORY, shell_word, url_encoded,
};
use crate::simulation::{EngineCatalog, SimulatedOutcome};
use crate::{CodeName, EngineSupport, TemplateSyntax};

pub(crate) struct MysqlSupport;

impl EngineSupport for MysqlSupport {
    fn index_catalog(
        &self,
        snapshot: CatalogSnapshot,
        classifications: &[ColumnClassification],
    ) -> Box<dyn EngineCatalog> {
        let estimates: Vec<TextRow> = snapshot.relations.iter().map(row_estimate).collect();
        let catalog =
            listing_of_snapshot(&snapshot).and_then(|it| build_catalog(&it, &estimates, None));

        // Without a catalog, every table is unknown, and so every statement on one is refused.
        let catalog = Arc::new(catalog.unwrap_or_default());
        let tables = ClassifiedMysqlCatalog::new(catalog, KnownColumns::new(classifications, &[]));

        let database = snapshot.search_path.into_iter().next();
        let names = NameScope { database, ..NameScope::default() };
        Box::new(MysqlSnapshot { tables, names })
    }

    fn safe_view_tag(&self, _: CatalogSnapshot, _: &Relation) -> Result<String, Denial> {
        Err(Denial {
            reason: "safe views exist only on PostgreSQL".into(),
            next_step: "store the view's result in a table".into(),
        })
    }

    fn other_code_names(&self, snapshot: &CatalogSnapshot) -> Vec<CodeName> {
        let Some(listing) = listing_of_snapshot(snapshot) else { return Vec::new() };
        listing
            .code_names()
            .map(|(schema, name)| CodeName { schema: schema.clone(), name })
            .collect()
    }

    fn server_activity(&self, facts: &StatementFacts) -> &'static [ServerColumn] {
        if writ_mysql::may_read_server_activity(facts) { SERVER_COLUMNS } else { &[] }
    }

    /// The statements do not show what was rolled back: many commit implicitly, and some tables have no transactions.
    fn annotate_uncommitted_queries(
        &self,
        _: &[RecordedQuery<'_>],
    ) -> BTreeMap<usize, &'static str> {
        BTreeMap::new()
    }

    /// The edge refuses a query with several statements.
    fn statement_offsets(&self, query: &str) -> Vec<usize> {
        let mut statement = query.trim_start();
        while let Some(rest) = skip_comment(statement) {
            statement = rest.trim_start();
        }

        if statement.is_empty() { Vec::new() } else { vec![query.len() - statement.len()] }
    }

    fn has_row_images(&self) -> bool {
        false
    }

    fn template_syntax(&self) -> Option<&'static dyn TemplateSyntax> {
        None
    }

    fn client_examples(&self, settings: &ClientSettings<'_>) -> Vec<ClientExample> {
        let ClientSettings { host, port, database, user, token, ca_file } = *settings;

        // The two command-line clients differ only in the option that verifies the certificate.
        let shell_host = shell_word(host);
        let shell_database = shell_word(database);
        let shell_user = shell_word(user);
        let shell_example = |client: &'static str, verify_option: &str| {
            let text = format!(
                "MYSQL_PWD={token} \\\n  \
                 {client} --protocol tcp -h {shell_host} -P {port} -u {shell_user} \
                 --ssl-ca {ca_file} {verify_option} --comments {shell_database}"
            );
            ClientExample { client, advice: IN_DIRECTORY, text }
        };

        // DBeaver takes the JDBC URL without the credentials.
        let url_database = url_encoded(database);
        let url = format!(
            "jdbc:mariadb://{host}:{port}/{url_database}\
             ?useSsl=true&sslMode=verify-full&serverSslCert={ca_file}"
        );
        let url_with_login = format!("{url}&user={user}&password={token}");

        let python_arguments = settings.python_arguments("database");
        let python = format!(
            "import pymysql\n\n\
             connection = pymysql.connect(\n    \
             {python_arguments}\n    \
             ssl={{\"ca\": \"{ca_file}\", \"check_hostname\": True}},\n)"
        );

        vec![
            shell_example("mysql", "--ssl-mode VERIFY_IDENTITY"),
            shell_example("mariadb", "--ssl-verify-server-cert"),
            ClientExample { client: "DBeaver", advice: DBEAVER, text: url },
            ClientExample { client: "JDBC", advice: FULL_PATH, text: url_with_login },
            ClientExample { client: "Python", advice: IN_DIRECTORY, text: python },
        ]
    }
}

/// Returns the text after the comment with which `sql` starts. An executable comment is part of the statement.
fn skip_comment(sql: &str) -> Option<&str> {
    let end = match sql.as_bytes() {
        [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..] => return None,
        [b'/', b'*', ..] => return Some(sql.get(2..)?.split_once("*/")?.1),
        [b'#', ..] | [b'-', b'-', ..=b' ', ..] => sql.find('\n')?,
        _ => return None,
    };
    sql.get(end..)
}

/// Returns a table's size as the server lists it.
fn row_estimate(table: &Relation) -> TextRow {
    vec![table.schema.clone(), table.name.clone(), format!("{:.0}", table.row_estimate)]
}

#[derive(Debug)]
struct MysqlSnapshot {
    tables: ClassifiedMysqlCatalog,
    names: NameScope,
}

impl EngineCatalog for MysqlSnapshot {
    fn masks(&self, session: &SimulatedSession<'_>) -> Result<ColumnMasks, Denial> {
        let mut masks = session.masks_for_columns(self.tables.sensitive.list())?;
        if session.prefers_null_masks() {
            writ_mysql::replace_plausible_constants(&mut masks, &self.tables.catalog);
        }
        Ok(masks)
    }

    fn decide(
        &self,
        session: &SimulatedSession<'_>,
        masks: &ColumnMasks,
        sql: &str,
    ) -> SimulatedOutcome {
        let policy = session.policy_context();
        let request = MysqlRequest {
            policy,
            database: &self.tables,
            names: &self.names,
            masks,
            session: SessionFlowState::empty(),
        };
        let outcome =
            request.decide(sql.as_bytes(), |facts| Arc::new(request.evaluate_policy(facts)));

        let may_run = !matches!(outcome.decision.verdict, Verdict::Deny(_));
        let reads_masked_values = may_run && outcome.reads_masked_values(masks);
        let masked_sql = if may_run { outcome.analysis.masked_sql } else { None };

        SimulatedOutcome {
            facts: outcome.analysis.facts,
            decision: Arc::unwrap_or_clone(outcome.decision),
            sqlstate: outcome.sqlstate,
            rewritten: masked_sql.map(|it| String::from_utf8_lossy(&it).into_owned()),
            reads_masked_values,
        }
    }
}
