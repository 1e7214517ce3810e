"""A row's partition does not reveal its masked values (E3)."""

import pytest

from masking.test_lookup import outcome
from masking.test_safe_views import declare
from policy.test_policy_as_code import decision_at_edge
from testkit.dev import until

TABLES = """
    CREATE TABLE patients (id int, diagnosis text) PARTITION BY LIST (diagnosis);
    CREATE TABLE patients_1 PARTITION OF patients FOR VALUES IN ('HIV');
    CREATE TABLE patients_2 PARTITION OF patients DEFAULT;
    INSERT INTO patients VALUES (1, 'HIV'), (2, 'diabetes');

    CREATE TABLE births (id int, birth_date date) PARTITION BY RANGE (id);
    CREATE TABLE births_1 PARTITION OF births DEFAULT PARTITION BY RANGE (extract(year FROM birth_date));
    CREATE TABLE births_old PARTITION OF births_1 FOR VALUES FROM (1900) TO (1980);

    CREATE TABLE cases (id int, diagnosis text);
    CREATE TABLE cases_1 (CHECK (diagnosis = 'HIV')) INHERITS (cases);
    CREATE TABLE cases_2 (CHECK (diagnosis <> 'HIV')) INHERITS (cases);

    CREATE TABLE visits (id int, diagnosis text CHECK (diagnosis <> '')) PARTITION BY RANGE (id);
    CREATE TABLE visits_1 PARTITION OF visits FOR VALUES FROM (0) TO (10);
    CREATE TABLE visits_2 PARTITION OF visits DEFAULT;
    INSERT INTO visits VALUES (1, 'HIV');

    CREATE VIEW first_patients AS SELECT id FROM patients_1;
    CREATE MATERIALIZED VIEW stored_patients AS SELECT id FROM patients_1;
    CREATE FUNCTION first_patient() RETURNS int LANGUAGE sql STABLE RETURN (SELECT min(id) FROM patients_1);
    CREATE VIEW visit_ids AS SELECT id FROM visits;
    CREATE TABLE owners (id int PRIMARY KEY);
    CREATE TABLE pets (owner_id int REFERENCES owners ON DELETE CASCADE, diagnosis text) PARTITION BY LIST (diagnosis);
    CREATE TABLE pets_1 PARTITION OF pets DEFAULT;
    ALTER TABLE patients_1 ADD PRIMARY KEY (id);
    CREATE TABLE referrals (patient_id int REFERENCES patients_1);
    CREATE TABLE logs (id int, email text);
    CREATE TABLE logs_1 (CHECK (id < 10), CHECK (email <> '')) INHERITS (logs);
    CREATE TABLE logs_2 (CHECK (id >= 10), CHECK (email <> '')) INHERITS (logs);
    CREATE SCHEMA reporting;
    CREATE VIEW reporting.patient_count AS SELECT count(*) AS n FROM patients
"""
BOUNDS = "SELECT pg_get_expr(relpartbound, c.oid) FROM patients p JOIN pg_class c ON c.oid = p.tableoid WHERE id = 1"


@pytest.fixture(scope="module")
def dev(new_dev):
    dev = new_dev().start()
    dev.has_roles = True
    dev.direct(TABLES)
    until("the masks", lambda: outcome(dev, "SELECT id, diagnosis FROM visits", who="DEVELOPER") == "1|***")
    until("the classification", lambda: "public.patients.diagnosis" in dev.writ("databases", "classify", "shop", "--json", token="ADMIN").stdout)
    return dev


@pytest.mark.parametrize("sql", [
    BOUNDS,
    "SELECT id FROM patients",
    "SELECT count(*) FROM ONLY patients_1",
    "COPY patients_1 (id) TO STDOUT",
    "DELETE FROM patients_1 WHERE id = 1",
    "INSERT INTO visits (id) SELECT id FROM patients_1",
    "INSERT INTO patients (id) VALUES (2)",
    "INSERT INTO referrals VALUES (1)",
    "DELETE FROM owners WHERE id = 1",
    "TABLE first_patients",
    "TABLE stored_patients",
    "SELECT first_patient()",
    "SELECT id FROM births",
    "SELECT id FROM births_old",
    "SELECT id FROM cases_1",
])
def test_a_table_that_is_partitioned_by_a_masked_column_is_not_read_without_an_approval(dev, sql):
    assert "would reveal how masked values" in outcome(dev, sql, who="AGENT")


def test_a_user_can_ask_for_an_approval(dev):
    assert decision_at_edge(dev.url("DEVELOPER"), BOUNDS) == "hold"
    assert "would reveal how masked values" in outcome(dev, BOUNDS, who="ANALYST")


def test_a_principal_without_masks_sees_the_partition(dev):
    assert dev.psql("ADMIN", BOUNDS) == "FOR VALUES IN ('HIV')"


@pytest.mark.parametrize("sql", ["TABLE visits_1", "TABLE logs", "INSERT INTO owners VALUES (1)", "LOCK TABLE patients IN ACCESS SHARE MODE"])
def test_other_tables_and_locks_need_no_approval(dev, sql):
    assert decision_at_edge(dev.url("DEVELOPER"), sql) == "ran"


def test_a_safe_view_reads_such_a_table(dev):
    declare(dev, "patient_count")
    assert dev.psql("DEVELOPER", "TABLE reporting.patient_count") == "2"
    for other, decision in ("first_patients", "hold"), ("first_patient()", "hold"), ("patients", "hold"), ("visit_ids", "ran"):
        assert decision_at_edge(dev.url("DEVELOPER"), f"SELECT * FROM reporting.patient_count, {other}") == decision, other
