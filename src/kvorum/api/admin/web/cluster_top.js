"use strict";
/* The section with the busiest keys and tables. Counting costs the nodes CPU time, so it runs only
   after the user has started it, and pauses while the page is hidden. */

const TOP_SECONDS = 2;
// Identifies the running series of measurements, so that a stopped one discards its last response.
let topSeries = null;

function renderTop(report) {
  const rateCells = ({ reads, writes }) => [
    numberCell(`${(100 * (reads + writes) / report.requests).toFixed(1)}%`, "Share"),
    numberCell(formatRate(reads / report.seconds), "Reads/s"),
    numberCell(formatRate(writes / report.seconds), "Writes/s"),
  ];
  const formatBound = count => formatCount(Math.ceil(count / report.seconds));
  updateRows($("top-keys"), report.keys.map(key => [
    { text: key.label, className: "text wide" },
    { text: key.table, label: "Table", className: "text wide" },
    ...rateCells(key),
    numberCell(formatBound(key.error), "Undercount/s"),
  ]));
  updateRows($("top-tables"), report.tables.map(table => [
    { text: table.table, className: "text wide" },
    ...rateCells(table),
  ]));
  $("top-results").hidden = !report.requests;

  const missing = Object.entries(report.missing);
  const nodes = `${report.reported.length} of ${plural(report.reported.length + missing.length, "node")}`;
  const sentences = [`${formatRate(report.requests / report.seconds)} requests/s on ${nodes} at ${formatTime(Date.now())}.`];
  if (report.keys.some(key => key.error)) sentences.push("A key's rate can be too low by up to its undercount, but is never too high.");
  if (report.unlisted_max) sentences.push(`No other key had more than ${formatBound(report.unlisted_max)} requests/s.`);
  setText($("top-summary"), report.reported.length ? sentences.join(" ") : "No node reported its requests.");
  updateList($("top-problems"), missing.map(([name, reason]) =>
    `The requests to node ${name} are not included: ${withPeriod(reason)}`));
}

function stopTop() {
  topSeries = null;
  setText($("top-toggle"), "Start measuring");
}

async function runTop() {
  const series = topSeries = Symbol();
  setText($("top-toggle"), "Stop measuring");
  updateList($("top-problems"), []);
  try {
    while (series === topSeries) {
      const interval = new Promise(resolve => setTimeout(resolve, TOP_SECONDS * 1000));
      if (!document.hidden) {
        const report = await request("api/top", { query: { seconds: TOP_SECONDS } });
        if (series === topSeries) renderTop(report);
      }
      await interval;
    }
  } catch (error) {
    if (!(error instanceof RequestError)) console.error(error);
    if (series !== topSeries) return;
    stopTop();
    updateList($("top-problems"), [`The measurement failed: ${withPeriod(error.message)}`]);
  }
}

$("top-toggle").addEventListener("click", () => topSeries ? stopTop() : runTop());
