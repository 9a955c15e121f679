"use strict";
/* The section that lists the tables. */

const RESOLUTION_LABELS = {
  siblings: "keeps concurrent writes as siblings",
  lww: "last write wins",
  set: "sets (CRDT)",
  map: "maps (CRDT)",
  counter: "counters (CRDT)",
  atomic: "atomic (linearizable)",
};

function describeTable(table) {
  const parts = [table.isDynamoDb ? "DynamoDB table" : RESOLUTION_LABELS[table.resolution] ?? table.resolution];
  if (table.indexes) parts.push(plural(table.indexes, "index", "indexes"));
  // Atomic tables always use a majority, whatever their r and w are.
  if (table.resolution !== "atomic") parts.push(`r=${table.r}, w=${table.w}`);
  if (table.sloppy) parts.push("sloppy quorum");
  if (table.ttl_seconds) parts.push(`values expire after ${formatDuration(table.ttl_seconds)}`);
  for (const [name, value] of Object.entries(table.extra_options ?? {})) parts.push(`${name}=${value}`);
  if (table.limits.requests) parts.push(`limited to ${formatCount(table.limits.requests)} requests/s per node`);
  if (table.limits.bytes) parts.push(`limited to ${formatBytes(table.limits.bytes)}/s per node`);
  if (table.conflict) parts.push(`another table has the same name (this one has the id ${table.id})`);
  return parts.join("; ");
}

function describeAvailability(table) {
  const regions = Object.entries(state.overview.unavailable_tables)
    .filter(([, names]) => names.includes(table.name))
    .map(([region]) => region);
  return groupBy(regions, region => describeOutage(table.name, region))
    .map(([outage, names]) => hasRegions() ? `${outage} in ${formatNames(names)}` : outage)
    .join("; ");
}

function formatRecordCount({ records, about }) {
  return records === null ? NO_VALUE : `${about ? "about " : ""}${formatCount(records)}`;
}

function renderTables() {
  const tables = publicTables(state.tables).sort((one, other) => compareNames(one.name, other.name));
  const body = $("tables");
  updateRows(body, tables.map(table => [
    { className: "wide" },
    numberCell(formatRate(state.rates ? state.rates.byTable.get(table.storageName) ?? 0 : undefined), "Requests/s"),
    numberCell(formatRecordCount(table), "Records"),
    numberCell(table.record_bytes === null ? NO_VALUE : formatBytes(table.record_bytes), "Size"),
    { text: describeTable(table), className: `text wide ${table.conflict ? "bad" : "soft"}` },
  ]));
  tables.forEach((table, index) => {
    const header = body.children[index].firstChild;
    if (!header.firstChild) header.append(element("a"), element("span", "pill bad"));
    const [link, pill] = header.children;
    setText(link, table.name);
    link.href = `browse?table=${encodeURIComponent(table.name)}`;
    setText(pill, describeAvailability(table));
    pill.hidden = !pill.textContent;
  });
}
