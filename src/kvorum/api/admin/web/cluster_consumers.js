"use strict";
/* The section that lists the consumers and triggers. It is hidden if there are none. */

function formatBacklog({ backlog, is_exact }) {
  return backlog === null ? "unknown" : `${is_exact ? "" : "at least "}${formatCount(backlog)}`;
}

/* Only readers of a log, named trigger/NAME or feed/NAME, can miss changes. */
function lagCell({ name, lag_us, has_lost_changes }) {
  if (has_lost_changes) return numberCell("changes lost", "Lag", "bad");
  if (lag_us === null) return numberCell(/^(trigger|feed)\//.test(name) ? "unknown" : "–", "Lag");
  return numberCell(formatDuration(lag_us / 1e6), "Lag");
}

function deadLettersCell({ name, dead_letters }) {
  if (dead_letters === null) return numberCell(name.startsWith("trigger/") ? "unknown" : "–", "Dead letters");
  return numberCell(formatCount(dead_letters), "Dead letters", dead_letters ? "warn" : "");
}

function renderConsumers() {
  $("consumers-card").hidden = !state.consumers.length;
  updateRows($("consumers"), state.consumers.map(consumer => [
    { text: consumer.name, className: "wide" },
    { text: consumer.table, label: "Table" },
    numberCell(formatBacklog(consumer), "Backlog"),
    numberCell(consumer.idle_us === null ? "unknown" : `${formatDuration(consumer.idle_us / 1e6)} ago`, "Last active"),
    lagCell(consumer),
    deadLettersCell(consumer),
  ]));
}

async function refreshConsumers() {
  try {
    state.consumers = await get("api/consumers");
    setText($("consumers-note"), "");
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    state.consumers = state.consumers.map(consumer => ({ ...consumer, backlog: null, idle_us: null, lag_us: null, dead_letters: null }));
    setText($("consumers-note"), `This list could not be refreshed: ${withPeriod(error.message)}`);
  }
  renderConsumers();
}
