// The demo's job queue: one list, with a producer and a worker on each side of the cut.

const QUEUE_KEY = "demo-jobs";
const JOBS_ADDED = 6;
const JOBS_SHOWN = 8;
const JOBS_KEPT = 10_000; // by each worker
const JOB_MS = 1500; // Slow enough to cut the network while jobs wait.

// The workers start with the first jobs of this tab, so that a second tab does not take them.
const queue = { isStarted: false, isPaused: false };
const workers = [0, 1].map(() => ({ etag: null, length: null, waiting: [], done: [], trouble: "" }));

async function addJobs(side) {
  // Jobs from before a reload may still wait, so their numbers are not used again.
  const last = Number(sessionStorage.getItem("jobs"));
  sessionStorage.setItem("jobs", last + JOBS_ADDED);
  if (!queue.isStarted) workers.forEach(work);
  queue.isStarted = true;
  await runWrites(QUEUE_KEY, [["RPUSH", ...Array.from({ length: JOBS_ADDED }, (_, index) => last + index + 1)]], atSide(side));
  await Promise.allSettled(workers.map(lookAtQueue));
  drawQueue();
}

// Reads the waiting jobs if they have changed.  Unlike a command, a listing is not in the graph of requests.
async function lookAtQueue(worker, side) {
  const answer = await ask(`/v1/keys?values=false&key=${QUEUE_KEY}`, { node: writers()[side] });
  const { keys: [{ etag }] } = await answer.json();
  worker.mayLack = isStale(answer);
  if (etag === worker.etag) return;
  const [length, waiting] = await runCommands(QUEUE_KEY, [["LLEN"], ["LRANGE", 0, JOBS_SHOWN - 1]], atSide(side));
  Object.assign(worker, { etag, length, waiting });
}

async function work(worker, side) {
  await pause((side * JOB_MS) / 2); // The workers take turns.
  for (;;) {
    await pause(JOB_MS);
    if (writers()[side] === undefined || isLost) continue;
    try {
      if (worker.length && !queue.isPaused) {
        const [job] = await runWrites(QUEUE_KEY, [["LPOP"]], atSide(side));
        await lookAtQueue(worker, side).catch(() => {}); // so that the job is not shown as waiting and done
        if (job !== null) worker.done = [...worker.done, job].slice(-JOBS_KEPT);
      }
      worker.trouble = "";
    } catch (error) {
      worker.trouble = error instanceof Refusal ? error.message : "The node does not answer.";
    }
    await Promise.allSettled(workers.map(lookAtQueue));
    drawQueue();
  }
}

function drawQueue() {
  const runs = Map.groupBy(workers.flatMap(({ done }) => done), (job) => job);
  const isRepeated = (job) => runs.get(job)?.length > 1;
  const repeated = [...runs.keys()].filter(isRepeated).length;
  const drawJobs = (title, total, jobs) => [html("dt", {}, `${total.toLocaleString("en")} ${title}`), html("dd", {}, ...jobs.map((job) =>
    html("bdi", { class: isRepeated(job) ? "job twice" : "job" }, previewBytes(job, NAME_LETTERS), isRepeated(job) ? " twice" : "")))];
  $("queue").hidden = NODES.length < 2;
  writers().forEach((node, side) => {
    const { length, waiting, done, trouble, mayLack } = workers[side];
    $(`push-${side}`).disabled = node === undefined;
    if (node !== undefined) say(`push-${side}`, `Add ${JOBS_ADDED} jobs at node ${node}`);
    $(`worker-${side}`).hidden = !queue.isStarted;
    show($(`worker-${side}`), html("h3", {}, node === undefined ? "This worker's node is down" : `Worker at node ${node}`),
      html("dl", {}, ...drawJobs(mayLack || length === null ? "or more waiting" : "waiting", length ?? 0, waiting), ...drawJobs("done", done.length, done.slice(-JOBS_SHOWN))),
      html("p", { class: "message" }, trouble));
  });
  say("pause", `${queue.isPaused ? "Resume" : "Pause"} workers`);
  say("queue-state", (runs.size ? `${count(runs.size, "job")} done, ${repeated ? `${repeated} of them twice` : "each once"}. ` : "") +
    (demo.cut.length ? "Each side with a replica goes on. A job from before the cut may run on both."
      : repeated ? "A fault can repeat a job, but loses none."
      : "Add jobs, and cut the network while some of them wait."));
}

workers.forEach((_, side) => {
  $(`push-${side}`).onclick = () => act("push", () => addJobs(side), Symbol());
});
$("pause").onclick = () => {
  queue.isPaused = !queue.isPaused;
  drawQueue();
};
