// This client of TestPoolsThroughGateway takes a URI, and uses postgres.js. The type poolClient describes its output.
import {setTimeout} from "node:timers/promises";
import postgres from "postgres";

const pool = postgres(process.argv[2]);

async function work(worker) {
  for (;;) {
    let failure = "failed";
    try {
      const [row] = await pool.begin(async sql => {
        failure = "aborted";
        const rows = await sql`INSERT INTO commits DEFAULT VALUES RETURNING id`;
        await setTimeout(100);
        return rows;
      });
      console.log(`${worker} committed ${row.id}`);
    } catch (error) {
      console.log(`${worker} ${failure} ${JSON.stringify(error.message)}`);
    }
    await setTimeout(100);
  }
}

work(0);
work(1);
