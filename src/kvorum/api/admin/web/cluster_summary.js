"use strict";
/* The summary at the top of the cluster page: the overall health, a headline, and the last backup.

   Each check returns findings of the form { severity, text }. The headline lists the findings, the
   most severe first. */

const HEALTH_LABELS = { good: "Healthy", warn: "Warning", bad: "Outage", unknown: "Unknown" };
const SEVERITY_ORDER = ["bad", "warn", "good"];
// The normal lag is about half a second plus the round trip between the regions.
const LAG_WARNING_US = 10e6;
// The alert KvorumRequestsFail uses the same share.
const FAILED_SHARE_WARNING = 0.01;

const finding = (severity, text) => ({ severity, text });
const isLagHigh = region => region.behind_us < 0 || region.behind_us >= LAG_WARNING_US;

function checkTables() {
  return Object.entries(state.overview.unavailable_tables).flatMap(([region, tables]) => {
    const where = hasRegions() ? ` in region ${region}` : "";
    return groupBy(tables, table => describeOutage(table, region))
      .map(([outage, names]) => finding("bad", `${subject("Table", names)} ${outage}${where}.`));
  });
}

function checkNodes() {
  const regions = unreachableRegions();
  const members = state.topology.members.filter(member => !regions.has(member.region) && !isOnlyCutOff(member));
  const findings = regions.size ? [finding("warn", `${subject("Region", [...regions])} unreachable.`)] : [];
  for (const nodeState of ["no answer", "takes no writes", "has trouble"]) {
    const items = inState(members, nodeState);
    for (const noun of ["Machine", "Node"]) {
      const names = items.filter(item => item.noun === noun).map(item => item.name);
      if (names.length) findings.push(finding("warn", `${subject(noun, names)} ${NODE_STATES[nodeState].label}.`));
    }
  }
  return findings;
}

/* The beginning of the headline of a healthy cluster. A joining node may not respond yet. */
function describeNodesUp() {
  const { members } = state.topology;
  const up = members.filter(member => statusOf(member).answers).length;
  if (up < members.length) return `${up} of ${members.length} nodes are up.`;
  const machines = new Set(members.map(member => member.machine)).size;
  if (machines < up) return `All ${up} nodes on ${plural(machines, "machine")} are up.`;
  return up === 1 ? "The node is up." : `All ${up} nodes are up.`;
}

function checkRegionLinks() {
  return disconnectedRegionPairs().map(pair => finding("warn", `Regions ${pair} cannot reach each other.`));
}

function checkMachineLinks() {
  return state.overview.network_partitions.map(sentence => finding("warn", `${sentence}.`));
}

function checkReplicationLag() {
  const { regions } = state.overview;
  if (!regions.length) return [];
  const lagging = regions.filter(isLagHigh);
  if (!lagging.length) {
    return [finding("good", `Replication lag is ${formatLag(Math.max(...regions.map(region => region.behind_us)))}.`)];
  }
  const lags = lagging.map(region => `${formatLag(region.behind_us)} in region ${region.name}`);
  return [finding("warn", `Replication lag is ${formatNames(lags)}.`)];
}

function checkNodeCount() {
  if (!state.overview.margin.lacking) return [];
  return [finding("warn", `There are too few nodes for the replication factor of ${state.topology.n}.`)];
}

function checkCrowding() {
  const count = state.overview.partitions_sharing_machine;
  return count ? [finding("warn", `Replicas share a machine in ${plural(count, "partition")}.`)] : [];
}

function checkFailedRequests() {
  const share = state.rates?.total ? state.rates.failed / state.rates.total : 0;
  return share > FAILED_SHARE_WARNING ? [finding("warn", `${Math.round(100 * share)}% of requests are failing.`)] : [];
}

/* Backup times are compared with the node's clock, because the browser's clock may be wrong. */
const nodeTimeSeconds = () => state.overview.at_us / 1e6;
const isBackupOverdue = backup => backup.ended > 0 && nodeTimeSeconds() > backup.due;

function checkBackup() {
  const { backup, restorable } = state.overview;
  if (restorable && nodeTimeSeconds() > restorable.due) {
    return [finding("warn", "The continuous backup cannot restore recent writes.")];
  }
  if (backup.incomplete_ended) return [finding("warn", "The last backup is incomplete.")];
  return isBackupOverdue(backup) ? [finding("warn", "A backup is overdue.")] : [];
}

function describeRestorable(restorable) {
  if (!restorable) return "";
  if (!restorable.latest) return " Latest restorable time: none yet.";
  const time = new Date(restorable.latest * 1000).toISOString().slice(0, 19).replace("T", " ");
  const age = formatDuration(Math.max(0, nodeTimeSeconds() - restorable.latest));
  return ` Latest restorable time: ${time} UTC (${age} ago).`;
}

function describeBackup(backup) {
  const ago = seconds => `${formatDuration(Math.max(0, nodeTimeSeconds() - seconds))} ago`;
  const overdue = isBackupOverdue(backup) ? " (the next one is overdue)" : "";
  const complete = backup.ended ? ago(backup.ended) + overdue : "never";
  if (!backup.incomplete_ended) return `Last backup: ${complete}.`;
  const regions = backup.missing_regions;
  const missing = regions.length ? ` It may lack writes from ${formatNames(regions)}.` : "";
  return `Last backup: ${ago(backup.incomplete_ended)}, incomplete.${missing} Last complete backup: ${complete}.`;
}

function describeReplicas() {
  const available = new Set(state.topology.members.filter(isAvailable).map(member => member.id));
  let fewest = Infinity;
  let most = 0;
  for (const [, owners] of reachablePartitions()) {
    fewest = Math.min(fewest, owners.filter(owner => available.has(owner)).length);
    most = Math.max(most, owners.length);
  }
  if (!most) return "";
  const where = unreachableRegions().size ? " in each reachable region" : hasRegions() ? " in each region" : "";
  if (fewest < most) return `Some partitions have ${fewest} of ${plural(most, "replica")} available.`;
  // A replica that accepts writes may still be unable to vote, for example just after a restart.
  if (checkTables().length) return "";
  return `Every partition has ${plural(most, "replica")} available${where}.`;
}

/* The sentences below the headline, which give causes and consequences. */
function summaryDetails() {
  const { outages, margin, moves } = state.overview;
  const isRebalancing = moves.joining.length || moves.leaving.length || moves.coming || moves.kept;
  const details = [
    // The label beside the headline already says "Outage".
    ...outages.map(outage => outage.replace(/^Outage: atomic/, "Atomic")),
    `${describeReplicas()} ${margin.text}`.trim(),
    isRebalancing ? `Rebalancing: ${withPeriod(moves.text)}` : "",
  ];
  return details.filter(Boolean);
}

const CHECKS = [
  checkTables, checkNodes, checkRegionLinks, checkMachineLinks, checkNodeCount, checkCrowding, checkReplicationLag,
  checkFailedRequests, checkBackup,
];

function renderHealth(severity) {
  $("summary").dataset.severity = severity;
  $("health").className = `pill ${severity}`;
  setText($("health"), HEALTH_LABELS[severity]);
  document.title = `${severity === "good" ? "" : "⚠ "}kvorum${state.about ? `: ${state.about.node}` : ""}`;
}

function renderSummaryUnknown() {
  renderHealth("unknown");
  setText($("headline"), "The current state of the cluster is unknown.");
  updateList($("summary-details"), []);
}

function renderSummary() {
  const findings = CHECKS.flatMap(check => check());
  if (findings.every(({ severity }) => severity === "good")) findings.unshift(finding("good", describeNodesUp()));
  findings.sort((one, other) => SEVERITY_ORDER.indexOf(one.severity) - SEVERITY_ORDER.indexOf(other.severity));

  renderHealth(findings[0].severity);
  setText($("headline"), findings.map(({ text }) => text).join(" "));
  updateList($("summary-details"), summaryDetails());
  setText($("backup"), describeBackup(state.overview.backup) + describeRestorable(state.overview.restorable));
  $("backup").className = checkBackup().length ? "warn" : "soft";
  setText($("source"), `Cluster ${state.topology.cluster}, seen from node ${state.about.node}`);
}
