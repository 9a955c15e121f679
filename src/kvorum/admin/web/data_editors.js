"use strict";
/* Edits and deletes records of native tables. See data_records.js for the `view` argument. */

const EMPTY_CRDTS = { map: {}, set: [], counter: 0 };

function labelled(text, field) {
  const label = element("label", "", text);
  label.append(field);
  return label;
}

/* Opens an editor in the record's panel. `save` sends the write when the form is submitted. */
function openEditor(view, { label, textarea, fields = [], saveLabel = "Save", save }) {
  const close = () => view.panel.replaceChildren();
  const saveButton = element("button", "main", saveLabel);
  const form = element("form", "editor");
  form.append(labelled(label, textarea));
  form.appendChild(element("div", "row")).append(...fields, saveButton, button("Cancel", close));
  form.addEventListener("keydown", event => {
    if (event.key === "Escape") close();
  });
  form.addEventListener("submit", event => {
    event.preventDefault();
    reportErrors(async () => {
      saveButton.disabled = true;
      try {
        const { acks } = await save();
        const nodes = acks.map(ack => `${ack.node} (${ack.level})`);
        setText($("records-status"), `Saved. Acknowledged by ${nodes.join(", ")}.`);
      } finally {
        saveButton.disabled = false;
      }
      await reloadRecord(view);
    });
  });
  textarea.spellcheck = false;
  view.panel.replaceChildren(form);
  textarea.focus();
  return form;
}

/* Sends a write. If it fails, the error says whether the write may have been applied anyway. */
async function sendWrite(path, body) {
  try {
    return await request(path, { body });
  } catch (error) {
    if (!error.responded || ["outcome_unknown", "failed"].includes(error.code)) {
      const advice = "The change may or may not have been applied. Reload the record to check.";
      throw new Error(`${advice} Cause: ${error.message}`);
    }
    throw new Error(`The change was not applied: ${error.message}`);
  }
}

/* Reads the complete record, and writes with the context of that read. The write therefore replaces
   exactly the values that the user saw, and keeps any that other clients write in the meantime. */
async function editValue(view) {
  const query = recordQuery(view);
  const { values, siblings, context } = await request("api/key", { query });
  const versions = siblings.filter(sibling => !sibling.deleted);

  const textarea = element("textarea");
  const encoding = element("select");
  encoding.append(...["text", "hex", "base64"].map(name => new Option(name)));
  const ttl = Object.assign(element("input"), { type: "number", min: 1, placeholder: "table default" });
  let contentType = "";
  const loadValue = index => {
    const value = values[index] ?? { text: "" };
    const version = versions[index];
    textarea.value = value.text ?? value.base64;
    encoding.value = "text" in value ? "text" : "base64";
    ttl.value = version?.expires_at ? secondsUntil(version.expires_at) : "";
    contentType = version?.content_type ?? "";
  };
  const combineLines = () => {
    textarea.value = [...new Set(values.flatMap(value => (value.text ?? "").split("\n")))].join("\n");
    encoding.value = "text";
  };
  loadValue(values.length - 1);

  const form = openEditor(view, {
    label: "Value",
    textarea,
    fields: [labelled("Encoding", encoding), labelled("Time to live in seconds", ttl)],
    saveLabel: values.length > 1 ? `Replace ${values.length} siblings` : "Save",
    save: () => sendWrite("api/key", {
      table: query.table,
      key: query.key,
      sort_key: query.sort_key,
      key_encoding: "base64",
      value: textarea.value,
      value_encoding: encoding.value,
      context,
      content_type: contentType,
      ttl_seconds: ttl.value ? Number(ttl.value) : null,
    }),
  });
  if (values.length > 1) {
    const choices = element("div", "row");
    choices.append(...values.map((_, index) => button(`Use value ${index + 1}`, () => loadValue(index))));
    choices.append(button("Combine the lines of all values", combineLines));
    form.prepend(choices);
  }
}

/* Edits a map, set or counter as JSON. The node applies only the difference between the old and
   the new JSON, so that concurrent changes by other clients are kept. */
async function editCrdt(view) {
  const query = recordQuery(view);
  const type = view.table.resolution;
  const { elements = EMPTY_CRDTS[type] } = await request("api/key", { query });
  const before = type === "counter" ? [elements].flat()[0] ?? 0 : elements;
  const textarea = element("textarea");
  textarea.value = JSON.stringify(before, null, 2);
  openEditor(view, {
    label: `The ${type} as JSON`,
    textarea,
    save: () => sendWrite("api/elements", { ...query, before, after: JSON.parse(textarea.value) }),
  });
}

async function deleteRecord(view) {
  const sortKey = displayText(view.record.sort_key);
  const name = `"${displayText(view.key)}"${sortKey && ` with the sort key "${sortKey}"`}`;
  setText($("confirm-delete-text"), `The values shown for the key ${name} will be deleted. This cannot be undone.`);
  const dialog = $("confirm-delete");
  dialog.returnValue = "no";
  dialog.showModal();
  await new Promise(resolve => dialog.addEventListener("close", resolve, { once: true }));
  if (dialog.returnValue !== "yes") return;

  await sendWrite("api/delete", { ...recordQuery(view), context: view.record.context });
  view.item.remove();
  setText($("records-status"), `Deleted ${name}.`);
}
