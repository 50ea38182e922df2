// The individual jobs of a queue that are running, waiting or due later. They can be run now, or given up.

/** @import {Child} from "../dom.js" */
/** @import {OpenJob, QueueName} from "../types.js" */
import { go, keyAddress } from "../address.js";
import { get, request } from "../api.js";
import { show } from "../bytes.js";
import { box, fill, h } from "../dom.js";
import { number, shortTime } from "../format.js";
import { ask, button, card, data, link, loaded, note, table } from "../widgets.js";
import { queuePath } from "./queues.js";

const PAGE_JOBS = 10;

/** For each stage: its name, and what the time of a job means. @type {Record<string, [name: string, time: string]>} */
const STAGES = {
  running: ["Running", "Lease ends"],
  waiting: ["Waiting", "Next attempt"],
  due: ["Due later", "Due"],
};

/** The stage that was shown last, so that it stays after a change. */
let chosenStage = "waiting";

/** @param {QueueName} name @param {"run" | "give-up"} step @param {OpenJob} job */
async function change(name, step, { partition, offset, key, stamp }) {
  const jobs = [offset === undefined ? { key, stamp } : { partition, offset }];
  await request(`${queuePath(name)}/jobs/${step}`, {}, { method: "POST", body: JSON.stringify({ jobs }) });
  go();
}

/** @param {QueueName} name @param {string} stage @param {OpenJob} job */
function actions(name, stage, job) {
  const isDue = stage === "due";
  const runEffect = isDue ? "The value falls due now, for all queues of the keyspace." : "The job is handed out now.";
  const giveUpEffect = isDue ? "Its key is deleted, for all queues and readers of the keyspace." : "The job becomes a dead letter.";
  const askRun = () => ask("Run the job", () => change(name, "run", job), h("p", {}, runEffect));
  const askGiveUp = () => ask("Give up the job", () => change(name, "give-up", job), h("p", {}, giveUpEffect));
  return h("span", {}, stage !== "running" && button("Run now", askRun), " ", button("Give up", askGiveUp, "danger"));
}

/** Leaves out the columns that would say nothing about these jobs. @param {QueueName} name @param {string} stage @param {OpenJob[]} jobs */
function columnsOf(name, stage, jobs) {
  /** @type {[title: string, isShown: boolean, cell: (job: OpenJob) => Child][]} */
  const all = [
    ["Key", true, ({ key }) => (key ? link(keyAddress(name.keyspace, key), data(show(key))) : "No longer kept")],
    [STAGES[stage][1], true, ({ until }) => shortTime(until)],
    ["#Attempt", stage !== "due", ({ attempt }) => number(attempt)],
    ["Last error", jobs.some(({ error }) => error), ({ error }) => h("span", { className: "data", title: error }, show(error))],
    ["#", true, (job) => actions(name, stage, job)],
  ];
  return all.filter(([, isShown]) => isShown);
}

/** @param {QueueName} name @param {string} stage @param {string} cursor @param {(cursor: string) => void} showPage */
async function page(name, stage, cursor, showPage) {
  /** @type {{jobs: OpenJob[], cursor: string | null}} */
  const { jobs, cursor: next } = await get(`${queuePath(name)}/jobs`, { stage, limit: String(PAGE_JOBS), cursor });
  const columns = columnsOf(name, stage, jobs);
  const rows = jobs.map((job) => columns.map(([, , cell]) => cell(job)));
  return [
    table(columns.map(([title]) => title), rows, next ? "None on this page." : `No jobs are ${STAGES[stage][0].toLowerCase()}.`),
    stage === "waiting" && jobs.length > 0 && note("These jobs have failed or were postponed. An error is missing if the node that knew it has restarted."),
    box("row", cursor && button("First page", () => showPage("")), next && button("Next page", () => showPage(next))),
  ];
}

/** @param {QueueName} name */
export function openJobs(name) {
  const content = box("stack");
  const showPage = (/** @type {string} */ stage, cursor = "") => {
    chosenStage = stage;
    const tabs = Object.entries(STAGES).map(([other, [title]]) => button(title, () => showPage(other), other === stage ? "primary" : ""));
    fill(content, box("row", ...tabs), loaded(() => page(name, stage, cursor, (next) => showPage(stage, next))));
  };
  showPage(chosenStage);
  return card("Jobs", content);
}
