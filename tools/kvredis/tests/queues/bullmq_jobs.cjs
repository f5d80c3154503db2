// A producer and a worker for BullMQ. common.py describes the arguments and the files.

const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

// Maximum number of submissions for a line.
const ATTEMPTS = 1000;

const [role, url] = process.argv.slice(2);
const { hostname, port } = new URL(url);
const connection = { host: hostname, port: Number(port) };
const record = (event, name) => appendFileSync(event, `${name}\n`);
const log = (error) => console.error(error.message);

async function produce() {
  const queue = new Queue("jobs", { connection }).on("error", log);
  for await (const line of createInterface({ input: process.stdin })) {
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const name = `${line}.${attempt}`;
      try {
        await queue.add(name, {});
        record("acknowledged", name);
        break;
      } catch (error) {
        log(error);
        record("failed", name);
        await sleep(200);
      }
    }
  }
}

function work() {
  // By default, a job fails when it stalls for the second time.
  const options = { concurrency: 4, lockDuration: 10_000, stalledInterval: 5000, maxStalledCount: 10 };
  new Worker("jobs", async (job) => record("executed", job.name), { connection, ...options }).on(
    "error",
    log,
  );
}

record("started", role);
if (role === "produce") produce();
else work();
