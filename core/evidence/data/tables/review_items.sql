-- The memberships whose review was open in the period.
CREATE TABLE listed AS
SELECT e.n, e.time, CAST(said(e.payload, 'review') AS INTEGER) AS review, moment(CAST(said(e.payload, 'due_at') AS INTEGER)) AS due_at,
    said(membership.value, 'id') AS principal, said(membership.value, 'group') AS group_name
FROM events e, json_each(e.payload, '$.memberships') membership
WHERE e.kind = 'review_items_added' AND membership.type = 'object' ORDER BY e.n, membership.key;

-- The later events about each member. `reviews` counts the reviews that had started. An administrator's new grant restores nothing.
CREATE TABLE review_steps AS
WITH starts AS MATERIALIZED (SELECT n FROM events WHERE kind = 'review_started')
SELECT listed.rowid AS item, e.n, e.time, (SELECT count(*) FROM starts WHERE n < e.n) AS reviews, CASE
    WHEN kind = 'principal_disabled' THEN 'disabled'
    WHEN kind = 'principal_enabled' THEN 'enabled'
    WHEN kind = 'principal_groups_set' AND NOT EXISTS (SELECT * FROM json_each(payload, '$.groups') WHERE value = group_name) THEN 'left'
    WHEN kind = 'principal_groups_set' AND actor = 'system' THEN 'restored'
    WHEN kind = 'membership_reviewed' AND CAST(said(payload, 'review') AS INTEGER) = review AND said(payload, 'group') = group_name
        THEN iif(said(payload, 'keep') = TRUE, 'keep', 'remove')
    END AS step
FROM listed JOIN events e ON e.id = principal AND e.n > listed.n WHERE step IS NOT NULL;

CREATE INDEX review_steps_by_item ON review_steps (item, n);

CREATE TABLE review_items AS
SELECT review, principal, group_name, listed.time, due_at, decided.step AS decision, e.actor AS decided_by, decided.time AS decided_at,
    CASE WHEN e.n IS NOT NULL THEN said(e.payload, 'usage', 'need') END AS need,
    -- A change closes an item unless it is undone before the next review starts.
    (SELECT min(time) FROM review_steps done WHERE item = listed.rowid AND step IN ('keep', 'left', 'disabled') AND NOT EXISTS (
        SELECT * FROM review_steps WHERE item = done.item AND n > done.n AND reviews = done.reviews
            AND (done.step, step) IN (VALUES ('left', 'restored'), ('disabled', 'enabled')))) AS closed_at
FROM listed, settings
LEFT JOIN review_steps decided
    ON decided.rowid = (SELECT rowid FROM review_steps WHERE item = listed.rowid AND step IN ('keep', 'remove') ORDER BY n DESC LIMIT 1)
LEFT JOIN events e ON e.n = decided.n
WHERE coalesce(closed_at >= period_start, TRUE) ORDER BY listed.rowid;
