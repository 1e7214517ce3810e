<?php
// The work of drivers.py, with PDO's own prepared statements.
$options = [PDO::MYSQL_ATTR_SSL_CA => getenv("WRIT_CA"), PDO::ATTR_EMULATE_PREPARES => false];
$db = new PDO("mysql:host=127.0.0.1;port=" . getenv("MYSQL_TCP_PORT") . ";dbname=shop;charset=utf8mb4", "dana", getenv("MYSQL_PWD"), $options);
$run = function ($sql, ...$values) use ($db) {
    $statement = $db->prepare($sql);
    $statement->execute($values);
    return $statement->columnCount() ? implode(" ", $statement->fetch(PDO::FETCH_NUM)) : $statement->rowCount();
};
echo $run("SELECT id, ssn, birth_date FROM customers WHERE id = ? AND created_at < ?", 1, "2030-01-01"), "\n";
$db->beginTransaction();
echo $run("UPDATE products SET title = ? WHERE id = ?", "it's \\ ü 🙂", 5), " ", $run("SELECT title FROM products WHERE id = 5"), "\n";
$db->rollBack();
echo $run("SELECT title FROM products WHERE id = 5"), "\n", strlen($run("SELECT ?", str_repeat("x", 17000000))), "\n";
try {
    $db->query("SELECT * FROM mysql.user");
} catch (PDOException $error) {
    echo $error->errorInfo[1], "\n";
}
