"""Checks with the JDBC driver, including replays of the queries of DBeaver and Metabase."""
import functools
import json
import re
import subprocess
from urllib.parse import unquote, urlsplit

from common import HERE, Check, Failed, ask, replays, view

JAR = "/usr/share/java/postgresql.jar"
# A method of DatabaseMetaData with its arguments (`-` is null), and what is compared.
METADATA = {
    "getDatabaseProductName": "same", "getDatabaseMajorVersion": "runs", "getSQLKeywords": "runs", "getUserName": "runs",
    "getMaxColumnNameLength": "same", "getMaxColumnsInIndex": "same", "getDefaultTransactionIsolation": "runs",
    "getClientInfoProperties": "same", "getTableTypes": "same", "getSchemas": "has table_schem=public", "getSchemas - pub%": "same table_schem",
    "getTables - public % -": "has table_name=statements table_type=TABLE", "getTables CATALOG public % TABLE,VIEW": "ordered table_name table_type",
    "getTables - pg_catalog pg_class -": "same table_name table_type",
    "getColumns - public statements %": "ordered column_name data_type type_name column_size decimal_digits ordinal_position is_autoincrement",
    "getColumns CATALOG public % %": "ordered table_name column_name data_type type_name",
    "getPrimaryKeys - public statements": "same table_name column_name key_seq", "getPrimaryKeys - public sessions": "same column_name",
    "getImportedKeys - public access": "has pktable_name=statements pkcolumn_name=statement_id fkcolumn_name=statement_id key_seq=1",
    "getExportedKeys - public statements": "has fktable_name=access fkcolumn_name=statement_id",
    "getCrossReference - public statements - public access": "same pkcolumn_name fkcolumn_name",
    "getIndexInfo - public statements true true": "has column_name=statement_id non_unique=False ordinal_position=1",
    "getIndexInfo - public statements false false": "has column_name=statement_id",
    "getBestRowIdentifier - public statements 2 true": "same column_name type_name", "getVersionColumns - public statements": "runs",
    "getTypeInfo": "has type_name=timestamptz data_type=93", "getUDTs - public % -": "runs",
    "getFunctions - public %": "runs", "getFunctions - pg_catalog lower": "has function_name=lower",
    "getFunctionColumns - pg_catalog lower %": "has function_name=lower type_name=text",
    "getProcedures - public %": "same", "getProcedureColumns - public % %": "runs",
    "getTablePrivileges - public statements": "has table_name=statements privilege=SELECT",
    "getColumnPrivileges - public statements time": "has column_name=time privilege=SELECT",
}
USES = ["ResultSetMetaData", "ResultSetMetaData before execution", "ParameterMetaData", "getTransactionIsolation",
        "setTransactionIsolation", "getSchema", "setSchema", "isValid", "setClientInfo", "setMaxRows", "setReadOnly", "setFetchSize",
        "setSavepoint", "CopyManager"]
CONDITIONS = ["decision = ?{text:mask}", "rows > ?{long:9}", "rows > ?{int:9}", "rows > ?{double:9.5}", "rows > ?{decimal:9.5}",
              "rewritten = ?{boolean:false}", "time > ?{timestamp:2020-01-02 03:04:05.678}", "time > ?{instant:2020-01-02T03:04:05+02:00}",
              "time > ?{date:2020-01-02}", "decision = ANY (?{texts:mask,deny})", "rows = ANY (?{longs:3,5})",
              "sqlstate IS NOT DISTINCT FROM ?{null:}", "statement_text LIKE ?{text:%ü%}", "true ORDER BY lake_index LIMIT ?{int:3} OFFSET ?{long:2}"]
RESULTS = ["count(*), sum(rows), avg(rows), min(time)", "min(time)::date, 1.5::numeric(5, 2), 2::smallint, 0.5::real",
           "array_agg(decision ORDER BY lake_index), array_agg(seq ORDER BY lake_index)", "max(ended_at) - min(time)"]
PARAMETER = r"\?\{(\w+):([^}]*)\}"
OIDS = {"table": "SELECT oid FROM pg_class WHERE relname = '{}'", "schema": "SELECT oid FROM pg_namespace WHERE nspname = '{}'"}


class Java:
    """One machine for all checks, since it starts slowly; each check has a connection of its own."""
    process = None

    def __call__(self, url, *words):
        if not self.process:
            command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Duser.timezone=UTC", "-cp", JAR, HERE / "Jdbc.java"]
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")
        parts = urlsplit(url)
        login = [f"jdbc:postgresql://{parts.hostname}:{parts.port}{parts.path}?{parts.query}", unquote(parts.username), unquote(parts.password)]
        try:
            print(*login, *words, sep="\t", file=self.process.stdin, flush=True)
            answer, error, sql = json.loads(self.process.stdout.readline())
        except (OSError, ValueError):
            # Its late answer would be taken for the next check's.
            self.close()
            raise
        if error:
            raise Failed(error, sql)
        return answer

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None


def prepared(java, times, how, sql, url):
    """`?{KIND:VALUE}` is a parameter; of the kinds `table` and `schema` it is the OID of that name."""
    values = [f"long:{ask(url, OIDS[kind].format(value))[0][0]}" if kind in OIDS else f"{kind}:{value}" for kind, value in re.findall(PARAMETER, sql)]
    return view(how, java(url, "prepared", times, re.sub(PARAMETER, "?", sql).replace("\n", " "), *values))


def checks(java):
    def catalogs(url):
        return view(f"has table_cat={ask(url, 'SELECT current_database()')[0][0]}", java(url, "metadata", "getCatalogs"))

    yield Check("jdbc", "getCatalogs", catalogs)
    for call, how in METADATA.items():
        yield Check("jdbc", call, lambda url, call=call, how=how: view(how, java(url, "metadata", *call.split())))
    for what in USES:
        yield Check("jdbc", what, lambda url, what=what: java(url, "use", what))
    texts = {it: f"SELECT statement_id, time, rows, rewritten FROM statements WHERE {it}" for it in CONDITIONS}
    for what, sql in {**texts, **{it: f"SELECT {it} FROM statements" for it in RESULTS}}.items():
        yield Check("jdbc", f"7 times {what}", functools.partial(prepared, java, 7, "same", sql), sql)
    for tool in ["dbeaver", "metabase"]:
        for what, how, sql in replays(tool):
            yield Check(tool, what, functools.partial(prepared, java, 1, how, sql), sql)
