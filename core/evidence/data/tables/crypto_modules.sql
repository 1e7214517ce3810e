-- The cryptographic modules that the nodes used: the last report before the period, and each one in it.
CREATE TABLE crypto_modules AS
SELECT time, event_seq, said(payload, 'modules') AS modules
FROM events, settings
WHERE kind = 'crypto_modules_changed'
    AND n >= coalesce((SELECT max(n) FROM events WHERE kind = 'crypto_modules_changed' AND time < period_start), 0)
ORDER BY n;
