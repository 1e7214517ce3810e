
  (f.xmin::pg_catalog.text::pg_catalog.int8
    OPERATOR(pg_catalog.-) pg_catalog.txid_current_if_assigned() OPERATOR(pg_catalog.%) 4294967296
    OPERATOR(pg_catalog.+) 4294967296) OPERATOR(pg_catalog.%) 4294967296
    OPERATOR(pg_catalog.<) 2147483648
