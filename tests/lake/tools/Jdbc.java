import java.io.*;
import java.lang.reflect.*;
import java.sql.*;
import java.time.*;
import java.util.*;
import java.util.logging.*;
import org.postgresql.PGConnection;

/** Does with the JDBC driver what each line of its input asks for (URL, user, password, what, arguments), and answers with a line of JSON. */
public class Jdbc {
    static final Logger DRIVER = Logger.getLogger("org.postgresql");
    static final String ROWS = "SELECT statement_id, time, rows, rewritten, statement_text FROM statements ORDER BY lake_index";
    static String lastSent;

    static String json(Object value) throws SQLException {
        if (value == null || value instanceof Number || value instanceof Boolean) return String.valueOf(value);
        if (value instanceof java.sql.Array array) return json(array.getArray());
        if (value instanceof Object[] items) return json(Arrays.asList(items));
        if (value instanceof byte[] bytes) return json(HexFormat.of().formatHex(bytes));
        if (value instanceof List<?> items) {
            StringJoiner all = new StringJoiner(",", "[", "]");
            for (Object item : items) all.add(json(item));
            return all.toString();
        }
        StringBuilder text = new StringBuilder("\"");
        for (char c : value.toString().toCharArray()) {
            text.append(c < ' ' || c > '~' || c == '"' || c == '\\' ? String.format("\\u%04x", (int) c) : c);
        }
        return text + "\"";
    }

    static List<Object> rows(ResultSet result) throws SQLException {
        List<Object> rows = new ArrayList<>();
        while (result != null && result.next()) {
            List<Object> row = new ArrayList<>();
            for (int n = 1; n <= result.getMetaData().getColumnCount(); n++) {
                row.add(Arrays.asList(result.getMetaData().getColumnLabel(n), result.getObject(n)));
            }
            rows.add(row);
        }
        return rows;
    }

    static Object metadata(DatabaseMetaData meta, String name, List<String> words) throws Exception {
        for (Method method : DatabaseMetaData.class.getMethods()) {
            if (!method.getName().equals(name) || method.getParameterCount() != words.size()) continue;
            Object[] arguments = new Object[words.size()];
            for (int n = 0; n < arguments.length; n++) {
                Class<?> type = method.getParameterTypes()[n];
                String word = words.get(n);
                arguments[n] = word.equals("-") ? null : word.equals("CATALOG") ? meta.getConnection().getCatalog()
                    : type == boolean.class ? (Object) Boolean.valueOf(word) : type == int.class ? (Object) Integer.valueOf(word)
                    : type == String[].class ? word.split(",") : word;
            }
            Object answer = method.invoke(meta, arguments);
            return answer instanceof ResultSet result ? rows(result) : List.of(List.of(Arrays.asList("value", answer)));
        }
        throw new NoSuchMethodException(name);
    }

    static Object parameter(Connection connection, String kind, String value) throws SQLException {
        return switch (kind) {
            case "long" -> Long.valueOf(value);
            case "int" -> Integer.valueOf(value);
            case "double" -> Double.valueOf(value);
            case "decimal" -> new java.math.BigDecimal(value);
            case "boolean" -> Boolean.valueOf(value);
            case "timestamp" -> Timestamp.valueOf(value);
            case "instant" -> OffsetDateTime.parse(value);
            case "date" -> LocalDate.parse(value);
            case "texts" -> connection.createArrayOf("text", value.split(","));
            case "longs" -> Arrays.stream(value.split(",")).mapToLong(Long::parseLong).toArray();
            case "null" -> null;
            default -> value;
        };
    }

    /** From the fifth time on the driver names the statement, and takes results in binary. */
    static Object prepared(Connection connection, int times, String sql, List<String> parameters) throws SQLException {
        PreparedStatement statement = connection.prepareStatement(sql);
        List<Object> all = new ArrayList<>();
        for (int time = 0; time < times; time++) {
            for (int n = 0; n < parameters.size(); n++) {
                String[] parts = parameters.get(n).split(":", 2);
                statement.setObject(n + 1, parameter(connection, parts[0], parts[1]));
            }
            statement.execute();
            all.addAll(rows(statement.getResultSet()));
        }
        return all;
    }

    static Object columns(ResultSetMetaData meta) throws SQLException {
        List<Object> all = new ArrayList<>();
        for (int n = 1; n <= meta.getColumnCount(); n++) {
            meta.isNullable(n);
            all.add(List.of(meta.getColumnName(n), meta.getColumnType(n), meta.getColumnTypeName(n), meta.getColumnClassName(n),
                meta.getPrecision(n), meta.getScale(n), meta.isAutoIncrement(n)));
        }
        return all;
    }

    static Object use(Connection connection, String what) throws Exception {
        Statement statement = connection.createStatement();
        switch (what) {
            case "ResultSetMetaData": return columns(statement.executeQuery("SELECT * FROM statements").getMetaData());
            case "ResultSetMetaData before execution": return columns(connection.prepareStatement(ROWS).getMetaData());
            case "ParameterMetaData":
                ParameterMetaData meta = connection.prepareStatement("SELECT 1 FROM statements WHERE decision = ? AND seq > ? AND time > ?")
                    .getParameterMetaData();
                return List.of(meta.getParameterTypeName(1), meta.getParameterTypeName(2), meta.getParameterTypeName(3));
            case "getTransactionIsolation": return connection.getTransactionIsolation() != Connection.TRANSACTION_NONE;
            case "getSchema": return connection.getSchema();
            case "isValid": return connection.isValid(5);
            case "setSchema": connection.setSchema("public"); break;
            case "setTransactionIsolation": connection.setTransactionIsolation(Connection.TRANSACTION_READ_UNCOMMITTED); break;
            case "setClientInfo":
                connection.setClientInfo("ApplicationName", "a browser");
                return connection.getClientInfo("ApplicationName");
            case "setMaxRows": statement.setMaxRows(3); break;
            case "setReadOnly": connection.setReadOnly(true); connection.setAutoCommit(false); break;
            case "setFetchSize": connection.setAutoCommit(false); statement.setFetchSize(4); break;
            case "setSavepoint": connection.setAutoCommit(false); connection.rollback(connection.setSavepoint()); break;
            case "CopyManager":
                StringWriter out = new StringWriter();
                return List.of(connection.unwrap(PGConnection.class).getCopyAPI().copyOut("COPY (" + ROWS + ") TO STDOUT CSV", out), out.toString());
            default: throw new NoSuchMethodException(what);
        }
        Object rows = rows(statement.executeQuery(ROWS));
        if (!connection.getAutoCommit()) connection.commit();
        return rows;
    }

    /** The driver's log is the only place that tells which SQL it made of a call. */
    static void watchTheDriver() {
        DRIVER.setLevel(Level.FINEST);
        DRIVER.setUseParentHandlers(false);
        DRIVER.addHandler(new StreamHandler() {
            @Override
            public void publish(LogRecord record) {
                String line = String.valueOf(record.getMessage());
                if (line.contains("FE=> Parse(")) lastSent = line.substring(line.indexOf("query=") + 6);
            }
        });
    }

    public static void main(String[] none) throws Exception {
        watchTheDriver();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, "UTF-8"));
        for (String line; (line = input.readLine()) != null; ) {
            List<String> words = List.of(line.split("\t", -1));
            lastSent = null;
            try (Connection connection = DriverManager.getConnection(words.get(0), words.get(1), words.get(2))) {
                Object answer = switch (words.get(3)) {
                    case "metadata" -> metadata(connection.getMetaData(), words.get(4), words.subList(5, words.size()));
                    case "prepared" -> prepared(connection, Integer.parseInt(words.get(4)), words.get(5), words.subList(6, words.size()));
                    default -> use(connection, words.get(4));
                };
                System.out.println(json(Arrays.asList(answer, null, null)));
            } catch (Exception | AssertionError error) {
                Throwable cause = error instanceof InvocationTargetException ? error.getCause() : error;
                System.out.println(json(Arrays.asList(null, cause instanceof SQLException ? cause.getMessage() : cause.toString(), lastSent)));
            }
        }
    }
}
