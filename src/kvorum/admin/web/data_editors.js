"use strict";
/* Edits records and DynamoDB items, and deletes records. See data_records.js for the `view` argument. */

const CRDT_TYPES = ["map", "set", "counter"];

function labelled(text, field) {
  const label = element("label", "", text);
  label.append(field);
  return label;
}

/* Opens an editor in the record's panel. When the form is submitted, `save` sends the write, unless
   `isEdited` returns false. `reload` then shows the result. */
function openEditor(view, { label, textarea, fields = [], saveLabel = "Save", isEdited, save, reload = reloadRecord }) {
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
      if (!isEdited()) {
        setText($("records-status"), "Nothing was changed, so nothing was written.");
        return close();
      }
      saveButton.disabled = true;
      const { acks } = await save().finally(() => { saveButton.disabled = false; });
      const nodes = acks?.map(ack => `${ack.node} (${ack.level})`).join(", ");
      try {
        await reload(view);
      } finally {
        setText($("records-status"), nodes ? `Saved. Acknowledged by ${nodes}.` : "Saved.");
      }
    });
  });
  textarea.spellcheck = false;
  setText($("records-status"), "");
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
  const { values, context } = await request("api/editable", { query });

  const textarea = element("textarea");
  const encoding = element("select");
  encoding.append(...Object.keys(VALUE_ENCODINGS).map(name => new Option(name)));
  const placeholder = values.length ? "never expires" : "table default";
  const ttl = Object.assign(element("input"), { type: "number", min: 1, placeholder });
  // The value that is being edited, and what the fields showed for it.
  let original, shown;
  const show = value => {
    encoding.value = losslessEncoding(value);
    textarea.value = VALUE_ENCODINGS[encoding.value].show(value.text ?? value.base64);
  };
  const loadValue = index => {
    original = values[index] ?? { value: { text: "" }, content_type: "" };
    show(original.value);
    ttl.value = original.expiry_us ? secondsUntilUnixMs(original.expiry_us / 1000) : "";
    shown = { text: textarea.value, encoding: encoding.value, ttl: ttl.value };
  };
  const combineLines = () => {
    const lines = values.flatMap(({ value }) => value.text.split(/\r?\n/));
    const lineEnd = values.some(({ value }) => value.text.includes("\r\n")) ? "\r\n" : "\n";
    show({ text: [...new Set(lines)].join(lineEnd) });
  };
  const lifetime = () => {
    if (ttl.value === shown.ttl) return { expiry_us: original.expiry_us };
    return ttl.value ? { ttl_seconds: Number(ttl.value) } : { expiry_us: 0 };
  };
  loadValue(values.length - 1);

  const form = openEditor(view, {
    label: "Value",
    textarea,
    fields: [labelled("Encoding", encoding), labelled("Time to live in seconds", ttl)],
    saveLabel: values.length > 1 ? `Replace ${values.length} siblings` : "Save",
    isEdited: () => values.length !== 1 ||
      textarea.value !== shown.text || encoding.value !== shown.encoding || ttl.value !== shown.ttl,
    save: () => sendWrite("api/key", {
      table: query.table,
      key: query.key,
      sort_key: query.sort_key,
      key_encoding: "base64",
      value: VALUE_ENCODINGS[encoding.value].read(textarea.value),
      value_encoding: VALUE_ENCODINGS[encoding.value].sentAs,
      context,
      content_type: original.content_type,
      ...lifetime(),
    }),
  });
  if (values.length > 1) {
    const choices = element("div", "row");
    choices.append(...values.map((_, index) => button(`Use value ${index + 1}`, () => loadValue(index))));
    if (values.every(({ value }) => "text" in value)) {
      choices.append(button("Combine the lines of all values", combineLines));
    }
    form.prepend(choices);
  }
}

/* Edits a map, set or counter as JSON. The node applies only the difference between the old and
   the new JSON, so that concurrent changes by other clients are kept. The page never parses the
   JSON, because JavaScript would round large numbers. */
async function editCrdt(view) {
  const query = recordQuery(view);
  const { text: before } = await request("api/editable", { query });
  const textarea = element("textarea");
  textarea.value = before;
  openEditor(view, {
    label: `The ${view.table.resolution} as JSON`,
    textarea,
    isEdited: () => textarea.value !== before,
    save: () => sendWrite("api/elements", { ...query, before, after: textarea.value }),
  });
}

/* Edits an item as DynamoDB JSON. The node writes only the attributes that have changed. */
async function editItem(view) {
  const { text: before } = await request("api/editable", { query: recordQuery(view) });
  const textarea = element("textarea");
  textarea.value = before;
  openEditor(view, {
    label: "The item as DynamoDB JSON",
    textarea,
    isEdited: () => textarea.value !== before,
    save: () => sendWrite("api/item", { table: view.table.name, before, after: textarea.value }),
    reload: () => loadRecords({ append: false }),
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
