-- Run separately, once per full day, for FedRAMP. It rebuilds the columns that the tests read, as of the first day that has no results yet. The
-- tables are temporary: they shadow the period's tables and are dropped when temp_store is reset.
PRAGMA temp_store = DEFAULT;
PRAGMA temp_store = MEMORY;

CREATE TEMP TABLE settings AS
WITH today AS (SELECT min(day) AS day FROM days WHERE day NOT IN (SELECT day FROM cases WHERE day IS NOT NULL))
SELECT day || 'T00:00:00.000000' AS period_start, date(day, '+1 day') || 'T00:00:00.000000' AS period_end, dormant_days, leaver_hours, review_days,
    refused_burst, bulk_rows, alert_days, min(outcome_before, date(day, '+1 day') || 'T00:00:00.000000') AS outcome_before, day
FROM today, main.settings;

CREATE TEMP VIEW statements          AS SELECT t.* FROM settings CROSS JOIN main.statements t          ON time >= period_start AND time < period_end;
CREATE TEMP VIEW access              AS SELECT t.* FROM settings CROSS JOIN main.access t              ON time >= period_start AND time < period_end;
CREATE TEMP VIEW sessions            AS SELECT t.* FROM settings CROSS JOIN main.sessions t            ON time >= period_start AND time < period_end;
CREATE TEMP VIEW connections_refused AS SELECT t.* FROM settings CROSS JOIN main.connections_refused t ON time >= period_start AND time < period_end;
CREATE TEMP VIEW account_changes     AS SELECT t.* FROM settings CROSS JOIN main.account_changes t     ON time >= period_start AND time < period_end;
CREATE TEMP VIEW rule_changes        AS SELECT t.* FROM settings CROSS JOIN main.rule_changes t        ON time >= period_start AND time < period_end;
CREATE TEMP VIEW refused_commands    AS SELECT t.* FROM settings CROSS JOIN main.refused_commands t    ON time >= period_start AND time < period_end;
CREATE TEMP VIEW crypto_modules      AS SELECT t.* FROM settings CROSS JOIN main.crypto_modules t      ON time >= period_start AND time < period_end;
CREATE TEMP VIEW record_reads        AS SELECT t.* FROM settings CROSS JOIN main.record_reads t        ON time >= period_start AND time < period_end;
CREATE TEMP VIEW approval_uses       AS SELECT t.* FROM settings CROSS JOIN main.approval_uses t       ON substr(used_at, 1, 10) = day;
CREATE TEMP VIEW server_sessions     AS SELECT t.* FROM settings CROSS JOIN main.server_sessions t     USING (day);
CREATE TEMP VIEW detection_days      AS SELECT t.* FROM settings CROSS JOIN main.detection_days t      USING (day);

CREATE TEMP TABLE alerts AS
SELECT number, time, involved, closed_by, iif(closed_at < period_end, closed_at, NULL) AS closed_at
FROM main.alerts, settings WHERE time < period_end AND coalesce(alerts.closed_at >= period_start, TRUE);

CREATE TEMP TABLE review_items AS
SELECT review, principal, group_name, due_at, decided_by, iif(decided_at < period_end, decided_at, NULL) AS decided_at,
    iif(closed_at < period_end, closed_at, NULL) AS closed_at
FROM main.review_items, settings WHERE time < period_end AND coalesce(review_items.closed_at >= period_start, TRUE);

CREATE TEMP TABLE approvals AS
SELECT approval_id, actor_user, on_behalf_of, approved_by, confirmation_only, ticket, ticket_required, observe_mode,
    iif(granted_at < period_end, granted_at, NULL) AS granted_at
FROM main.approvals, settings
WHERE day IN (substr(time, 1, 10), substr(granted_at, 1, 10), substr(used_at, 1, 10)) OR approval_id IN (SELECT approval_id FROM statements);

-- Like accounts.sql, as of the end of the day.
CREATE TEMP TABLE accounts AS
WITH people AS (
    SELECT id, n, accounts.kind, on_behalf_of, added_at, period_end, iif(left_at < period_end, left_at, NULL) AS left_at,
        iif(left_at < period_end, min(coalesce(returned_at, period_end), period_end), period_end) AS away_until
    FROM main.accounts JOIN lives ON id = principal, settings WHERE added_at < period_end
), moments AS (
    SELECT *,
        (SELECT max(since) FROM shut WHERE id = p.id AND since < away_until AND (until IS NULL OR until >= away_until)) AS disabled_at,
        max(added_at, (SELECT coalesce(max(until), '') FROM shut WHERE id = p.id AND until < period_end),
                      (SELECT coalesce(max(time), '') FROM uses WHERE actor_user = p.id AND time < period_end)) AS idle_since,
        coalesce((SELECT max(time) FROM reviews WHERE id = p.id AND time < period_end AND n > p.n), added_at) AS reviewed_at
    FROM people p
)
SELECT id AS principal, kind, on_behalf_of, added_at, disabled_at, left_at,
    iif(EXISTS (SELECT * FROM shut WHERE id = m.id AND since < period_end AND (until IS NULL OR until >= period_end)), 'disabled', 'enabled')
        AS state_at_end,
    (us(period_end) - us(idle_since)) / 86400000000 AS idle_days,
    CASE WHEN left_at IS NOT NULL AND disabled_at IS NOT NULL
        THEN (max(us(disabled_at) - us(left_at), 0) + 3599999999) / 3600000000 END AS hours_to_disable,
    (SELECT count(*) FROM sessions_opened WHERE actor_user = m.id AND time >= left_at AND time < away_until) AS sessions_after_leaving,
    (us(period_end) - us(reviewed_at)) / 86400000000 AS review_age_days
FROM moments m;

-- Like streams.sql. The script has already checked that sequence numbers are consecutive.
CREATE TEMP TABLE streams AS
WITH written AS MATERIALIZED (
    SELECT source, substr(source, 1, instr(source || '#', '#') - 1) AS edge, EXISTS (
        SELECT * FROM gaps WHERE source = today.source AND lake_index >= first_index AND NOT EXISTS (
            SELECT * FROM source_days WHERE source = today.source AND day > today.day AND first_index <= lake_index)) AS lost
    FROM source_days today JOIN settings USING (day)
), rows AS (
    SELECT source, edge, lost FROM written
    UNION ALL
    SELECT edge, edge, 0 FROM edges, settings
    WHERE edge NOT IN (SELECT edge FROM written) AND enrolled_at < period_end AND (removed_at IS NULL OR removed_at >= period_start)
)
SELECT source, 1 AS first_seq, 0 AS last_seq, 0 AS records, lost,
    CASE WHEN edges.edge IS NOT NULL THEN (coalesce(removed_at < period_end, FALSE) OR coalesce(latest >= period_end, FALSE))
        AND NOT EXISTS (SELECT * FROM edge_gaps g WHERE g.edge = edges.edge AND g.time >= period_start AND g.time < period_end) END AS reaches_period_end
FROM rows LEFT JOIN edges USING (edge), settings;
