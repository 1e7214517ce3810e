-- The approvals that were active in the period.

-- The events of each approval, starting with its request.
CREATE TABLE approval_steps AS
SELECT e.id, e.n, e.time, e.payload, substr(e.kind, length('approval_') + 1) AS step
FROM (SELECT id, max(n) AS n FROM events WHERE kind = 'approval_requested' GROUP BY id) request
JOIN events e ON e.id = request.id AND e.n >= request.n AND e.kind GLOB 'approval_*';

CREATE INDEX approval_steps_by_id ON approval_steps (id);

CREATE TABLE approvals AS
SELECT
    id AS approval_id,
    time,
    -- Revoked takes precedence over used, and used over the latest other status.
    coalesce((SELECT step FROM approval_steps WHERE id = request.id AND step IN ('revoked', 'used', 'granted', 'denied', 'expired', 'cancelled')
              ORDER BY step = 'revoked' DESC, step = 'used' DESC, n DESC LIMIT 1), 'pending') AS status,
    said(payload, 'request', 'principal') AS actor_user,
    said(payload, 'request', 'on_behalf_of') AS on_behalf_of,
    nullif(said(payload, 'request', 'statement_text'), '') AS statement_text,
    (SELECT nullif(group_concat(approver, ','), '') FROM (
        SELECT DISTINCT said(payload, 'vote', 'approver') AS approver FROM approval_steps
        WHERE id = request.id AND step = 'voted' AND said(payload, 'vote', 'approve') = TRUE ORDER BY approver
    )) AS approved_by,
    (SELECT min(time) FROM approval_steps WHERE id = request.id AND step = 'granted') AS granted_at,
    (SELECT min(time) FROM approval_steps WHERE id = request.id AND step = 'used') AS used_at,
    -- The rule asked for no approver, and the person that the requester acts for confirmed.
    said(payload, 'request', 'quorum') = 0 AND said(payload, 'request', 'on_behalf_of') <> ''
        AND EXISTS (SELECT * FROM approval_steps WHERE id = request.id AND step = 'confirmed') AS confirmation_only,
    said(payload, 'request', 'ticket') AS ticket,
    said(payload, 'request', 'ticket_patterns') <> '' AS ticket_required,
    said(payload, 'request', 'access', 'group') = 'observe-mode' AS observe_mode
FROM approval_steps request, settings
WHERE step = 'requested' AND (SELECT max(time) FROM approval_steps WHERE id = request.id) >= period_start
ORDER BY id;
