-- All accounts that existed in the period, including when terminated users were disabled.

-- An account's history starts at its latest creation.
CREATE TABLE lives AS
SELECT * FROM events WHERE n IN (SELECT max(n) FROM events WHERE kind = 'principal_added' GROUP BY id);

-- The intervals during which each account was disabled. `until` is NULL if it still is. Disabling is idempotent.
CREATE TABLE shut AS
WITH switches AS (
    SELECT e.id, e.n, e.time, e.kind = 'principal_disabled' OR said(e.payload, 'principal', 'disabled') = TRUE AS is_shut
    FROM lives JOIN events e ON e.id = lives.id AND e.n >= lives.n AND e.kind IN ('principal_added', 'principal_disabled', 'principal_enabled')
), compared AS (
    SELECT *, lag(is_shut, 1, FALSE) OVER (PARTITION BY id ORDER BY n) AS was_shut FROM switches
), spans AS (
    SELECT id, is_shut, time AS since, lead(time) OVER (PARTITION BY id ORDER BY n) AS until FROM compared WHERE is_shut <> was_shut
)
SELECT id, since, until FROM spans WHERE is_shut;

-- The access reviews of each account.
CREATE TABLE reviews AS
SELECT said(account.value, 'id') AS id, e.n, e.time
FROM events e, json_each(e.payload, '$.accounts') account
WHERE e.kind = 'access_reviewed' AND account.type = 'object'
UNION ALL
SELECT said(member.value, 'id'), e.n, e.time
FROM events e, json_each(e.payload, '$.memberships') member
WHERE e.kind = 'review_items_added' AND member.type = 'object';

-- The uses of each account: database sessions, commands and queries on the audit log.
CREATE TABLE uses AS
SELECT actor_user, time FROM sessions_opened UNION ALL SELECT actor, time FROM events UNION ALL SELECT reader, time FROM questions;
CREATE INDEX uses_by_user ON uses (actor_user, time);

ALTER TABLE leavers ADD COLUMN person;
UPDATE leavers SET person = person(written);

CREATE INDEX shut_by_id ON shut (id);
CREATE INDEX reviews_by_id ON reviews (id);
CREATE INDEX leavers_by_person ON leavers (person);
CREATE INDEX opened_by_user ON sessions_opened (actor_user, time);

CREATE TABLE accounts AS
WITH people AS (
    -- Only the latest termination counts. A rehired user had to stay disabled only until the return date.
    SELECT lives.*, period_end, leaver.left_at, leaver.returned_at, min(coalesce(leaver.returned_at, period_end), period_end) AS away_until
    FROM lives, settings
    LEFT JOIN leavers leaver ON lives.id GLOB 'user:*' AND leaver.rowid = (
        SELECT rowid FROM leavers WHERE person = person(lives.id) AND left_at < period_end ORDER BY left_at DESC, rowid LIMIT 1
    )
), moments AS (
    SELECT *,
        (SELECT max(since) FROM shut WHERE id = p.id AND since < away_until AND (until IS NULL OR until >= away_until)) AS disabled_at,
        -- An account is idle since it was last created, enabled or used.
        max(time, (SELECT coalesce(max(until), '') FROM shut WHERE id = p.id),
                  (SELECT coalesce(max(time), '') FROM uses WHERE actor_user = p.id AND time < period_end)) AS idle_since,
        coalesce((SELECT max(time) FROM reviews WHERE id = p.id AND n > p.n), time) AS reviewed_at
    FROM people p
)
SELECT
    id AS principal,
    substr(id, 1, instr(id || ':', ':') - 1) AS kind,
    coalesce((SELECT said(payload, 'groups') FROM events WHERE id = m.id AND n > m.n AND kind = 'principal_groups_set' ORDER BY n DESC LIMIT 1),
             said(payload, 'principal', 'groups')) AS groups,
    said(payload, 'principal', 'on_behalf_of') AS on_behalf_of,
    iif(EXISTS (SELECT * FROM shut WHERE id = m.id AND until IS NULL), 'disabled', 'enabled') AS state_at_end,
    time AS added_at,
    actor AS added_by,
    disabled_at,
    (us(period_end) - us(idle_since)) / 86400000000 AS idle_days,
    left_at,
    returned_at,
    -- Round up to full hours.
    CASE WHEN left_at IS NOT NULL AND disabled_at IS NOT NULL
        THEN (max(us(disabled_at) - us(left_at), 0) + 3599999999) / 3600000000 END AS hours_to_disable,
    (SELECT count(*) FROM sessions_opened WHERE actor_user = m.id AND time >= left_at AND time < away_until) AS sessions_after_leaving,
    (us(period_end) - us(reviewed_at)) / 86400000000 AS review_age_days
FROM moments m ORDER BY id;
