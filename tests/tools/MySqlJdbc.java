import java.sql.*;
import java.util.*;

/** Browses and queries like a JDBC tool, and prints one line per result. */
public class MySqlJdbc {
    static void print(String what, ResultSet rows, String... columns) throws SQLException {
        List<String> values = new ArrayList<>();
        while (rows.next()) for (String column : columns) values.add("" + rows.getObject(column));
        System.out.println(what + "=" + String.join(",", values));
    }

    public static void main(String[] args) throws Exception {
        try (Connection connection = DriverManager.getConnection(args[0], "acme", "secret-of-acme")) {
            connection.setReadOnly(true);
            connection.setTransactionIsolation(Connection.TRANSACTION_READ_UNCOMMITTED);
            connection.setAutoCommit(false);
            DatabaseMetaData meta = connection.getMetaData();
            print("catalogs", meta.getCatalogs(), "TABLE_CAT");
            print("tables", meta.getTables("acme", null, "%", new String[] {"TABLE", "VIEW"}), "TABLE_NAME");
            print("columns", meta.getColumns(null, null, "u", "%"), "COLUMN_NAME", "TYPE_NAME", "NULLABLE");
            print("none", meta.getPrimaryKeys("acme", null, "u"));
            print("none", meta.getImportedKeys("acme", null, "u"));
            print("none", meta.getExportedKeys("acme", null, "u"));
            print("none", meta.getIndexInfo("acme", null, "u", false, true));
            print("none", meta.getProcedures("acme", null, "%"));
            print("none", meta.getProcedureColumns("acme", null, "%", "%"));
            print("none", meta.getFunctions("acme", null, "%"));
            print("none", meta.getTablePrivileges("acme", null, "%"));
            print("none", meta.getBestRowIdentifier("acme", null, "u", 0, true));
            print("none", meta.getUDTs("acme", null, "%", null));

            PreparedStatement prepared =
                connection.prepareStatement("SELECT * FROM t WHERE id >= ? AND ts > ? ORDER BY id");
            prepared.setMaxRows(1);
            for (int id = 1; id <= 2; id++) {
                prepared.setInt(1, id);
                prepared.setTimestamp(2, Timestamp.valueOf("2020-01-01 00:00:00"));
                print("row" + id, prepared.executeQuery(), "id", "n", "f", "b", "s", "d", "ts");
            }
            connection.commit();

            Statement held = connection.createStatement();
            held.setQueryTimeout(1);
            try {
                held.executeQuery("SELECT delay FROM flights");
            } catch (SQLException error) {
                System.out.println("cancelled=" + error.getErrorCode());
            }
        }
    }
}
