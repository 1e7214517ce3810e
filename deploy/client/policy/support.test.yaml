database: shop
principals:
  "user:sam": {groups: [support]}
cases:
  - who: user:sam
    sql: SELECT id FROM customers WHERE id < 5000000000
    expect: allow
  - who: user:sam
    sql: WITH c AS (SELECT * FROM customers) SELECT id, email FROM c
    expect: mask
    masked: [email]
  - who: user:sam
    sql: WITH gone AS (DELETE FROM customers RETURNING id) SELECT id FROM gone
    expect: deny
