import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;

/** This client retries each line of its input until it commits, and then prints "ok". */
class Jdbc {
    public static void main(String[] args) throws InterruptedException {
        Connection conn = null;
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            String sql = input.nextLine();
            while (true) {
                try {
                    if (conn == null) {
                        conn = DriverManager.getConnection(
                            args[0], System.getenv("PGUSER"), System.getenv("PGPASSWORD"));
                    }
                    conn.createStatement().execute(sql);
                    break;
                } catch (SQLException error) {
                    System.out.println(error);
                    conn = null;
                    Thread.sleep(100);
                }
            }
            System.out.println("ok");
        }
    }
}
