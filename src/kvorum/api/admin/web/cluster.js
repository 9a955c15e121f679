"use strict";
/* The cluster page: polls the node that served it, and renders the sections.

   The admin port serves the files cluster_*.js in front of this one, as a single script (see
   SCRIPT_PARTS in routes.py). */

const POLL_INTERVAL_MS = 1000;
const HIDDEN_POLL_INTERVAL_MS = 5000;
const POLL_TIMEOUT_MS = 4000;
// The tables, the consumers and the history are more expensive for the cluster, and change more slowly.
const SLOW_DATA_EVERY_POLLS = 10;
const NODE_LINKS_MAX = 4;

const get = (path, query) => request(path, { query, timeoutMs: POLL_TIMEOUT_MS });

async function poll() {
  state.about ??= await get("api/about");
  const overview = await get("api/overview");
  if (state.topology?.epoch !== overview.topology_epoch) state.topology = await get("api/topology");
  state.overview = overview;
  state.lastUpdateMs = Date.now();
  const includesSlowData = ++state.polls >= state.nextSlowDataPoll;

  // Each step is a separate task, so that the page stays responsive with a hundred nodes.
  const steps = [updateRequestRates, renderSummary, renderActions, renderRegions, renderNodes, renderPartitions];
  for (const step of steps) {
    await yieldToBrowser();
    await step();
  }
  if (includesSlowData) await loadTables();
  renderTables();
  if (includesSlowData) {
    addHistory(await get("api/history", { after: latestSampleMs() * 1000 }));
    renderCharts();
    // This is not reached if the request fails, so the next poll tries again.
    state.nextSlowDataPoll = state.polls + SLOW_DATA_EVERY_POLLS;
  }
  renderRepairs(await get("api/repairs"));
  addEvents(await loadNewEvents());
  // This comes last, because the nodes can take a second to count the backlogs.
  if (includesSlowData) await refreshConsumers();
}

/* Listing the tables can fail during an outage, when the rest of the page matters most. */
async function loadTables() {
  try {
    state.tables = await get("api/tables");
    setText($("tables-note"), "");
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    setText($("tables-note"), `This list could not be refreshed: ${withPeriod(error.message)}`);
  }
}

function describePollError(error) {
  const node = state.about ? `Node ${state.about.node}` : "The node";
  const age = state.lastUpdateMs ? ` The data below is from ${formatTime(state.lastUpdateMs)}.` : "";
  if (!(error instanceof RequestError)) {
    return `This page failed to display the cluster: ${withPeriod(error.message)} Reload it, or use kvorum status.`;
  }
  if (error.responded) return `${node} returned an error: ${withPeriod(error.message)}${age}`;
  const problem = error.code === "timeout" ? "is not responding" : "is unreachable";
  return `${node} ${problem}.${age} Open the admin page of another node to see the current state.`;
}

/* Links to the admin pages of other nodes. Other machines come first, because this one may be down. */
function createNodeLinks() {
  const members = state.overview ? state.topology.members : [];
  const own = members.find(member => member.name === state.about.node);
  const sharesOwnMachine = member => member.machine === own?.machine;
  return members
    .filter(member => member !== own && statusOf(member).admin_address)
    .sort((one, other) => sharesOwnMachine(one) - sharesOwnMachine(other))
    .slice(0, NODE_LINKS_MAX)
    .map(member => {
      const href = `${location.protocol}//${statusOf(member).admin_address}/`;
      return Object.assign(element("a", "", `Node ${member.name}`), { href });
    });
}

/* An unchanged message is left alone, so that its links keep the focus. */
function renderPollError(problem) {
  const banner = $("poll-error");
  if ((banner.firstChild?.textContent ?? "") !== problem) banner.replaceChildren(...problem ? [problem, ...createNodeLinks()] : []);
  banner.hidden = !problem;
  document.body.classList.toggle("stale", Boolean(problem));
}

async function pollForever() {
  for (;;) {
    let problem = "";
    try {
      await poll();
    } catch (error) {
      if (!(error instanceof RequestError)) console.error(error);
      problem = describePollError(error);
      renderSummaryUnknown();
      renderNodesUnknown();
    }
    renderPollError(problem);
    await new Promise(resolve => setTimeout(resolve, document.hidden ? HIDDEN_POLL_INTERVAL_MS : POLL_INTERVAL_MS));
  }
}

new ResizeObserver(renderCharts).observe($("rate-chart"));
pollForever();
