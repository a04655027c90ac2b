// This client retries each line of its input until it commits, and then prints "ok".
const fs = require("fs");
const pg = require("pg");
const readline = require("readline");
const timers = require("timers/promises");

// The test inserts the recipe here.

async function main() {
  let client;
  for await (const sql of readline.createInterface({input: process.stdin})) {
    for (;;) {
      try {
        client ??= await connect();
        await client.query(sql);
        break;
      } catch (error) {
        console.log(error.message);
        await client?.end();
        client = null;
        await timers.setTimeout(100);
      }
    }
    console.log("ok");
  }
}

main();
