//! The predefined questions, by group. A question's number is its position in the list; its name is
//! stable.

use super::{AuditQuestion, QuestionParameter};

const TABLE: QuestionParameter = QuestionParameter::required_text("table");
const SCHEMA: QuestionParameter = QuestionParameter::optional_text("schema");
const COLUMN: QuestionParameter = QuestionParameter::optional_text("column");
const PERSON: QuestionParameter = QuestionParameter::optional_person("person");
const REQUIRED_PERSON: QuestionParameter = QuestionParameter { is_required: true, ..PERSON };
const DATABASE: QuestionParameter = QuestionParameter::optional_text("database");
const ENVIRONMENT: QuestionParameter = QuestionParameter::optional_text("environment");
const SINCE: QuestionParameter = QuestionParameter::time_with_default("since", "30d");
const UNTIL: QuestionParameter = QuestionParameter::time_with_default("until", "");
const LIMIT: QuestionParameter =
    QuestionParameter::number_with_default(super::LIMIT_PARAMETER, "100");

const READS_TOPIC: &str = "Who saw what";
const CHANGES_TOPIC: &str = "What changed";
const PEOPLE_TOPIC: &str = "People and agents";
const APPROVALS_TOPIC: &str = "Approvals";
const REFUSALS_TOPIC: &str = "What was refused, or failed";
const AUDIT_LOG_TOPIC: &str = "Audit log and administration";

/// All predefined questions.
pub const QUESTIONS: &[AuditQuestion] = &[
    AuditQuestion {
        name: "readers",
        group: READS_TOPIC,
        title: "Who read a table, or a column of it?",
        parameters: &[TABLE, COLUMN, SCHEMA, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT actor_user, on_behalf_of, column_name, masked, count(*) AS statements, max(time) AS last
FROM access
WHERE operation = 'read' AND effect = 'forwarded'
  AND relation_name = {table}
  AND column_name = {column}
  AND schema_name = {schema}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
GROUP BY actor_user, on_behalf_of, column_name, masked
ORDER BY statements DESC, actor_user, column_name
LIMIT {limit}",
    },
    AuditQuestion {
        name: "unmasked",
        group: READS_TOPIC,
        title: "Who saw sensitive data unmasked?",
        parameters: &[PERSON, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT actor_user, on_behalf_of, database, relation_name, column_name, tag, count(*) AS statements,
  max(time) AS last
FROM access
WHERE operation = 'read' AND effect = 'forwarded' AND tag IS NOT NULL AND NOT masked
  AND actor_user = {person}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
GROUP BY actor_user, on_behalf_of, database, relation_name, column_name, tag
ORDER BY statements DESC, actor_user, column_name
LIMIT {limit}",
    },
    AuditQuestion {
        name: "seen-by",
        group: READS_TOPIC,
        title: "What sensitive data did one person see?",
        parameters: &[REQUIRED_PERSON, SINCE, UNTIL, LIMIT],
        sql: "
SELECT database, relation_name, column_name, tag, masked, actor_user AS through, count(*) AS statements,
  max(time) AS last
FROM access
WHERE operation = 'read' AND effect = 'forwarded' AND tag IS NOT NULL
  AND (actor_user = {person} OR {person} = ANY(string_to_array(on_behalf_of, ',')))
  -- The same more roughly, for speed.
  AND (actor_user = {person} OR strpos(on_behalf_of, {person}) > 0)
  AND time >= {since}
  AND time < {until}
GROUP BY database, relation_name, column_name, tag, masked, actor_user
ORDER BY masked, statements DESC, column_name
LIMIT {limit}",
    },
    AuditQuestion {
        name: "exports",
        group: READS_TOPIC,
        title: "Which statements returned the most data?",
        parameters: &[PERSON, DATABASE, SINCE, UNTIL, QuestionParameter::number_with_default("limit", "25")],
        sql: "
SELECT time, actor_user, on_behalf_of, database, application_name, rows, bytes, statement_text
FROM statements
WHERE bytes > 0 AND effect = 'forwarded'
  AND actor_user = {person}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
ORDER BY bytes DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "bulk",
        group: READS_TOPIC,
        title: "Who read sensitive data in bulk?",
        parameters: &[QuestionParameter::number_with_default("rows", "1000"), SINCE, UNTIL, LIMIT],
        sql: "
WITH answers AS NOT MATERIALIZED (
  SELECT *, statement_kinds ~ '(^|,)(cursor|prepare)(,|$)' AS by_name
  FROM statements
  WHERE time >= {since}
    AND time < {until}
), sensitive AS NOT MATERIALIZED (
  SELECT * FROM access
  WHERE operation = 'read' AND effect = 'forwarded' AND tag IS NOT NULL AND NOT masked
    AND time >= {since}
), in_parts AS (
  -- What a session took by FETCH, EXECUTE or a driver's cursor, whose parts have no tag.
  SELECT session_id, sum(rows) AS rows, sum(bytes) AS bytes
  FROM answers
  WHERE (by_name OR command_tag = '') AND CASE WHEN by_name THEN true ELSE rows > 0 END
  GROUP BY session_id
  -- An answer that was cut short has no count: a row has 12 bytes at least.
  HAVING sum(rows) >= {rows} OR sum(bytes) FILTER (WHERE command_tag = '' AND rows = 0 OR sqlstate <> '') >= 12::bigint * {rows}
), much AS (
  SELECT lake_index, rows, bytes
  FROM answers
  WHERE (rows >= {rows} OR bytes >= 12::bigint * {rows}) AND NOT by_name
    AND CASE WHEN command_tag = '' THEN rows = 0 ELSE rows >= {rows} OR sqlstate <> '' END
    AND EXISTS (SELECT 1 FROM sensitive WHERE source = answers.source AND seq = answers.seq)
  UNION ALL (
    -- Shown with a statement of the session that read something sensitive.
    SELECT DISTINCT ON (session_id) lake_index, in_parts.rows, in_parts.bytes
    FROM in_parts JOIN answers USING (session_id)
    WHERE EXISTS (SELECT 1 FROM sensitive WHERE source = answers.source AND seq = answers.seq)
    ORDER BY session_id, (by_name OR command_tag = '') DESC NULLS LAST, lake_index
  )
  ORDER BY bytes DESC, lake_index DESC
  LIMIT {limit}
)
-- Texts take longest to read, so they are looked up last.
SELECT time, actor_user, on_behalf_of, database, much.rows, much.bytes, relations_read, statement_text
FROM much JOIN answers USING (lake_index)
ORDER BY much.bytes DESC, lake_index DESC",
    },
    AuditQuestion {
        name: "changes",
        group: CHANGES_TOPIC,
        title: "What changed in a table?",
        parameters: &[TABLE, SCHEMA, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
WITH writes AS NOT MATERIALIZED (
  SELECT * FROM statements
  WHERE effect = 'forwarded' AND strpos(relations_written, {table}) > 0
    -- What was committed stays, also where something failed after it.
    AND (sqlstate IS NULL OR statement_kinds ~ '(^|,)(transaction|do|call)(,|$)')
    AND database = {database}
    AND time >= {since}
    AND time < {until}
), newest AS (
  SELECT lake_index FROM writes
  WHERE EXISTS (
    SELECT 1 FROM access
    WHERE source = writes.source AND seq = writes.seq AND operation = 'write' AND relation_name = {table}
      AND schema_name = {schema}
      AND time >= {since}
      AND time < {until}
  )
  ORDER BY time DESC, lake_index DESC
  LIMIT {limit}
)
-- Texts take longest to read, so they are looked up last.
SELECT time, actor_user, on_behalf_of, database, command_tag, sqlstate, approval_id, statement_text
FROM newest JOIN writes USING (lake_index)
ORDER BY time DESC, lake_index DESC",
    },
    AuditQuestion {
        name: "structure",
        group: CHANGES_TOPIC,
        title: "Who changed the structure of databases?",
        parameters: &[ENVIRONMENT, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, actor_user, on_behalf_of, database, approval_id, sqlstate, statement_text
FROM statements
WHERE statement_kinds ~ '(^|,)(create|alter|drop)(,|$)' AND effect = 'forwarded'
  AND environment = {environment}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
ORDER BY time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "deletions",
        group: CHANGES_TOPIC,
        title: "What deleted the most rows, or whole tables?",
        parameters: &[ENVIRONMENT, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, actor_user, on_behalf_of, database, command_tag,
  -- Beside other statements, or inside one, the count is not that of what was deleted.
  CASE WHEN statement_kinds ~ '^((delete|merge|prepare|transaction|set),?)+$' AND uncounted IS NOT TRUE THEN rows END AS rows,
  sqlstate, approval_id, statement_text
FROM statements
LEFT JOIN (SELECT facts, true AS uncounted FROM facts WHERE (content::json ->> 'uncounted_changes') = 'true') known USING (facts)
WHERE statement_kinds ~ '(^|,)(delete|merge|truncate|drop)(,|$)' AND effect = 'forwarded'
  -- A MERGE is left out where its text shows that it deletes nothing.
  AND (statement_kinds <> 'merge' OR (lower(statement_text) ~ 'delete|^[(]|^execute') IS NOT FALSE)
  -- What was committed stays, also where something failed after it.
  AND (sqlstate IS NULL OR statement_kinds ~ '(^|,)(transaction|do|call)(,|$)')
  AND environment = {environment}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
ORDER BY statement_kinds ~ 'truncate|drop' DESC, rows DESC NULLS FIRST, time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "unapproved",
        group: CHANGES_TOPIC,
        title: "Which changes ran without an approval?",
        parameters: &[ENVIRONMENT, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, actor_user, on_behalf_of, database, statement_kinds, rows, sqlstate, rules, statement_text
FROM statements
WHERE statement_kinds ~ '(^|,)(insert|update|delete|merge|truncate|copy_in|create|alter|drop|grant|role|do|call|server|unknown)(,|$)'
  AND approval_id IS NULL AND effect = 'forwarded'
  -- What was committed stays, also where something failed after it.
  AND (sqlstate IS NULL OR statement_kinds ~ '(^|,)(transaction|do|call)(,|$)')
  AND environment = {environment}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
ORDER BY time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "grants",
        group: CHANGES_TOPIC,
        title: "Who changed privileges and roles in databases?",
        parameters: &[ENVIRONMENT, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, actor_user, on_behalf_of, database, effect, sqlstate, approval_id, statement_text
FROM statements
WHERE statement_kinds ~ '(^|,)(grant|role)(,|$)'
  AND environment = {environment}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
ORDER BY time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "databases",
        group: PEOPLE_TOPIC,
        title: "Which databases did each person use?",
        parameters: &[PERSON, ENVIRONMENT, SINCE, UNTIL, LIMIT],
        sql: "
SELECT actor_user, environment, database, count(*) AS sessions, sum(statements) AS statements,
  max(time) AS last
FROM sessions
WHERE time >= {since}
  AND time < {until}
  AND actor_user = {person}
  AND environment = {environment}
GROUP BY actor_user, environment, database
ORDER BY actor_user, last DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "activity",
        group: PEOPLE_TOPIC,
        title: "What did one person do?",
        parameters: &[REQUIRED_PERSON, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, actor_user AS through, database, decision, effect, sqlstate, rows, statement_text
FROM statements
WHERE (actor_user = {person} OR {person} = ANY(string_to_array(on_behalf_of, ',')))
  -- The same more roughly, for speed.
  AND (actor_user = {person} OR strpos(on_behalf_of, {person}) > 0)
  AND database = {database}
  AND time >= {since}
  AND time < {until}
ORDER BY time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "hours",
        group: PEOPLE_TOPIC,
        title: "Which people worked at night or on a weekend?",
        parameters: &[
            QuestionParameter::optional_text("zone").with_default("UTC"),
            QuestionParameter::number_with_default("begin", "7"),
            QuestionParameter::number_with_default("end", "20"),
            ENVIRONMENT,
            SINCE,
            UNTIL,
            LIMIT,
        ],
        sql: "
SELECT actor_user, environment, database, count(*) AS statements, min(time) AS first, max(time) AS last
FROM statements
WHERE actor_kind = 'user'
  AND environment = {environment}
  AND time >= {since}
  AND time < {until}
  AND (extract(hour FROM time AT TIME ZONE {zone}) < {begin}
    OR extract(hour FROM time AT TIME ZONE {zone}) >= {end}
    OR extract(dow FROM time AT TIME ZONE {zone}) IN (0, 6))
GROUP BY actor_user, environment, database
ORDER BY statements DESC, actor_user
LIMIT {limit}",
    },
    AuditQuestion {
        name: "dormant",
        group: PEOPLE_TOPIC,
        title: "Who has access and has not used it?",
        parameters: &[QuestionParameter::time_with_default("since", "90d"), LIMIT],
        sql: "
SELECT people.person, people.groups, people.added, used.last
FROM (
  SELECT coalesce(payload::json ->> 'id', payload::json -> 'principal' ->> 'id') AS person, min(time) AS added,
    last_value(kind ORDER BY event_seq) AS state,
    last_value(coalesce(payload::json ->> 'groups', payload::json -> 'principal' ->> 'groups') ORDER BY event_seq)
      FILTER (WHERE kind IN ('principal_added', 'principal_groups_set')) AS groups
  FROM control_events
  WHERE kind IN ('principal_added', 'principal_groups_set', 'principal_disabled', 'principal_enabled')
  GROUP BY 1
) people
LEFT JOIN (
  SELECT person, max(last) AS last
  FROM (
    SELECT unnest(string_to_array(concat_ws(',', actor_user, on_behalf_of), ',')) AS person, last
    FROM (
      SELECT actor_user, on_behalf_of, greatest(max(time), max(ended_at)) AS last FROM sessions GROUP BY 1, 2
      UNION ALL SELECT actor_user, on_behalf_of, max(time) FROM questions GROUP BY 1, 2
      UNION ALL SELECT actor, NULL, max(time) FROM control_events WHERE kind <> 'token_issued' GROUP BY 1
    ) actors
  ) involved
  GROUP BY person
) used ON used.person = people.person
WHERE people.state <> 'principal_disabled' AND people.groups <> '[]'
  AND people.added < {since}
  AND (used.last IS NULL OR used.last < {since})
ORDER BY used.last NULLS FIRST, people.person
LIMIT {limit}",
    },
    AuditQuestion {
        name: "agents",
        group: PEOPLE_TOPIC,
        title: "Which agents acted, and for whom?",
        parameters: &[DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT actor_user AS agent, on_behalf_of, database, count(*) AS statements,
  count(*) FILTER (WHERE effect = 'withheld') AS refused, max(time) AS last
FROM statements
WHERE actor_kind = 'agent'
  AND database = {database}
  AND time >= {since}
  AND time < {until}
GROUP BY actor_user, on_behalf_of, database
ORDER BY statements DESC, agent
LIMIT {limit}",
    },
    AuditQuestion {
        name: "runs",
        group: PEOPLE_TOPIC,
        title: "Which runs of a job used sensitive data unmasked?",
        parameters: &[QuestionParameter::optional_text("job"), DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT job, run, actor_user, min(time) AS first, string_agg(DISTINCT name, ', ' ORDER BY name) AS columns
FROM (
  SELECT purpose AS job, delegation_id AS run, access.actor_user, access.time, access.database,
    schema_name || '.' || relation_name || '.' || column_name AS name
  FROM access JOIN sessions ON sessions.session_id = access.session_id
  WHERE operation = 'read' AND effect = 'forwarded' AND tag IS NOT NULL AND NOT masked AND delegation_id LIKE 'run-%'
  UNION ALL
  SELECT job, run_id, actor_user, time, database, flow_source FROM flows WHERE kind = 'read'
) AS reads
WHERE true
  AND job = {job}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
GROUP BY job, run, actor_user
ORDER BY first DESC, run
LIMIT {limit}",
    },
    AuditQuestion {
        name: "addresses",
        group: PEOPLE_TOPIC,
        title: "Who connected from a new address?",
        parameters: &[PERSON, SINCE, LIMIT],
        sql: "
SELECT actor_user, regexp_replace(client_address, ':[0-9]+$', '') AS address, min(time) AS first,
  count(*) AS sessions
FROM sessions
WHERE true
  AND actor_user = {person}
GROUP BY 1, 2
HAVING min(time) >= {since}
ORDER BY first DESC, actor_user
LIMIT {limit}",
    },
    AuditQuestion {
        name: "approvals",
        group: APPROVALS_TOPIC,
        title: "What was requested, and who decided?",
        parameters: &[PERSON, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, actor_user, database, status, approved_by, denied_by,
  CAST(extract(epoch FROM granted_at) - extract(epoch FROM time) AS bigint) AS seconds, reason, statement_text
FROM approvals
WHERE time >= {since}
  AND time < {until}
  AND actor_user = {person}
  AND database = {database}
ORDER BY time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "own-approvals",
        group: APPROVALS_TOPIC,
        title: "Did anybody approve their own request?",
        parameters: &[QuestionParameter::time_with_default("since", "1y"), UNTIL, LIMIT],
        sql: "
SELECT time, approval_id, actor_user, on_behalf_of, approved_by, database, statement_text
FROM approvals
WHERE string_to_array(approved_by, ',') && string_to_array(concat_ws(',', actor_user, on_behalf_of), ',')
  AND time >= {since}
  AND time < {until}
ORDER BY time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "unused-approvals",
        group: APPROVALS_TOPIC,
        title: "What was approved and never ran?",
        parameters: &[SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, approval_id, actor_user, approved_by, database, status, statement_text
FROM approvals
WHERE granted_at IS NOT NULL AND used_at IS NULL
  AND time >= {since}
  AND time < {until}
ORDER BY time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "approvers",
        group: APPROVALS_TOPIC,
        title: "Who approves for whom, and how quickly?",
        parameters: &[QuestionParameter::time_with_default("since", "90d"), UNTIL, LIMIT],
        sql: "
SELECT approved_by, actor_user, count(*) AS approvals,
  min(CAST(extract(epoch FROM granted_at) - extract(epoch FROM time) AS bigint)) AS least_seconds
FROM approvals
WHERE approved_by IS NOT NULL
  AND time >= {since}
  AND time < {until}
GROUP BY approved_by, actor_user
ORDER BY approvals DESC, approved_by, actor_user
LIMIT {limit}",
    },
    AuditQuestion {
        name: "refused",
        group: REFUSALS_TOPIC,
        title: "Whose statements were refused, and by which rule?",
        parameters: &[PERSON, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT actor_user, on_behalf_of, database, rules, reason, count(*) AS statements, max(time) AS last
FROM statements
WHERE (decision = 'deny' OR sqlstate = '54000')
  AND actor_user = {person}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
GROUP BY actor_user, on_behalf_of, database, rules, reason
ORDER BY statements DESC, actor_user
LIMIT {limit}",
    },
    AuditQuestion {
        name: "failed-logins",
        group: REFUSALS_TOPIC,
        title: "Who failed to log in, and from where?",
        parameters: &[SINCE, UNTIL, LIMIT],
        sql: "
SELECT regexp_replace(client_address, ':[0-9]+$', '') AS address, claimed_user, database, reason,
  count(*) AS attempts, min(time) AS first, max(time) AS last
FROM connections_refused
WHERE time >= {since}
  AND time < {until}
GROUP BY 1, claimed_user, database, reason
ORDER BY attempts DESC, last DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "errors",
        group: REFUSALS_TOPIC,
        title: "Whose statements failed, and how?",
        parameters: &[PERSON, DATABASE, SINCE, UNTIL, LIMIT],
        sql: "
SELECT actor_user, on_behalf_of, database, sqlstate, count(*) AS statements, max(time) AS last
FROM statements
WHERE effect = 'forwarded' AND sqlstate IS NOT NULL
  AND actor_user = {person}
  AND database = {database}
  AND time >= {since}
  AND time < {until}
GROUP BY actor_user, on_behalf_of, database, sqlstate
ORDER BY statements DESC, actor_user
LIMIT {limit}",
    },
    AuditQuestion {
        name: "gaps",
        group: AUDIT_LOG_TOPIC,
        title: "What is missing from the audit log?",
        parameters: &[SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, source, kind, reason
FROM (
  SELECT time, source, kind, reason FROM gaps WHERE kind = 'gap' OR reason LIKE '%after a crash'
  UNION
  SELECT time, payload::json ->> 'name', kind, payload::json ->> 'reason' FROM control_events WHERE kind = 'records_diverged'
) losses
WHERE true
  AND time >= {since}
  AND time < {until}
ORDER BY kind, time DESC
LIMIT {limit}",
    },
    AuditQuestion {
        name: "administration",
        group: AUDIT_LOG_TOPIC,
        title: "Who changed people, policies or databases?",
        parameters: &[PERSON, SINCE, UNTIL, LIMIT],
        sql: "
SELECT time, actor, kind, payload
FROM control_events
WHERE kind NOT LIKE 'approval_%' AND kind NOT LIKE 'node_%' AND kind NOT IN ('classification_detected', 'flows_confirmed', 'flows_released', 'run_ended')
  AND actor = {person}
  AND time >= {since}
  AND time < {until}
ORDER BY event_seq DESC
LIMIT {limit}",
    },
];
