import java.sql.*;
import java.util.*;

/** Runs the queries of a database browser through PgJDBC and prints the results. */
public class PostgresClient {
    static List<String> column(ResultSet rows, String name) throws SQLException {
        List<String> values = new ArrayList<>();
        while (rows.next()) values.add(rows.getString(name));
        return values;
    }

    public static void main(String[] arguments) throws SQLException {
        try (Connection connection = DriverManager.getConnection(arguments[0])) {
            DatabaseMetaData meta = connection.getMetaData();
            System.out.println(column(meta.getCatalogs(), "TABLE_CAT"));
            System.out.println(column(meta.getSchemas(), "TABLE_SCHEM"));
            System.out.println(column(meta.getTables(null, null, "%", new String[] {"TABLE"}), "TABLE_NAME"));
            System.out.println(column(meta.getColumns(null, "acme", "flights", "%"), "TYPE_NAME"));
            System.out.println(column(meta.getPrimaryKeys(null, "acme", "flights"), "PK_NAME"));
            System.out.println(column(meta.getImportedKeys(null, "acme", "flights"), "FK_NAME"));
            System.out.println(column(meta.getIndexInfo(null, "acme", "flights", false, true), "INDEX_NAME"));
            System.out.println(column(meta.getFunctions(null, "acme", "%"), "FUNCTION_NAME"));
            System.out.println(column(meta.getProcedures(null, "acme", "%"), "PROCEDURE_NAME"));
            System.out.println(column(meta.getTypeInfo(), "TYPE_NAME").contains("numeric")
                + " " + meta.getSQLKeywords().contains("ilike"));

            // From the sixth run on, the driver asks for the binary format.
            Set<String> answers = new HashSet<>();
            PreparedStatement prepared = connection.prepareStatement(
                "SELECT n, tz::date, tz, a FROM kinds WHERE n = ? AND tz > ? AND d = ?");
            for (int run = 0; run < 8; run++) {
                prepared.setBigDecimal(1, new java.math.BigDecimal("0.3"));
                prepared.setTimestamp(2, new Timestamp(0));
                prepared.setDate(3, java.sql.Date.valueOf("2021-01-03"));
                ResultSet row = prepared.executeQuery();
                row.next();
                answers.add(row.getBigDecimal(1) + " " + row.getDate(2) + " " + row.getTimestamp(3).toInstant()
                    + " " + Arrays.toString((Object[]) row.getArray(4).getArray())
                    + " " + row.getMetaData().getColumnTypeName(1));
            }
            System.out.println(answers);

            connection.setReadOnly(true);
            connection.setTransactionIsolation(Connection.TRANSACTION_READ_UNCOMMITTED);
            connection.setAutoCommit(false);
            Statement statement = connection.createStatement();
            statement.setFetchSize(300);
            System.out.println(column(statement.executeQuery("SELECT id FROM flights"), "id").size());
            try {
                statement.execute("DROP TABLE flights");
            } catch (SQLException refused) {
                System.out.println(refused.getSQLState());
            }
        }
    }
}
