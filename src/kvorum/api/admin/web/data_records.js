"use strict";
/* Shows one record of a native table, with its values and its replicas.

   The functions here and in data_editors.js take a `view`: { table, key, record, item, panel }.
   `item` is the record's list item, and `panel` is the area in it for an editor or the replicas.
   The view of a DynamoDB item has the `selection` that it belongs to instead of a list item. */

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

const isOnScreen = view => view.item ? view.item.isConnected : view.selection === state.selection;

/* Returns the request parameters that identify a record. */
function recordQuery({ table, key, record }) {
  return { table: table.name, key: toBase64(key), sort_key: toBase64(record.sort_key), encoding: "base64" };
}

function createRecordItem(table, key, record) {
  const { values } = record;
  const item = element("li");
  const view = { table, key, record, item, panel: element("div") };
  const sortKey = displayText(record.sort_key);
  if (sortKey) item.append(element("h3", "", sortKey));
  if (values.length > 1) {
    const text = `This record has ${values.length} siblings, which were written concurrently. ` +
      "All are kept until a write replaces them.";
    item.append(element("p", "warn small", text));
  }
  item.appendChild(element("div", "siblings")).append(...values.map(value => createValue(table, value)));
  if (record.read_only || table.readOnly) return item;

  const actionButton = (text, action) => button(text, () => reportErrors(() => action(view)));
  const editLabel = values.length > 1 ? "Merge" : values.length ? "Edit" : "Add a value";
  const buttons = item.appendChild(element("div", "row"));
  buttons.append(actionButton(editLabel, CRDT_TYPES.includes(table.resolution) ? editCrdt : editValue));
  buttons.append(actionButton("Show replicas", showReplicas));
  if (values.length) buttons.append(actionButton("Delete…", deleteRecord));
  item.append(view.panel);
  return item;
}

function createValue(table, value) {
  const notes = [plural(value.bytes, "byte") + (value.bytes > VALUE_SHOWN_BYTES ? " (truncated here)" : "")];
  if (value.content_type) notes.push(value.content_type);
  // Atomic tables store a Raft log index instead of the time of the write.
  if (table.resolution !== "atomic") notes.push(`written ${value.written_at.slice(0, 19)} UTC`);
  if (value.expires_at) notes.push(`expires in ${formatDuration(secondsUntil(value.expires_at))}`);
  const box = element("div");
  box.append(element("pre", "", formatValue(value.value)), element("p", "soft small", notes.join(", ")));
  return box;
}

/* Returns the current state of a record, or undefined if it has no value. */
async function readRecord({ table, key, record }) {
  const end = nextSortKey(record.sort_key);
  const query = { table: table.name, key: toBase64(key), encoding: "base64", end, limit: 1 };
  const start = toBase64(record.sort_key);
  const { records } = await request("api/records", { query: start ? { ...query, start } : query });
  return records[0];
}

/* Reads a record again and replaces its list item. Returns the new item. */
async function reloadRecord(view) {
  const record = await readRecord(view) ?? { sort_key: view.record.sort_key, values: [] };
  const replacement = createRecordItem(view.table, view.key, record);
  view.item.replaceWith(replacement);
  return replacement;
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
