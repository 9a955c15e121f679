"use strict";
/* Shows one record of a native table, with its values and its replicas. See data_listing.js for the
   `view` argument. */

const CRDT_TYPES = ["map", "set", "counter"];
// The API returns only the beginning of longer values (VALUE_SHOWN_BYTES).
const VALUE_SHOWN_BYTES = 4096;
const REPLICA_VALUE_CHARACTERS = 60;

/* The label and severity for each replica state of the API. */
const REPLICA_STATES = {
  "current": { label: "up to date", severity: "good" },
  "nothing": { label: "no record", severity: "good" },
  "behind": { label: "out of date", severity: "warn" },
  "behind, holds nothing": { label: "record missing", severity: "warn" },
  "damaged": { label: "corrupt", severity: "warn" },
  "no answer": { label: "unreachable", severity: "bad" },
};
const DURABILITY_LABELS = {
  "yes": "on disk",
  "not yet": "not on disk yet",
  "never": "in memory only",
  "unknown": "durability unknown",
};

/* Returns the request parameters that identify a record. */
function recordQuery({ table, key, record }) {
  return { table: table.name, key: toBase64(key), sort_key: toBase64(record.sort_key), encoding: "base64" };
}

const editRecord = view => CRDT_TYPES.includes(view.table.resolution) ? editCrdt(view) : editValue(view);

function renderRecord(view) {
  const { table, record, item } = view;
  const { values } = record;
  item.replaceChildren();
  const sortKey = displayText(record.sort_key);
  if (sortKey) item.append(element("h3", "", sortKey));
  if (values.length > 1) {
    const text = `This record has ${values.length} siblings, which were written concurrently. ` +
      "All are kept until a write replaces them.";
    item.append(element("p", "warn small", text));
  }
  item.appendChild(element("div", "siblings")).append(...values.map(value => createValue(table, value)));
  if (record.read_only || table.readOnly) return;

  const editLabel = values.length > 1 ? "Merge" : values.length ? "Edit" : "Add a value";
  const buttons = item.appendChild(element("div", "row"));
  buttons.append(actionButton(editLabel, () => editRecord(view)));
  buttons.append(actionButton("Show replicas", () => showReplicas(view)));
  if (values.length) buttons.append(actionButton("Delete…", () => deleteRecord(view)));
  item.append(view.panel);
}

function createValue(table, value) {
  const notes = [plural(value.bytes, "byte") + (value.bytes > VALUE_SHOWN_BYTES ? " (truncated here)" : "")];
  if (value.content_type) notes.push(value.content_type);
  // Atomic tables store a Raft log index instead of the time of the write.
  if (table.resolution !== "atomic") notes.push(`written ${value.written_at.slice(0, 19)} UTC`);
  if (value.expires_at) notes.push(`expires in ${formatDuration(secondsUntil(value.expires_at))}`);
  return createValueBox(value.value, notes);
}

function createValueBox(bytes, notes) {
  const box = element("div");
  box.append(element("pre", "", formatValue(bytes)), element("p", "soft small", notes.filter(Boolean).join(", ")));
  return box;
}

async function showReplicas(view) {
  const { partition, verdict, replicas } = await request("api/explain", { query: recordQuery(view) });
  if (!await mayDiscardEdits(view.panel)) return;
  const table = element("table", "cards");
  for (const replica of replicas) {
    const { label, severity } = REPLICA_STATES[replica.state];
    const values = replica.values.map(value => {
      const text = value.deleted ? "(deleted)" : `${value.field ? `${value.field}: ` : ""}${displayText(value)}`;
      return text.slice(0, REPLICA_VALUE_CHARACTERS);
    });
    const row = table.insertRow();
    row.append(element("th", "", replica.node));
    row.insertCell().append(element("span", `pill ${severity}`, label));
    row.append(element("td", "text", values.join(" | ") || replica.text));
    row.append(element("td", "soft", values.length ? DURABILITY_LABELS[replica.durability] : ""));
  }
  view.panel.replaceChildren(element("p", "soft small", `Partition ${partition}: ${withPeriod(verdict)}`), table);
}
