// This client of TestPoolsThroughGateway takes a URI. The type poolClient describes its output.
const fs = require("fs");
const pg = require("pg");
const timers = require("timers/promises");

const pool = new pg.Pool({connectionString: process.argv[2]});
// Without these listeners, a connection that breaks between two queries ends the program.
pool.on("error", () => {});
pool.on("connect", client => client.on("error", () => {}));

async function work(worker) {
  for (;;) {
    let client;
    let failure = "failed";
    const timeout = 1000 * Number(fs.readFileSync("timeout", "utf8"));
    const query = text => client.query({text, query_timeout: timeout});
    try {
      client = await pool.connect();
      await query("BEGIN");
      failure = "aborted";
      const {rows} = await query("INSERT INTO commits DEFAULT VALUES RETURNING id");
      await timers.setTimeout(100);
      await query("COMMIT");
      client.release();
      console.log(`${worker} committed ${rows[0].id}`);
    } catch (error) {
      client?.release(error);
      console.log(`${worker} ${failure} ${JSON.stringify(error.message)}`);
    }
    await timers.setTimeout(100);
  }
}

work(0);
work(1);
