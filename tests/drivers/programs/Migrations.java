import java.sql.*;
import java.util.*;

/**
 * What Flyway and Liquibase send on a first and a second migration: a replay, since both come from Maven alone.
 * Arguments: a JDBC URL, user, password, `flyway` or `liquibase`, `up` or `down`.
 */
public class Migrations {
    static Connection connection;

    /** A statement with its parameters, as both tools send it; prints what comes back. */
    static String run(String text, Object... values) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(text)) {
            for (int n = 0; n < values.length; n++) {
                if (values[n] == null) {
                    statement.setNull(n + 1, Types.VARCHAR);
                } else if (values[n] instanceof Integer number) {
                    statement.setInt(n + 1, number);
                } else if (values[n] instanceof Boolean yes) {
                    statement.setBoolean(n + 1, yes);
                } else {
                    statement.setString(n + 1, values[n].toString());
                }
            }
            StringBuilder found = new StringBuilder();
            if (statement.execute()) {
                ResultSet rows = statement.getResultSet();
                while (rows.next()) {
                    for (int column = 1; column <= rows.getMetaData().getColumnCount(); column++) {
                        found.append(column > 1 ? "|" : "").append(rows.getString(column));
                    }
                    found.append('\n');
                }
            } else {
                found.append(statement.getUpdateCount());
            }
            System.out.println(text + " " + Arrays.toString(values) + "\n" + found);
            return found.toString().strip();
        }
    }

    /** Statements of a migration's script, each by itself, in one transaction. */
    static void script(String... texts) throws SQLException {
        for (String text : texts) {
            try (Statement statement = connection.createStatement()) {
                statement.setEscapeProcessing(false);
                statement.execute(text);
                System.out.println(text + "\n" + statement.getUpdateCount());
            }
        }
    }

    static final String[][] VERSIONS = {
        {"CREATE TABLE parts (id bigserial PRIMARY KEY, code varchar(40) NOT NULL, made date)",
            "CREATE INDEX parts_code ON parts (lower(code))",
            "INSERT INTO parts (code, made) VALUES ('a', '2020-01-02'), ('b', NULL)"},
        {"ALTER TABLE parts ADD COLUMN label text DEFAULT 'x' NOT NULL",
            "UPDATE parts SET label = code WHERE made IS NOT NULL",
            "CREATE TABLE boxes (id int PRIMARY KEY, part_id bigint CONSTRAINT boxes_part REFERENCES parts (id), size int)",
            "CREATE VIEW stock AS SELECT p.label, sum(b.size) AS size FROM parts p JOIN boxes b ON b.part_id = p.id GROUP BY p.label",
            "COMMENT ON TABLE parts IS 'what there is'"},
    };

    static final String HISTORY = "\"mig\".\"flyway_schema_history\"";
    static final String HISTORY_COLUMNS = "\"installed_rank\", \"version\", \"description\", \"type\", \"script\", \"checksum\", "
        + "\"installed_by\", \"execution_time\", \"success\"";

    /** Flyway up to a version: each in a transaction, all of it under an advisory lock. */
    static void flyway(int version) throws SQLException {
        DatabaseMetaData meta = connection.getMetaData();
        System.out.println(meta.getDatabaseProductName() + " " + meta.getDatabaseMajorVersion());
        run("SELECT version()");
        String user = run("SELECT CURRENT_USER");
        run("SELECT current_schema");
        String path = run("SHOW search_path");
        if (run("SELECT COUNT(*) FROM pg_namespace WHERE nspname=?", "mig").equals("0")) {
            script("CREATE SCHEMA \"mig\"");
        }
        run("SELECT set_config('search_path', ?, false)", "\"mig\"," + path);
        run("SELECT EXISTS (SELECT c.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON c.relnamespace = n.oid "
            + "LEFT JOIN pg_catalog.pg_depend d ON d.objid = c.oid AND d.deptype = 'e' WHERE n.nspname = ? AND d.objid IS NULL "
            + "UNION ALL SELECT t.oid FROM pg_catalog.pg_type t JOIN pg_catalog.pg_namespace n ON t.typnamespace = n.oid "
            + "WHERE n.nspname = ? AND t.typcategory NOT IN ('A', 'C') "
            + "UNION ALL SELECT p.oid FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON p.pronamespace = n.oid "
            + "WHERE n.nspname = ?)", "mig", "mig", "mig");
        run("SELECT pg_try_advisory_lock(" + HISTORY.hashCode() + ")");
        String exists = run("SELECT EXISTS (SELECT 1 FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n "
            + "ON c.relnamespace = n.oid WHERE n.nspname = ? AND c.relname = ? AND c.relkind = 'r')", "mig", "flyway_schema_history");
        if (exists.equals("f")) {
            connection.setAutoCommit(false);
            script("CREATE TABLE " + HISTORY + " (\"installed_rank\" INT NOT NULL, \"version\" VARCHAR(50), "
                    + "\"description\" VARCHAR(200) NOT NULL, \"type\" VARCHAR(20) NOT NULL, \"script\" VARCHAR(1000) NOT NULL, "
                    + "\"checksum\" INTEGER, \"installed_by\" VARCHAR(100) NOT NULL, \"installed_on\" TIMESTAMP NOT NULL DEFAULT now(), "
                    + "\"execution_time\" INTEGER NOT NULL, \"success\" BOOLEAN NOT NULL)",
                "ALTER TABLE " + HISTORY + " ADD CONSTRAINT \"flyway_schema_history_pk\" PRIMARY KEY (\"installed_rank\")",
                "CREATE INDEX \"flyway_schema_history_s_idx\" ON " + HISTORY + " (\"success\")");
            connection.commit();
            connection.setAutoCommit(true);
        }
        String done = run("/*NO LOAD BALANCE*/\nSELECT " + HISTORY_COLUMNS + " FROM " + HISTORY
            + " WHERE \"installed_rank\" > ? ORDER BY \"installed_rank\"", 0);
        for (int next = done.isEmpty() ? 1 : done.split("\n").length + 1; next <= version; next++) {
            connection.setAutoCommit(false);
            run("SELECT pg_try_advisory_xact_lock(" + HISTORY.hashCode() + ")"); // How newer versions lock.
            script(VERSIONS[next - 1]);
            run("INSERT INTO " + HISTORY + " (" + HISTORY_COLUMNS + ") VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
                next, "" + next, "step", "SQL", "V" + next + "__step.sql", 1234567 * next, user, 7, true);
            connection.commit();
            connection.setAutoCommit(true);
            script("SET ROLE '" + user + "'"); // A migration may have taken another one.
        }
        run("SELECT pg_advisory_unlock(" + HISTORY.hashCode() + ")");
        run("SELECT set_config('search_path', ?, false)", path);
    }

    /** Liquibase up to a change set: no advisory lock but a row, and everything without autocommit. */
    static void liquibase(int version) throws SQLException {
        connection.setAutoCommit(false);
        script("SET SEARCH_PATH TO mig, \"$user\",\"public\"");
        run("SHOW SEARCH_PATH");
        run("SELECT current_schema");
        if (!exists("databasechangeloglock")) {
            script("CREATE TABLE mig.databasechangeloglock (ID INTEGER NOT NULL, LOCKED BOOLEAN NOT NULL, LOCKGRANTED TIMESTAMP "
                + "WITHOUT TIME ZONE, LOCKEDBY VARCHAR(255), CONSTRAINT databasechangeloglock_pkey PRIMARY KEY (ID))");
            connection.commit();
            run("SELECT COUNT(*) FROM mig.databasechangeloglock");
            script("DELETE FROM mig.databasechangeloglock", "INSERT INTO mig.databasechangeloglock (ID, LOCKED) VALUES (1, FALSE)");
            connection.commit();
        }
        run("SELECT LOCKED FROM mig.databasechangeloglock WHERE ID=1");
        script("UPDATE mig.databasechangeloglock SET LOCKED = TRUE, LOCKEDBY = 'here (127.0.0.1)', LOCKGRANTED = NOW() "
            + "WHERE ID = 1 AND LOCKED = FALSE");
        connection.commit();
        if (!exists("databasechangelog")) {
            script("CREATE TABLE mig.databasechangelog (ID VARCHAR(255) NOT NULL, AUTHOR VARCHAR(255) NOT NULL, FILENAME VARCHAR(255) "
                + "NOT NULL, DATEEXECUTED TIMESTAMP WITHOUT TIME ZONE NOT NULL, ORDEREXECUTED INTEGER NOT NULL, EXECTYPE VARCHAR(10) "
                + "NOT NULL, MD5SUM VARCHAR(35), DESCRIPTION VARCHAR(255), COMMENTS VARCHAR(255), TAG VARCHAR(255), LIQUIBASE "
                + "VARCHAR(20), CONTEXTS VARCHAR(255), LABELS VARCHAR(255), DEPLOYMENT_ID VARCHAR(10))");
            connection.commit();
        }
        run("SELECT COUNT(*) FROM mig.databasechangelog WHERE MD5SUM IS NULL");
        String done = run("SELECT ID, AUTHOR, MD5SUM FROM mig.databasechangelog ORDER BY DATEEXECUTED ASC, ORDEREXECUTED ASC");
        for (int next = done.isEmpty() ? 1 : done.split("\n").length + 1; next <= version; next++) {
            run("SELECT MAX(ORDEREXECUTED) FROM mig.databasechangelog");
            script(VERSIONS[next - 1]);
            script("INSERT INTO mig.databasechangelog (ID, AUTHOR, FILENAME, DATEEXECUTED, ORDEREXECUTED, MD5SUM, DESCRIPTION, "
                + "COMMENTS, EXECTYPE, CONTEXTS, LABELS, LIQUIBASE, DEPLOYMENT_ID) VALUES ('" + next + "', 'dana', 'changes.xml', NOW(), "
                + next + ", '9:0123456789abcdef0123456789abcdef', 'sql', '', 'EXECUTED', NULL, NULL, '4.29.2', '1234567890')");
            connection.commit();
        }
        script("UPDATE mig.databasechangeloglock SET LOCKED = FALSE, LOCKEDBY = NULL, LOCKGRANTED = NULL WHERE ID = 1");
        connection.commit();
        connection.setAutoCommit(true);
    }

    /** A look at a table through the driver's metadata, and at its keys through the catalogs. */
    static boolean exists(String table) throws SQLException {
        DatabaseMetaData meta = connection.getMetaData();
        boolean found = meta.getTables(null, "mig", table, new String[] {"TABLE"}).next();
        for (ResultSet rows : List.of(meta.getColumns(null, "mig", table, null), meta.getPrimaryKeys(null, "mig", table))) {
            while (rows.next()) {
                System.out.println(table + "|" + rows.getString("COLUMN_NAME"));
            }
        }
        run("SELECT c.conname, r.relname, c.condeferrable, c.condeferred, pg_get_constraintdef(c.oid) FROM pg_constraint c JOIN pg_class r "
            + "ON r.oid = c.conrelid JOIN pg_namespace n ON n.oid = r.relnamespace WHERE c.contype IN ('u', 'f') AND n.nspname = ? "
            + "ORDER BY c.conname", "mig");
        return found;
    }

    public static void main(String[] args) throws Exception {
        boolean flyway = args[3].equals("flyway");
        for (int version = 1; version <= 2; version++) { // Each run of the tool has a connection of its own.
            connection = DriverManager.getConnection(args[0], args[1], args[2]);
            if (args[4].equals("down")) {
                script(version == 1 ? "DROP VIEW mig.stock" : "DROP SCHEMA mig CASCADE");
            } else if (flyway) {
                flyway(version);
            } else {
                script("CREATE SCHEMA IF NOT EXISTS mig");
                liquibase(version);
            }
            connection.close();
        }
    }
}
