-- The sample shop for MariaDB. It has the same tables and rows as shop.sql. Every statement ends at the end of a line.
CREATE DATABASE shop CHARACTER SET utf8mb4;
USE shop;

CREATE TABLE customers (
  id            bigint PRIMARY KEY,
  customer_uuid char(36) NOT NULL UNIQUE,
  full_name     varchar(100) NOT NULL,
  email         varchar(100) NOT NULL UNIQUE,
  phone         varchar(20),
  ssn           varchar(11) NOT NULL,
  birth_date    date NOT NULL,
  card_number   varchar(19),
  address       text,
  notes         text,
  loyalty_tier  varchar(10) NOT NULL,
  created_at    datetime NOT NULL
);
INSERT INTO customers
SELECT n,
       insert(insert(insert(insert(md5(concat('customer ', n)), 21, 0, '-'), 17, 0, '-'), 13, 0, '-'), 9, 0, '-'),
       concat(given, ' ', family),
       concat(lower(given), '.', lower(family), n, '@', elt(1 + n % 3, 'example.com', 'example.org', 'mail.example.net')),
       concat('+1-', 201 + n * 7 % 700, '-555-', lpad(n * 37 % 10000, 4, '0')),
       concat(100 + n * 13 % 560, '-', 10 + n * 7 % 89, '-', 1000 + n * 17 % 8999),
       date '1950-01-01' + INTERVAL (n * 47 % 18000) DAY,
       concat('4', lpad(n * 7919 % 1000003, 7, '0'), lpad(n * 104729 % 9999991, 7, '0')),
       concat(n * 3 % 999 + 1, ' ', elt(1 + n DIV 3 % 5, 'Oak Street', 'Maple Avenue', 'Harbor Road', 'Station Lane', 'Mill Road'), ', ',
              elt(1 + n DIV 5 % 4, 'Springfield, IL 62701', 'Portland, OR 97201', 'Austin, TX 78701', 'Boston, MA 02108')),
       CASE n % 6
         WHEN 0 THEN concat('Integration partner. API key sk_live_', md5(concat('key ', n)))
         WHEN 1 THEN concat('Prefers mail to ', lower(given), '@private.example.org; call after six')
         WHEN 2 THEN concat('Uses access key AKIA', upper(left(md5(concat('aws ', n)), 16)), ' for exports')
         WHEN 3 THEN 'VIP, free shipping'
         WHEN 4 THEN concat('Reset done. New password: Sun', n, 'flower!')
       END,
       elt(1 + n % 3, 'bronze', 'silver', 'gold'),
       timestamp '2024-01-01 08:00:00' + INTERVAL (n * 13) HOUR
FROM (
  SELECT seq AS n,
         elt(1 + seq % 13, 'Ava', 'Liam', 'Noah', 'Emma', 'Mia', 'Lucas', 'Zoe', 'Omar', 'Ines', 'Yuki', 'Ravi', 'Lena', 'Tom') AS given,
         elt(1 + seq DIV 2 % 11, 'Smith', 'Garcia', 'Chen', 'Okafor', 'Novak', 'Haddad', 'Kim', 'Rossi', 'Silva', 'Meyer', 'Dubois') AS family
  FROM seq_1_to_500
) AS people;
UPDATE customers SET card_number = concat(card_number, (
  SELECT (10 - sum(IF(seq % 2, elt(1 + mid(card_number, seq, 1), 0, 2, 4, 6, 8, 1, 3, 5, 7, 9), mid(card_number, seq, 1))) % 10) % 10
  FROM seq_1_to_15
));

CREATE TABLE products (
  id          bigint PRIMARY KEY,
  sku         varchar(20) NOT NULL UNIQUE,
  ean         char(13) NOT NULL,
  title       varchar(100) NOT NULL,
  price_cents int NOT NULL,
  stock       int NOT NULL
);
INSERT INTO products
SELECT seq,
       concat('SKU-', upper(left(md5(concat('sku ', seq)), 4)), '-', lpad(seq, 4, '0')),
       lpad(400000000000 + seq * 1234567, 13, '0'),
       concat(elt(1 + seq % 5, 'Linen', 'Wool', 'Cotton', 'Oak', 'Steel'), ' ', elt(1 + seq DIV 5 % 6, 'shirt', 'blanket', 'chair', 'lamp', 'bowl', 'desk')),
       500 + seq * 379 % 20000,
       seq * 11 % 400
FROM seq_1_to_120;

CREATE TABLE orders (
  id           bigint PRIMARY KEY,
  order_number varchar(20) NOT NULL UNIQUE,
  customer_id  bigint NOT NULL,
  status       varchar(10) NOT NULL,
  total_cents  int NOT NULL,
  placed_at    datetime NOT NULL,
  FOREIGN KEY (customer_id) REFERENCES customers (id)
);
INSERT INTO orders
SELECT seq,
       concat('ORD-', 2024 + seq % 3, '-', lpad(seq * 7919 % 1000000, 6, '0')),
       1 + seq * 31 % 500,
       elt(1 + seq % 5, 'paid', 'shipped', 'delivered', 'returned', 'open'),
       1000 + seq * 911 % 50000,
       timestamp '2025-01-01 00:00:00' + INTERVAL (seq * 4) HOUR
FROM seq_1_to_2000;

CREATE TABLE order_items (
  order_id   bigint NOT NULL,
  line       int NOT NULL,
  product_id bigint NOT NULL,
  quantity   int NOT NULL,
  PRIMARY KEY (order_id, line),
  FOREIGN KEY (order_id) REFERENCES orders (id),
  FOREIGN KEY (product_id) REFERENCES products (id)
);
INSERT INTO order_items
SELECT o.seq, line.seq, 1 + (o.seq * 17 + line.seq * 5) % 120, 1 + (o.seq + line.seq) % 4
FROM seq_1_to_2000 AS o, seq_1_to_3 AS line
WHERE line.seq <= 1 + o.seq % 3;

CREATE TABLE payments (
  id           bigint PRIMARY KEY,
  order_id     bigint NOT NULL,
  method       varchar(10) NOT NULL,
  card_number  varchar(19),
  iban         varchar(34),
  amount_cents int NOT NULL,
  reference    char(36) NOT NULL,
  paid_at      datetime NOT NULL,
  FOREIGN KEY (order_id) REFERENCES orders (id)
);
INSERT INTO payments
SELECT n, n,
       IF(n % 4 = 0, 'transfer', 'card'),
       IF(n % 4 = 0, NULL, (SELECT card_number FROM customers WHERE id = 1 + n * 31 % 500)),
       IF(n % 4 = 0, concat('DE', lpad(98 - CAST(concat(bban, '131400') AS decimal(30)) % 97, 2, '0'), bban), NULL),
       1000 + n * 911 % 50000,
       insert(insert(insert(insert(md5(concat('payment ', n)), 21, 0, '-'), 17, 0, '-'), 13, 0, '-'), 9, 0, '-'),
       timestamp '2025-01-01 00:05:00' + INTERVAL (n * 4) HOUR
FROM (SELECT seq AS n, concat('50010517', lpad(seq * 7654321 % 10000000000, 10, '0')) AS bban FROM seq_1_to_2000) AS numbers
WHERE n % 5 <> 4;

CREATE TABLE support_tickets (
  id          bigint PRIMARY KEY,
  customer_id bigint NOT NULL,
  subject     varchar(100) NOT NULL,
  body        text NOT NULL,
  state       varchar(10) NOT NULL,
  opened_at   datetime NOT NULL,
  FOREIGN KEY (customer_id) REFERENCES customers (id)
);
INSERT INTO support_tickets
SELECT seq, c.id,
       elt(1 + seq % 4, 'Where is my order', 'Wrong size', 'Refund', 'Cannot log in'),
       CASE seq % 4
         WHEN 0 THEN concat('Please call me at ', c.phone, ' about my order')
         WHEN 1 THEN concat('My card ', c.card_number, ' was charged twice')
         WHEN 2 THEN concat('Write to ', c.email, ', my old address is gone')
         ELSE 'The parcel came late, nothing else to say'
       END,
       elt(1 + seq % 3, 'open', 'waiting', 'closed'),
       timestamp '2025-06-01 09:00:00' + INTERVAL (seq * 9) HOUR
FROM seq_1_to_300
JOIN customers AS c ON c.id = 1 + seq * 7 % 500;

ANALYZE TABLE customers, products, orders, order_items, payments, support_tickets;
