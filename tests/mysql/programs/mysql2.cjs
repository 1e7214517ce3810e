// The work of drivers.py, with npm's mysql2.
const { readFileSync } = require("node:fs");
const mysql = require("mysql2/promise");

async function main() {
  const { MYSQL_TCP_PORT, MYSQL_PWD, WRIT_CA } = process.env;
  const db = await mysql.createConnection({
    host: "localhost", port: Number(MYSQL_TCP_PORT), user: "dana", password: MYSQL_PWD, database: "shop",
    ssl: { ca: readFileSync(WRIT_CA) }, charset: "utf8mb4", dateStrings: true, rowsAsArray: true,
  });
  const first = async (sql, ...values) => (await db.execute(sql, values))[0][0];
  console.log(...(await first("SELECT id, ssn, birth_date FROM customers WHERE id = ? AND created_at < ?", 1, new Date(2030, 0))));
  await db.beginTransaction();
  const [changed] = await db.query("UPDATE products SET title = ? WHERE id = ?", ["it's \\ ü 🙂", 5]);
  console.log(changed.affectedRows, ...(await first("SELECT title FROM products WHERE id = 5")));
  await db.rollback();
  console.log(...(await first("SELECT title FROM products WHERE id = 5")));
  console.log((await first("SELECT ?", "x".repeat(17_000_000)))[0].length);
  await db.query("SELECT * FROM mysql.user").catch((error) => console.log(error.errno));
  await db.end();
}

main();
