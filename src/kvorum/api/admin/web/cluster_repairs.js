"use strict";
/* The sections about background repair and about the events in this node's log. */

const EVENTS_MAX = 200;
// The event fields that hold a member id, for which the page shows the name of the node.
const MEMBER_ID_FIELDS = ["member", "by"];
// The number of leaves in a node's Merkle trees, as in model/merkle.py.
const MERKLE_LEAVES = 65536;

/* The counters that the page shows once they are above zero. */
const REPAIR_COUNTERS = {
  hints_taken: "Hints stored for unavailable nodes",
  hints_handed: "Hints delivered",
  hints_refused: "Hints refused for lack of space",
  read_repairs: "Records sent by read repair",
  exchange_sent: "Records sent by anti-entropy",
  reaped_records: "Deleted and expired records removed",
  quarantined: "Corrupt records found",
  records_set_aside: "Stale records set aside",
};

function renderRepairs(repairs) {
  $("hints-table").hidden = !repairs.owed.length;
  updateRows($("hints"), repairs.owed.map(backlog => [
    { text: backlog.keeper },
    { text: backlog.owner },
    numberCell(formatCount(backlog.hints)),
    numberCell(formatBytes(backlog.bytes)),
    numberCell(formatDuration(backlog.oldest_us / 1e6)),
  ]));

  const pending = describePendingRepairs(repairs);
  updateList($("pending-repairs"), pending);
  const hints = `${plural(repairs.hints, "hint is", "hints are")} waiting for delivery`;
  // The backlog of an unreachable node is unknown, so the page then speaks only of hints.
  const allRespond = Object.values(state.overview.nodes).every(node => node.answers);
  const idle = allRespond ? "No backlog" : "No hints are waiting";
  setText($("repairs-summary"), repairs.hints ? hints : pending.length ? "In progress" : idle);

  // Replicas always differ while writes are in flight, so this is a note and not a backlog.
  setText($("anti-entropy"), repairs.differ.length
    ? "Anti-entropy is reconciling replicas that differed at the last comparison. " +
      "This is normal while clients are writing."
    : "");

  const totals = Object.assign({}, ...Object.values(repairs.work));
  const rows = Object.entries(REPAIR_COUNTERS)
    .filter(([counter]) => totals[counter])
    .map(([counter, label]) => [{ text: label, className: "text" }, numberCell(formatCount(totals[counter]))]);
  $("repair-counters-table").hidden = !rows.length;
  updateRows($("repair-counters"), rows);
}

function describePendingRepairs(repairs) {
  const sentences = [];
  if (repairs.owed_left_out) {
    sentences.push(`The table omits the hints of ${plural(repairs.owed_left_out, "more pair")} of nodes.`);
  }
  for (const [name, node] of Object.entries(repairs.to_do)) {
    const parts = [];
    if (node.partitions_not_ready) parts.push(`does not serve ${plural(node.partitions_not_ready, "partition")} yet`);
    if (node.partitions_behind) parts.push(`is catching up on ${plural(node.partitions_behind, "partition")}`);
    if (node.leaves_stale) {
      parts.push(`is rebuilding its Merkle trees (${100 - Math.ceil(100 * node.leaves_stale / MERKLE_LEAVES)}% done)`);
    }
    if (node.records_aside) parts.push(`has set aside ${plural(node.records_aside, "stale record")}`);
    if (parts.length) sentences.push(`Node ${name} ${formatNames(parts)}.`);
  }
  return sentences;
}

/* A node numbers its events from 1 again when it restarts. The page therefore also requests the
   last event that it knows. If the node no longer has that event, all of the node's events are new. */
async function loadNewEvents() {
  const known = state.lastEvent;
  if (known) {
    const [first, ...later] = await get("api/events", { after: known.number - 1 });
    if (first?.number === known.number && first.at_us === known.at_us) return later;
  }
  return get("api/events");
}

/* Events keep the names that they have in the log, so that users can look them up in the manual. */
function addEvents(events) {
  const list = $("events");
  const nodeNames = new Map(state.topology.members.map(member => [member.id, member.name]));
  for (const event of events.slice(-EVENTS_MAX)) {
    const fields = Object.entries(event.detail).map(([name, value]) =>
      `${name}: ${MEMBER_ID_FIELDS.includes(name) ? nodeNames.get(value) ?? value : value}`);
    const item = element("li");
    item.append(
      element("span", "soft", formatTime(event.at_us / 1000)),
      element("span", event.warning ? "warn" : "", event.name),
      element("span", "soft", fields.join(", ")),
    );
    list.prepend(item);
    state.lastEvent = event;
  }
  while (list.children.length > EVENTS_MAX) list.lastChild.remove();
  setText($("events-summary"), list.children.length ? `Node ${state.about.node}, newest first` : "No events yet");
}
