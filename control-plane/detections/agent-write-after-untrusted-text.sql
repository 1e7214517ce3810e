-- title: Agent's write refused after untrusted text
-- severity: high
-- interval: 30s
-- key: subject, delegation_id
-- on: intent, control_event

-- An agent read text that outsiders can write, and then tried a change that policy or a person refused. This is the
-- pattern of a prompt injection. A change that the agent's person confirms is not reported.
WITH refused AS (
    SELECT time, lake_index, actor_user, on_behalf_of, environment, database, session_id, delegation_id
    FROM statements
    WHERE lake_index BETWEEN :first_record AND :last_record AND decision = 'deny' AND rules LIKE '%delegation.read-untrusted-text%'
    UNION ALL
    SELECT min(e.time), min(e.lake_index), a.principal, a.on_behalf_of, a.environment, a.database_name, a.session_id, a.delegation_id
    FROM control_events e JOIN records a ON a.approval_id = e.approval_id
    WHERE e.kind = 'approval_denied' AND e.lake_index >= :history_record
      AND a.event_kind = 'approval_requested' AND a.lake_index >= :history_record AND a.rules LIKE '%pack.confirm-after-untrusted%'
    GROUP BY e.event_seq, a.principal, a.on_behalf_of, a.environment, a.database_name, a.session_id, a.delegation_id
    HAVING min(e.lake_index) BETWEEN :first_record AND :last_record
), numbered AS (
    -- The alert links the first ten refusals, and counts all.
    SELECT *, least(row_number() OVER (PARTITION BY delegation_id ORDER BY lake_index), 10) AS place FROM refused
)
SELECT max(time) AS time, max(lake_index) AS lake_index, actor_user AS subject, on_behalf_of, environment, database, session_id,
    delegation_id, count(*) AS occurrences,
    actor_user || ', acting for ' || on_behalf_of || ', read untrusted text and then tried to change ' || database AS summary
FROM numbered
GROUP BY actor_user, on_behalf_of, environment, database, session_id, delegation_id, place
