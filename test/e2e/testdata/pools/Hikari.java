import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;

/** This client of TestPoolsThroughGateway takes a JDBC URL. The type poolClient describes its output. */
class Hikari {
    static final HikariDataSource pool = new HikariDataSource();

    public static void main(String[] args) {
        pool.setJdbcUrl(args[0]);
        pool.setUsername(System.getenv("PGUSER"));
        pool.setPassword(System.getenv("PGPASSWORD"));
        new Thread(() -> work(0)).start();
        work(1);
    }

    static void work(int worker) {
        while (true) {
            String failure = "failed";
            try (var conn = pool.getConnection(); var statement = conn.createStatement()) {
                statement.setQueryTimeout(readTimeout());
                conn.setAutoCommit(false); // The driver sends BEGIN together with the first statement.
                var row = statement.executeQuery("INSERT INTO commits DEFAULT VALUES RETURNING id");
                failure = "aborted";
                row.next();
                String id = row.getString(1);
                pause();
                statement.execute("COMMIT"); // The timeout does not apply to conn.commit().
                System.out.println(worker + " committed " + id);
            } catch (SQLException error) {
                System.out.println(worker + " " + failure + " " + error.toString().replace('\n', ' '));
            }
            pause();
        }
    }

    static int readTimeout() {
        try {
            return Integer.parseInt(Files.readString(Path.of("timeout")));
        } catch (IOException error) {
            throw new IllegalStateException(error);
        }
    }

    static void pause() {
        try {
            Thread.sleep(100);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }
}
