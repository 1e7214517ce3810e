-- The deployments that were running in the period, or in the minute before it. One ends at its time limit at the latest.
CREATE TABLE deployments AS
SELECT started.id AS approval_id, started.time, started.actor AS actor_user, said(started.payload, 'summary') AS summary,
    (SELECT min(time) FROM events WHERE id = started.id AND n < started.n AND kind = 'approval_granted') AS granted_at,
    min(moment(CAST(said(started.payload, 'until') AS INTEGER)), coalesce(ended.time, '9999')) AS ends_at,
    CASE WHEN ended.n IS NOT NULL THEN said(ended.payload, 'reason') END AS outcome
FROM events started, settings
LEFT JOIN events ended ON ended.n = (SELECT min(n) FROM events WHERE id = started.id AND n > started.n AND kind = 'deployment_ended')
WHERE started.kind = 'deployment_started' AND us(ends_at) >= us(period_start) - 60000000 ORDER BY started.n;

CREATE INDEX deployments_by_id ON deployments (approval_id);
