import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;

/** Runs each line of standard input as a prepared statement, and prints its first value or its SQLSTATE. */
public class Console {
    public static void main(String[] args) throws Exception {
        var conn = DriverManager.getConnection(args[0]);
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            try (var statement = conn.prepareStatement(lines.nextLine())) {
                var rows = statement.execute() ? statement.getResultSet() : null;
                System.out.println(rows != null && rows.next() ? rows.getString(1) : "");
            } catch (SQLException e) {
                System.out.println("SQLSTATE " + e.getSQLState());
            }
        }
    }
}
