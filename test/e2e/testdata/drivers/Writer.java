import java.sql.DriverManager;

/** Writes batches on one connection until standard input has data, and prints the number of acknowledged rows. */
public class Writer {
    public static void main(String[] args) throws Exception {
        int rows = 0;
        try (var conn = DriverManager.getConnection(args[0]);
                var insert = conn.prepareStatement("INSERT INTO writes VALUES (?, 'jdbc')")) {
            conn.setAutoCommit(false);
            while (System.in.available() == 0) {
                for (int i = 0; i < 3; i++) {
                    insert.setInt(1, rows++);
                    insert.addBatch();
                }
                insert.executeBatch();
                conn.commit();
                Thread.sleep(100);
            }
        }
        System.out.println("processed: " + rows);
    }
}
