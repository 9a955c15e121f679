"use strict";
/* The sections about regions, nodes, and partitions with unavailable replicas. */

const NODE_COLUMNS = ["Address", "Requests/s", "Records", "Data", "Disk free", "Memory", "Partitions", "Uptime"];
// The name and the state come before these columns.
const NODE_TABLE_WIDTH = NODE_COLUMNS.length + 2;
const NODES_PER_TASK = 10;
const PARTITION_GROUPS_MAX = 8;
const PARTITION_NUMBERS_MAX = 12;

const compareNames = new Intl.Collator("en", { numeric: true }).compare;

function renderRegions() {
  const { regions } = state.overview;
  const ringSize = state.topology.partitions.length / regions.length;
  const completePartitions = region =>
    region.answering ? `${formatCount(region.partitions_whole)} of ${formatCount(ringSize)}` : NO_VALUE;
  $("regions-card").hidden = !regions.length;
  updateRows($("regions"), regions.map(region => [
    { text: region.name },
    { text: region.is_home ? "primary" : "secondary" },
    numberCell(`${region.answering} of ${region.nodes}`, "Nodes up", region.answering < region.nodes ? "bad" : ""),
    numberCell(completePartitions(region), "Complete"),
    numberCell(formatLag(region.behind_us), "Lag", isLagHigh(region) ? "warn" : ""),
    { text: describeRegion(region, ringSize), className: "text soft wide" },
  ]));
}

function describeRegion(region, ringSize) {
  if (!region.answering) return "Unreachable from this node.";
  const notes = [];
  if (region.unheard.length) {
    notes.push(`Cannot reach ${formatNames(region.unheard.map(name => `region ${name}`))}.`);
    notes.push(`The lag at the last contact was ${formatLag(region.last_lag_us)}.`);
  }
  if (region.partitions_whole < ringSize) notes.push(`Catching up: ${withPeriod(region.text)}`);
  return notes.join(" ");
}

/* Returns the members as a sorted list of { title, members }, with one group for each zone of each
   region, and within it for each machine that has several nodes. The title is empty if the cluster has
   none of these. */
function groupByLocation(members) {
  const hasZones = members.some(member => member.zone);
  const groups = new Map();
  for (const member of members) {
    const zone = member.zone ? `zone ${member.zone}` : "no zone";
    const isShared = sharesMachine(member);
    const parts = [
      hasRegions() && `region ${member.region}`,
      hasZones && !(isShared && member.zone === member.machine) && zone,
      isShared && `machine ${member.machine}`,
    ].filter(Boolean);
    const title = parts.join(", ").replace(/^./, first => first.toUpperCase());
    if (!groups.has(title)) groups.set(title, []);
    groups.get(title).push(member);
  }
  return [...groups]
    .sort(([one], [other]) => compareNames(one, other))
    .map(([title, group]) => ({ title, members: group.sort((one, other) => compareNames(one.name, other.name)) }));
}

/* The rows of the node table by node name, and the topology epoch for which they were created. */
const nodeTable = { epoch: null, rows: new Map(), partitionCounts: new Map() };

async function createNodeRows() {
  const { topology } = state;
  const counts = new Map();
  for (const owner of topology.partitions.flat()) counts.set(owner, (counts.get(owner) ?? 0) + 1);
  Object.assign(nodeTable, { epoch: topology.epoch, rows: new Map(), partitionCounts: counts });

  for (const body of [...$("nodes").tBodies]) body.remove();
  for (const { title, members } of groupByLocation(topology.members)) {
    const body = $("nodes").createTBody();
    if (title) {
      const header = element("th", "wide", title);
      Object.assign(header, { colSpan: NODE_TABLE_WIDTH, scope: "rowgroup" });
      body.appendChild(element("tr", "group")).append(header);
    }
    for (const member of members) {
      nodeTable.rows.set(member.name, createNodeRow(body, member));
      updateNodeRow(member);
      if (nodeTable.rows.size % NODES_PER_TASK === 0) await yieldToBrowser();
    }
  }
}

function createNodeRow(body, member) {
  const row = body.insertRow();
  row.dataset.node = member.name;
  const toggle = button(member.name, () => {
    if (!state.expandedNodes.delete(member.name)) state.expandedNodes.add(member.name);
    updateNodeRow(member);
  }, "link");
  const header = row.appendChild(element("th"));
  header.scope = "row";
  header.append(toggle);
  const pill = row.insertCell().appendChild(element("span", "pill"));

  const cells = {};
  for (const label of NODE_COLUMNS) {
    cells[label] = row.appendChild(element("td", ["Address", "Partitions"].includes(label) ? "" : "number"));
    cells[label].dataset.label = label;
  }
  cells.Address.className = "soft wide";
  const share = cells.Partitions.appendChild(element("div", "share"));
  const bar = share.appendChild(element("div", "bar"));
  const currentBar = bar.appendChild(element("i"));
  const catchingUpBar = bar.appendChild(element("i"));
  const partitionCount = share.appendChild(element("span"));

  const details = body.insertRow().appendChild(element("td", "text soft small wide"));
  details.colSpan = NODE_TABLE_WIDTH;
  return { toggle, pill, cells, currentBar, catchingUpBar, partitionCount, details };
}

function updateNodeRow(member) {
  const { toggle, pill, cells, currentBar, catchingUpBar, partitionCount, details } = nodeTable.rows.get(member.name);
  const node = statusOf(member);
  const gossip = state.overview.believes[member.name];

  const { label, severity } = NODE_STATES[node.state];
  const downFor = !node.answers && gossip?.belief === "dead" ? ` for ${formatDuration(gossip.for_us / 1e6)}` : "";
  pill.className = `pill ${severity}`;
  setText(pill, label + downFor + (member.state ? `, ${member.state}` : ""));

  setText(cells.Address, member.address);
  const values = !node.answers ? {} : {
    "Requests/s": formatRate(state.rates?.byNode.get(member.name)),
    "Records": formatCount(node.records),
    "Data": formatBytes(node.used_bytes),
    "Disk free": node.disk_free_bytes ? formatBytes(node.disk_free_bytes) : NO_VALUE,
    "Memory": node.memory_bytes ? formatBytes(node.memory_bytes) : NO_VALUE,
    "Uptime": formatDuration(node.uptime_us / 1e6),
  };
  for (const column of NODE_COLUMNS) {
    if (cells[column].className === "number") setText(cells[column], values[column] ?? "");
  }

  const owned = nodeTable.partitionCounts.get(member.id) ?? 0;
  const mostOwned = Math.max(...nodeTable.partitionCounts.values());
  const catchingUp = node.answers ? Math.min(node.partitions_behind, owned) : 0;
  const current = node.answers ? owned - catchingUp : 0;
  currentBar.style.width = `${100 * current / mostOwned}%`;
  catchingUpBar.style.width = `${100 * catchingUp / mostOwned}%`;
  setText(partitionCount, catchingUp ? `${formatCount(current)} of ${formatCount(owned)}` : formatCount(owned));

  const isExpanded = state.expandedNodes.has(member.name);
  toggle.setAttribute("aria-expanded", isExpanded);
  details.parentElement.hidden = !isExpanded;
  if (isExpanded) setText(details, describeNode(node, gossip, owned));
}

function renderNodesUnknown() {
  for (const { pill } of nodeTable.rows.values()) {
    pill.className = "pill unknown";
    setText(pill, "unknown");
  }
}

function describeNode(node, gossip, owned) {
  const facts = [`Owns ${plural(owned, "partition")}.`];
  if (node.answers) {
    if (node.partitions_led) facts.push(`Raft leader of ${plural(node.partitions_led, "partition")}.`);
    facts.push(`Runs ${node.software} with the ${node.engine} engine.`);
    facts.push(`Started ${plural(node.start_count, "time")} with this data.`);
    if (node.in_flight) facts.push(`${plural(node.in_flight, "request")} in progress.`);
    if (node.queued_bytes) facts.push(`${formatBytes(node.queued_bytes)} queued for other nodes.`);
    if (node.overlay_bytes) facts.push(`${formatBytes(node.overlay_bytes)} in the write buffer.`);
    const offsetMs = Math.abs(node.clock_offset_us) / 1000;
    if (offsetMs >= 1) facts.push(`Its clock differs from the other nodes' by ${Math.round(offsetMs)} ms.`);
  }
  if (gossip) facts.push(`Gossip state on node ${state.about.node}: ${gossip.belief}.`);
  if (node.problems.length) facts.push(`Status: ${withPeriod(node.problems.join("; "))}`);
  return facts.join(" ");
}

async function renderNodes() {
  const { members } = state.topology;
  const versions = new Set(members.map(statusOf).filter(node => node.answers).map(node =>
    `${node.software}, ${node.engine} engine${node.volatile ? " (data is not saved to disk)" : ""}`));
  setText($("software"), versions.size > 1 ? "The nodes run different versions or engines" : [...versions].join(""));

  if (nodeTable.epoch !== state.topology.epoch) return createNodeRows();
  for (const [index, member] of members.entries()) {
    updateNodeRow(member);
    if ((index + 1) % NODES_PER_TASK === 0) await yieldToBrowser();
  }
}

/* Lists the partitions that have unavailable replicas, grouped by the missing nodes and machines. */
function renderPartitions() {
  const members = state.topology.members.filter(member => !isAvailable(member));
  const merged = new Set(mergeMachines(members).filter(item => item.noun === "Machine").map(item => item.name));
  const unavailable = new Map(members.map(({ id, name, machine }) => [id, merged.has(machine) ? machine : name]));
  const groups = new Map();
  for (const [partition, owners] of reachablePartitions()) {
    const missing = owners.filter(owner => unavailable.has(owner)).map(owner => unavailable.get(owner));
    if (!missing.length) continue;
    const names = [...new Set(missing)].sort(compareNames).join(", ");
    if (!groups.has(names)) groups.set(names, { names, replicasLeft: owners.length - missing.length, partitions: [] });
    groups.get(names).partitions.push(partition);
  }
  const worst = [...groups.values()]
    .sort((one, other) => one.replicasLeft - other.replicasLeft || other.partitions.length - one.partitions.length)
    .slice(0, PARTITION_GROUPS_MAX);

  const firstNumbers = numbers =>
    numbers.slice(0, PARTITION_NUMBERS_MAX).join(", ") + (numbers.length > PARTITION_NUMBERS_MAX ? ", …" : "");
  $("partitions-card").hidden = !worst.length;
  updateRows($("partitions"), worst.map(({ names, replicasLeft, partitions }) => [
    { text: names, className: "wide" },
    numberCell(formatCount(partitions.length), "Partitions"),
    numberCell(String(replicasLeft), "Replicas left", replicasLeft ? "" : "bad"),
    { text: firstNumbers(partitions), className: "text soft wide" },
  ]));
}
