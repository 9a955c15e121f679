"use strict";
/* The section that lists the consumers of follow() and the triggers. It is hidden if there are none. */

function formatBacklog({ backlog, is_exact }) {
  return backlog === null ? "unknown" : `${is_exact ? "" : "at least "}${formatCount(backlog)}`;
}

function renderConsumers() {
  $("consumers-card").hidden = !state.consumers.length;
  updateRows($("consumers"), state.consumers.map(consumer => [
    { text: consumer.name, className: "wide" },
    { text: consumer.table, label: "Table" },
    numberCell(formatBacklog(consumer), "Backlog"),
    numberCell(consumer.idle_us === null ? "unknown" : `${formatDuration(consumer.idle_us / 1e6)} ago`, "Last active"),
  ]));
}

async function refreshConsumers() {
  try {
    state.consumers = await get("api/consumers");
    setText($("consumers-note"), "");
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    state.consumers = state.consumers.map(consumer => ({ ...consumer, backlog: null, idle_us: null }));
    setText($("consumers-note"), `This list could not be refreshed: ${withPeriod(error.message)}`);
  }
  renderConsumers();
}
