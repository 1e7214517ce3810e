import java.io.StringReader;
import java.sql.*;
import java.util.concurrent.*;

/** The work of drivers.py with MariaDB's JDBC driver, and a batch, metadata and a cancel. */
public class Jdbc {
    static Connection db;

    static String first(String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = db.prepareStatement(sql)) {
            for (int at = 0; at < values.length; at++) {
                if (values[at] instanceof StringReader reader) statement.setCharacterStream(at + 1, reader);
                else statement.setObject(at + 1, values[at]);
            }
            if (!statement.execute()) return "" + statement.getUpdateCount();
            ResultSet rows = statement.getResultSet();
            rows.next();
            String text = rows.getString(1);
            for (int at = 2; at <= rows.getMetaData().getColumnCount(); at++) text += " " + rows.getString(at);
            return text;
        }
    }

    public static void main(String[] arguments) throws Exception {
        var out = new java.io.PrintStream(System.out, true, "UTF-8");
        String url = "jdbc:mariadb://localhost:" + System.getenv("MYSQL_TCP_PORT") + "/shop?useSsl=true&useServerPrepStmts=true&serverSslCert=" + System.getenv("WRIT_CA");
        db = DriverManager.getConnection(url, "dana", System.getenv("MYSQL_PWD"));
        out.println(first("SELECT id, ssn, birth_date FROM customers WHERE id = ? AND created_at < ?", 1, Timestamp.valueOf("2030-01-01 00:00:00")));
        db.setAutoCommit(false);
        out.println(first("UPDATE products SET title = ? WHERE id = ?", "it's \\ \u00fc \ud83d\ude42", 5) + " " + first("SELECT title FROM products WHERE id = 5"));
        PreparedStatement batch = db.prepareStatement("INSERT INTO order_items VALUES (1, ?, 1, 1)");
        for (int line = 10; line < 60; line++) {
            batch.setInt(1, line);
            batch.addBatch();
        }
        if (batch.executeBatch().length != 50 || !db.getMetaData().getColumns("shop", null, "customers", "ssn").next()) throw new AssertionError();
        db.rollback();
        out.println(first("SELECT title FROM products WHERE id = 5"));
        out.println(first("SELECT ?", new StringReader("x".repeat(17_000_000))).length());
        Statement slow = db.createStatement();
        var timer = Executors.newSingleThreadScheduledExecutor();
        timer.scheduleWithFixedDelay(() -> { try { slow.cancel(); } catch (SQLException error) { error.printStackTrace(); } }, 1, 5, TimeUnit.SECONDS);
        try {
            slow.executeQuery("SELECT count(*), sleep(100) FROM products");
            throw new AssertionError("the statement was not cancelled");
        } catch (SQLException error) {
            if (error.getErrorCode() != 1317) throw error;
        }
        timer.shutdownNow();
        try {
            first("SELECT * FROM mysql.user");
        } catch (SQLException error) {
            out.println(error.getErrorCode());
        }
    }
}
