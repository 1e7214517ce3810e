//! The support for PostgreSQL.

use std::collections::BTreeMap;
use std::sync::Arc;

use writ_decision::flows::SessionFlowState;
use writ_decision::sensitivity::{KnownColumns, ServerColumn};
use writ_decision::simulation::{CatalogSnapshot, SimulatedSession};
use writ_decision::{ClassifiedCatalog, RecentRenames, SensitiveColumns};
use writ_model::approval::deployment::RecordedQuery;
use writ_model::config::ColumnClassification;
use writ_model::{Catalog, ColumnMasks, Denial, Relation, StatementFacts};
use writ_postgres::decision::{
    DecisionRequest, SERVER_COLUMNS, declared_views, masks_for_principal, sensitive_columns,
};
use writ_postgres::{DefaultSearchPath, NameContext};

use crate::clients::{
    ClientExample, ClientSettings, DBEAVER, FULL_PATH, IN_DIRECTORY, shell_word, url_encoded,
};
use crate::simulation::{EngineCatalog, SimulatedOutcome};
use crate::{CodeName, EngineSupport, TemplateSyntax};

pub(crate) struct PostgresSupport;

impl EngineSupport for PostgresSupport {
    fn index_catalog(
        &self,
        snapshot: CatalogSnapshot,
        classifications: &[ColumnClassification],
    ) -> Box<dyn EngineCatalog> {
        let CatalogSnapshot {
            server_version,
            role,
            search_path,
            relations,
            functions,
            implicit_code,
            engine_definitions: _,
        } = snapshot;
        let catalog =
            Catalog::new(server_version, relations, functions).with_implicit_code(implicit_code);

        // A snapshot belongs to no edge or session. It therefore has no findings of its own, no
        // tables that a session created, and no recent renames.
        let known =
            KnownColumns::new(classifications, &[]).extend_overrides_to_partitions(&catalog);
        let sensitive = SensitiveColumns::new(sensitive_columns(&catalog, &known, |_| false));
        let renames = RecentRenames::default();

        // Names are resolved with the snapshot's search path, which also serves as the default.
        let default_path =
            Arc::new(DefaultSearchPath { schemas: search_path.clone(), missing: Vec::new() });
        let names = NameContext { search_path, role, default_path, ..NameContext::default() };

        Box::new(PostgresSnapshot { catalog, known, sensitive, renames, names })
    }

    fn safe_view_tag(&self, snapshot: CatalogSnapshot, view: &Relation) -> Result<String, Denial> {
        let catalog = Catalog::new(snapshot.server_version, snapshot.relations, snapshot.functions);
        writ_postgres::safe_view_tag(view, &catalog.with_implicit_code(snapshot.implicit_code))
    }

    /// A trigger runs a function, so the snapshot's functions are complete.
    fn other_code_names(&self, _: &CatalogSnapshot) -> Vec<CodeName> {
        Vec::new()
    }

    fn server_activity(&self, facts: &StatementFacts) -> &'static [ServerColumn] {
        if writ_postgres::may_read_server_activity(facts) { SERVER_COLUMNS } else { &[] }
    }

    fn annotate_uncommitted_queries(
        &self,
        queries: &[RecordedQuery<'_>],
    ) -> BTreeMap<usize, &'static str> {
        writ_postgres::annotate_uncommitted_queries(queries.iter().copied())
    }

    fn statement_offsets(&self, query: &str) -> Vec<usize> {
        let statements = writ_postgres::normalize_statements(query).unwrap_or_default();
        statements.iter().map(|it| it.range.start).collect()
    }

    fn has_row_images(&self) -> bool {
        true
    }

    fn template_syntax(&self) -> Option<&'static dyn TemplateSyntax> {
        Some(&PostgresSupport)
    }

    fn client_examples(&self, settings: &ClientSettings<'_>) -> Vec<ClientExample> {
        let ClientSettings { host, port, database, user, token, ca_file } = *settings;
        let [sh_host, sh_database, sh_user] = [host, database, user].map(shell_word);
        let [url_database, url_user] = [database, user].map(url_encoded);

        let psql = format!(
            "PGPASSWORD={token} \\\n  PGSSLMODE=verify-full \\\n  PGSSLROOTCERT={ca_file} \\\n  psql -h {sh_host} -p {port} -U {sh_user} -d {sh_database}"
        );
        let url = format!(
            "jdbc:postgresql://{host}:{port}/{url_database}?sslmode=verify-full&sslrootcert={ca_file}"
        );
        let jdbc = format!("{url}&user={url_user}&password={token}");
        let python = format!(
            "import psycopg\n\nconnection = psycopg.connect(\n    {}\n    sslmode=\"verify-full\", sslrootcert=\"{ca_file}\",\n)",
            settings.python_arguments("dbname")
        );

        vec![
            ClientExample { client: "psql", advice: IN_DIRECTORY, text: psql },
            ClientExample { client: "DBeaver", advice: DBEAVER, text: url },
            ClientExample { client: "JDBC", advice: FULL_PATH, text: jdbc },
            ClientExample { client: "Python", advice: IN_DIRECTORY, text: python },
        ]
    }
}

impl TemplateSyntax for PostgresSupport {
    fn fill(&self, template: &str, values: &[Option<String>]) -> Option<String> {
        writ_postgres::fill_template(template, values)
    }

    fn key(&self, statement: &str) -> Option<String> {
        writ_postgres::template_key(statement)
    }

    fn suggest(&self, statements: &[&str]) -> Option<(String, Vec<String>)> {
        writ_postgres::suggest_template(statements)
    }
}

#[derive(Debug)]
struct PostgresSnapshot {
    catalog: Catalog,
    known: KnownColumns,
    sensitive: SensitiveColumns,
    renames: RecentRenames,
    names: NameContext,
}

impl EngineCatalog for PostgresSnapshot {
    fn masks(&self, session: &SimulatedSession<'_>) -> Result<ColumnMasks, Denial> {
        let policy = session.policy_context();
        let mut masks = masks_for_principal(
            policy.policies,
            &policy.subject,
            &session.request_context_for_masks(),
            self.sensitive.list(),
            &self.catalog,
        )?;

        let views = declared_views(&self.known, &self.catalog);
        writ_postgres::apply_declared_views(&self.catalog, &views, &mut masks);
        if session.prefers_null_masks() {
            masks.prefer_null();
        }
        Ok(masks)
    }

    fn decide(
        &self,
        session: &SimulatedSession<'_>,
        masks: &ColumnMasks,
        sql: &str,
    ) -> SimulatedOutcome {
        let Self { catalog, known, sensitive, renames, names } = self;
        let role = session.role().unwrap_or(&names.role).to_owned();
        let names = &NameContext { role, ..names.clone() };
        let shared = ClassifiedCatalog { catalog, known, sensitive, renames };

        let policy = session.policy_context();
        let session = SessionFlowState::empty();
        let request = DecisionRequest { policy, names, catalog, sensitive, masks, shared, session };
        let outcome = request.decide(sql);

        SimulatedOutcome {
            reads_masked_values: outcome.reads_masked_values(),
            facts: outcome.facts,
            decision: outcome.decision,
            sqlstate: outcome.sqlstate,
            rewritten: outcome.rewritten,
        }
    }
}
