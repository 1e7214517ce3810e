-- Each use of an approval in the period, with the executed and the approved digest.

-- Requests by statement id. The start of a deployment has none, and is matched by approval id.
CREATE TABLE waiting AS
WITH asked AS (
    SELECT *, iif(kind = 'approval_requested', 'request', 'session') AS part FROM events WHERE kind IN ('approval_requested', 'approval_joined')
)
SELECT said(payload, part, 'idempotency_key') AS name, n, said(payload, part, 'session') AS session_id,
    said(payload, part, 'binding_digest') AS digest
FROM asked
UNION ALL
SELECT id, n, said(payload, part, 'session'), said(payload, part, 'binding_digest')
FROM asked WHERE kind = 'approval_requested';

CREATE INDEX waiting_by_name ON waiting (name, n);

CREATE TABLE approval_uses AS
SELECT
    used.id AS approval_id,
    coalesce(asked.session_id, '') AS session_id,
    said(used.payload, 'key') AS statement_id,
    used.time AS used_at,
    nullif(asked.digest, '') AS approved_digest,
    nullif(said(used.payload, 'binding_digest'), '') AS used_digest
FROM events used, settings
LEFT JOIN waiting asked ON asked.rowid = (
    SELECT rowid FROM waiting WHERE name = coalesce(nullif(said(used.payload, 'key'), ''), used.id) AND n < used.n ORDER BY n DESC LIMIT 1
)
WHERE used.kind = 'approval_used' AND used.time >= period_start ORDER BY used.n;
