// Adds empty jobs to a BullMQ queue, and then finishes them. Prints the seconds of both phases as JSON.
// usage: node redis_bullmq.cjs PORT JOBS CONCURRENCY

const { Queue, Worker } = require("bullmq");

const [port, jobs, concurrency] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };

/**
 * @param {() => Promise<unknown>} work
 * @returns {Promise<number>} its duration in seconds
 */
async function time(work) {
  const began = performance.now();
  await work();
  return (performance.now() - began) / 1000;
}

/**
 * @param {Worker} worker
 * @returns {Promise<void>}
 */
function finishAll(worker) {
  return new Promise((resolve, reject) => {
    let left = jobs;
    worker.on("error", reject).on("completed", () => {
      left -= 1;
      if (left === 0) resolve();
    });
    worker.run();
  });
}

async function main() {
  const queue = new Queue(`bench${concurrency}`, { connection });
  const worker = new Worker(queue.name, async () => {}, { connection, concurrency, autorun: false });
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  const numbers = Array(jobs).keys();
  const produce = async () => {
    for (const number of numbers) await queue.add("empty", { number });
  };
  const adding = await time(() => Promise.all(Array.from({ length: concurrency }, produce)));
  const finishing = await time(() => finishAll(worker));
  if ((await queue.getCompletedCount()) !== jobs) throw new Error("some jobs aren't completed");
  console.log(JSON.stringify([adding, finishing]));
  await Promise.all([worker.close(), queue.close()]);
}

main();
