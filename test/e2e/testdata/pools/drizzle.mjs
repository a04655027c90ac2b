// This client of TestPoolsThroughGateway takes a URI. The type poolClient describes its output. As in Drizzle's manual,
// the pool has no error listeners, so a connection that breaks between two queries ends the program.
import {setTimeout} from "node:timers/promises";
import {drizzle} from "drizzle-orm/node-postgres";
import {pgTable, uuid} from "drizzle-orm/pg-core";

const db = drizzle(process.argv[2]);
const commits = pgTable("commits", {id: uuid().defaultRandom()});

async function work(worker) {
  for (;;) {
    let failure = "failed";
    try {
      const [row] = await db.transaction(async tx => {
        failure = "aborted";
        const rows = await tx.insert(commits).values({}).returning();
        await setTimeout(100);
        return rows;
      });
      console.log(`${worker} committed ${row.id}`);
    } catch (error) {
      console.log(`${worker} ${failure} ${JSON.stringify((error.cause ?? error).message)}`);
    }
    await setTimeout(100);
  }
}

work(0);
work(1);
