
  -- True if this transaction wrote the row. Another transaction's row is visible only once that has committed.
  -- A frozen row can have any xmin, and txid_status fails for a number in the future.
  COALESCE((
    SELECT CASE WHEN w.id OPERATOR(pg_catalog.<) w.first_unseen
      THEN pg_catalog.txid_status(w.id) OPERATOR(pg_catalog.=) 'in progress'::pg_catalog.text
      ELSE (w.id OPERATOR(pg_catalog.-) w.first_unseen) OPERATOR(pg_catalog.<) 16777216 END
    FROM (
      SELECT pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot()) AS first_unseen,
        pg_catalog.txid_current_if_assigned() OPERATOR(pg_catalog.+) (({xmin}::pg_catalog.text::pg_catalog.int8
          OPERATOR(pg_catalog.-) pg_catalog.txid_current_if_assigned()) OPERATOR(pg_catalog.&) 4294967295) AS id
    ) AS w), false)
