"use strict";
/* The data of the cluster page, and the values that several of its sections derive from it. */

const state = {
  // The latest responses of the API.
  about: null,
  topology: null,
  overview: null,
  tables: [],
  consumers: [],
  // The request counters of the last few polls, and the rates computed from them.
  counterSnapshots: [],
  rates: null,
  // The names of the nodes whose details are expanded.
  expandedNodes: new Set(),
  // The newest event that the page shows.
  lastEvent: null,
  lastUpdateMs: 0,
  polls: 0,
  nextSlowDataPoll: 0,
};

/* The label and severity for each node state of the API. */
const NODE_STATES = {
  "up": { label: "up", severity: "good" },
  "joins": { label: "joining", severity: "busy" },
  "catches up": { label: "catching up", severity: "busy" },
  "has trouble": { label: "degraded", severity: "warn" },
  "takes no writes": { label: "refusing writes", severity: "bad" },
  "no answer": { label: "unreachable", severity: "bad" },
};

/* A member that has just joined can be in the topology before it is in the overview. */
const statusOf = member => state.overview.nodes[member.name] ?? { answers: false, state: "joins", problems: [] };
const needsAttention = node => ["warn", "bad"].includes(NODE_STATES[node.state].severity);
const isAvailable = member => statusOf(member).is_available;
/* Whether a network partition, which is reported separately, is the member's only fault. */
const isOnlyCutOff = member => statusOf(member).is_cut_off && statusOf(member).faults.length === 1;
const hasRegions = () => state.overview.regions.length > 0;

/* Whether the member's machine has other nodes. The names do not tell, because a machine that began as
   a single node has the name of that node. */
const sharesMachine = member =>
  state.topology.members.some(other => other.machine === member.machine && other.id !== member.id);

/* Returns the members as a list of { noun, name, member }. If all nodes of a machine are among them,
   they are one item, whose `member` is the first of these nodes. */
function mergeMachines(members) {
  const missing = new Map();
  for (const { machine } of state.topology.members) missing.set(machine, (missing.get(machine) ?? 0) + 1);
  for (const { machine } of members) missing.set(machine, missing.get(machine) - 1);
  const items = new Map();
  for (const member of members) {
    const isWhole = !missing.get(member.machine) && sharesMachine(member);
    const name = isWhole ? member.machine : member.name;
    if (!items.has(name)) items.set(name, { noun: isWhole ? "Machine" : "Node", name, member });
  }
  return [...items.values()];
}

/* The members in one state, with the nodes of a machine merged if all of them are in that state. */
const inState = (members, nodeState) => mergeMachines(members.filter(member => statusOf(member).state === nodeState));

/* The names of the regions in which no node responds. Such a region may be running normally behind
   a network partition, so the page does not report its nodes and replicas as failed. */
function unreachableRegions() {
  return new Set(state.overview.regions.filter(region => !region.answering).map(region => region.name));
}

/* Says which requests for an unavailable table are refused in a region. */
function describeOutage(table, region) {
  const { unreadable_tables: unreadable, unwritable_tables: unwritable } = state.overview;
  if (unreadable[region]?.includes(table)) return "unavailable for reads";
  return unwritable[region]?.includes(table) ? "unavailable for writes" : "unavailable";
}

/* Returns texts such as "eu and us" for the regions that respond to this page but not to each other. */
function disconnectedRegionPairs() {
  const unreachable = unreachableRegions();
  const pairs = state.overview.regions.flatMap(region =>
    region.unheard.filter(other => !unreachable.has(other)).map(other => [region.name, other].sort().join(" and ")));
  return [...new Set(pairs)];
}

/* Yields [partition number, owner ids] for every partition of every reachable region. The topology
   lists all partitions of the first region, then those of the second, and so on. */
function* reachablePartitions() {
  const { partitions } = state.topology;
  const { regions } = state.overview;
  const ringSize = partitions.length / (regions.length || 1);
  for (const [index, owners] of partitions.entries()) {
    if (regions[Math.floor(index / ringSize)]?.answering !== 0) yield [index % ringSize, owners];
  }
}

const RATE_WINDOW_POLLS = 5;

/* Computes requests per second over the last few polls. `state.rates` is null until there are two
   snapshots, so that the page can show a dash instead of a false zero. */
function updateRequestRates() {
  const { at_us: nowUs, nodes } = state.overview;
  const counters = new Map();
  for (const [name, node] of Object.entries(nodes)) {
    if (!node.answers) continue;
    const byTable = new Map();
    for (const [table, , refused, unknown, histogram] of node.operations) {
      const sums = byTable.get(table) ?? { total: 0, failed: 0 };
      sums.failed += refused + unknown;
      sums.total += histogram.reduce((sum, requests) => sum + requests, refused + unknown);
      byTable.set(table, sums);
    }
    counters.set(name, { uptimeUs: node.uptime_us, byTable });
  }
  state.counterSnapshots.push({ atUs: nowUs, counters });
  if (state.counterSnapshots.length > RATE_WINDOW_POLLS) state.counterSnapshots.shift();

  const oldest = state.counterSnapshots[0];
  const seconds = (nowUs - oldest.atUs) / 1e6;
  state.rates = seconds > 0 ? ratesBetween(oldest.counters, counters, seconds) : null;
}

function ratesBetween(earlier, later, seconds) {
  const rates = { byNode: new Map(), byTable: new Map(), total: 0, failed: 0 };
  for (const [name, now] of later) {
    const before = earlier.get(name);
    // The node was unreachable, or it has restarted and its counters are back at zero.
    if (!before || before.uptimeUs > now.uptimeUs) continue;
    let nodeRate = 0;
    for (const [table, sums] of now.byTable) {
      const previous = before.byTable.get(table) ?? { total: 0, failed: 0 };
      // The counters also start from zero when a table is dropped and created again.
      if (sums.total < previous.total) continue;
      const rate = (sums.total - previous.total) / seconds;
      nodeRate += rate;
      rates.byTable.set(table, (rates.byTable.get(table) ?? 0) + rate);
      rates.failed += Math.max(0, sums.failed - previous.failed) / seconds;
    }
    rates.byNode.set(name, nodeRate);
    rates.total += nodeRate;
  }
  return rates;
}
