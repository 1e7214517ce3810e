-- The alerts that were open in the period, and the runs of detection rules by day.

-- Each event belongs to the latest alert with its number, because a restored log uses a number again.
CREATE TABLE alert_steps AS
WITH numbered AS (SELECT *, CAST(said(payload, 'number') AS INTEGER) AS number FROM events WHERE kind GLOB 'alert_*')
SELECT *, max(n) FILTER (WHERE kind = 'alert_raised') OVER (PARTITION BY number ORDER BY n) AS raised FROM numbered;

CREATE INDEX alert_steps_by_alert ON alert_steps (raised, kind, n);

CREATE TABLE alerts AS
SELECT alert.number, alert.time, said(alert.payload, 'source', 'rule') AS rule, said(alert.payload, 'source', 'severity') AS severity,
    said(alert.payload, 'finding', 'summary') AS summary, said(alert.payload, 'finding', 'subject') AS subject,
    (SELECT coalesce(group_concat(value, ','), '') FROM (
        SELECT DISTINCT value FROM alert_steps step, json_each(step.payload, '$.finding.involved')
        WHERE step.raised = alert.n AND step.n <= coalesce(closed.n, step.n) AND type = 'text' ORDER BY value
    )) AS involved,
    closed.time AS closed_at, closed.actor AS closed_by, CASE WHEN closed.n IS NOT NULL THEN said(closed.payload, 'reason') END AS reason
FROM alert_steps alert, settings
LEFT JOIN events closed ON closed.n = (SELECT min(n) FROM alert_steps WHERE raised = alert.n AND kind = 'alert_closed')
WHERE alert.kind = 'alert_raised' AND coalesce(closed.time >= period_start, TRUE) ORDER BY alert.n;

-- Each day on which a rule succeeded, and each other full day after the first report.
CREATE TABLE detection_days AS
WITH reported AS (
    SELECT substr(time, 1, 10) AS day, min(max(CAST(said(rule.value, 'runs') AS INTEGER), 0), 2147483647) AS runs,
        min(max(CAST(said(rule.value, 'failures') AS INTEGER), 0), 2147483647) AS failures
    FROM events, settings, json_each(payload, '$.rules') rule WHERE kind = 'detections_ran' AND time >= period_start AND rule.type = 'object'
), expected AS (
    SELECT day FROM days WHERE day || 'T00:00:00.000000' > (SELECT min(time) FROM events WHERE kind = 'detections_ran')
)
SELECT day, sum(runs) AS runs, sum(failures) AS failures
FROM (SELECT * FROM reported UNION ALL SELECT day, 0, 0 FROM expected)
GROUP BY day HAVING sum(runs) > 0 OR day IN expected ORDER BY day;
