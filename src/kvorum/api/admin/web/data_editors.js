"use strict";
/* Edits records and DynamoDB items, and deletes records. See data_records.js for the `view` argument. */

const CRDT_TYPES = ["map", "set", "counter"];

function labelled(text, field) {
  const label = element("label", "", text);
  label.append(field);
  return label;
}

const readEditable = view => request("api/editable", { query: recordQuery(view) });

/* Reads the record for a new editor. Returns null if the user keeps the panel's unsaved edit, or
   has left the record during the read. */
async function readForEditor(view) {
  const editable = await readEditable(view);
  return isOnScreen(view) && await mayDiscardEdits(view.panel) ? editable : null;
}

/* Opens an editor in the record's panel. When the form is submitted, `check` goes to confirmChanges,
   and `save` sends the write for the state that it returns. `reload` then shows the result.
   Without input from the user, nothing is written unless `savesWithoutInput` is set. */
function openEditor(view, options) {
  const { label, textarea, fields = [], saveLabel = "Save", hasInput, savesWithoutInput, check, save } = options;
  const form = element("form", "editor");
  editors.set(form, { view, hasInput });
  const close = async () => {
    if (await mayDiscardEdits(view.panel)) form.remove();
  };
  const submit = async () => {
    const current = await confirmChanges(view, { ...check, read: () => readEditable(view), action: "Save anyway" });
    if (!current || !form.isConnected) return;
    const { acks } = await save(current);
    const nodes = acks?.map(ack => `${ack.node} (${ack.level})`).join(", ");
    form.remove();
    try {
      if (isOnScreen(view)) await (options.reload ?? reloadRecord)(view);
    } finally {
      setText($("records-status"), `Saved ${recordName(view)}.${nodes ? ` Acknowledged by ${nodes}.` : ""}`);
    }
  };
  form.append(element("h3", "", `Editing ${recordName(view)}`), labelled(label, textarea));
  form.appendChild(element("div", "row")).append(...fields, element("button", "main", saveLabel), button("Cancel", close));
  form.addEventListener("keydown", event => {
    if (event.key !== "Escape") return;
    event.preventDefault();  // The same key press would otherwise cancel the question.
    close();
  });
  form.addEventListener("submit", event => {
    event.preventDefault();
    reportErrors(async () => {
      if (!hasInput() && !savesWithoutInput) {
        setText($("records-status"), "Nothing was changed, so nothing was written.");
        return form.remove();
      }
      form.inert = true;  // Text that is typed during the write would be lost.
      await submit().finally(() => {
        form.inert = false;
        textarea.focus();
      });
    });
  });
  textarea.spellcheck = false;
  setText($("records-status"), "");
  view.panel.replaceChildren(form);
  textarea.focus();
  return form;
}

/* Sends a write. If it fails, the error says whether the write may have been applied anyway. */
async function sendWrite(view, path, body) {
  try {
    return await request(path, { body });
  } catch (error) {
    const change = `The change of ${recordName(view)}`;
    if (!error.responded || ["outcome_unknown", "failed"].includes(error.code)) {
      throw new Error(`${change} may or may not have been applied. Reload the record to check. Cause: ${error.message}`);
    }
    throw new Error(`${change} was not applied: ${error.message}`);
  }
}

/* Edits a complete value. The write has the context of the values that the user saw, either in the
   editor or in the warning about a change. */
async function editValue(view) {
  const seen = await readForEditor(view);
  if (!seen) return;
  const { values } = seen;
  const query = recordQuery(view);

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
  const entered = () => JSON.stringify([textarea.value, encoding.value, ttl.value]);
  loadValue(values.length - 1);
  const initial = entered();

  const form = openEditor(view, {
    label: "Value",
    textarea,
    fields: [labelled("Encoding", encoding), labelled("Time to live in seconds", ttl)],
    saveLabel: values.length > 1 ? `Replace ${values.length} siblings` : "Save",
    hasInput: () => entered() !== initial,
    savesWithoutInput: values.length !== 1,
    check: {
      seen,
      identify: state => state.values,
      textsOf: state => state.values.map(({ value }) => displayText(value)),
      effect: "Saving replaces the other change with your value.",
    },
    save: ({ context }) => sendWrite(view, "api/key", {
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
    // A choice overwrites the fields, so it asks first if the user has typed since the last choice.
    let chosen = initial;
    const choice = (text, fill) => button(text, async () => {
      if (entered() !== chosen && !await mayDiscardEdits(view.panel)) return;
      fill();
      chosen = entered();
    });
    const choices = element("div", "row");
    choices.append(...values.map((_, index) => choice(`Use value ${index + 1}`, () => loadValue(index))));
    if (values.every(({ value }) => "text" in value)) {
      choices.append(choice("Combine the lines of all values", combineLines));
    }
    form.firstChild.after(choices);
  }
}

/* Edits a record as JSON. The node applies only the difference between the old and the new JSON, so
   that concurrent changes by other clients are kept. The page never parses the JSON, because
   JavaScript would round large numbers. */
async function editJson(view, { label, effect, path, target, reload }) {
  const seen = await readForEditor(view);
  if (!seen) return;
  const textarea = element("textarea");
  textarea.value = seen.text;
  openEditor(view, {
    label,
    textarea,
    hasInput: () => textarea.value !== seen.text,
    check: { seen, identify: state => state.text, textsOf: state => [state.text], effect, warningsMax: 1 },
    save: () => sendWrite(view, path, { ...target, before: seen.text, after: textarea.value }),
    reload,
  });
}

function editCrdt(view) {
  const { resolution } = view.table;
  const effect = resolution === "counter"
    ? "Saving adds the difference between the number that you opened and the number that you entered."
    : "Saving writes the elements that you edited, and keeps all others as they are now.";
  return editJson(view, { label: `The ${resolution} as JSON`, effect, path: "api/elements", target: recordQuery(view) });
}

function editItem(view) {
  return editJson(view, {
    label: "The item as DynamoDB JSON",
    effect: "Saving writes only the attributes that you edited, and fails if one of those has changed.",
    path: "api/item",
    target: { table: view.table.name },
    reload: () => loadRecords({ append: false }),
  });
}

async function deleteRecord(view) {
  const paragraphs = [`${recordName(view)} will be deleted. This cannot be undone.`];
  if (unsavedEdits(view.item).length) paragraphs.push("Your unsaved edit of it will be discarded.");
  if (!await confirmAction({ title: "Delete this record?", paragraphs, action: "Delete" })) return;

  const current = await confirmChanges(view, {
    seen: view.record,
    read: async () => await readRecord(view) ?? { values: [] },
    // The context reveals a change beyond the beginning of a long value.
    identify: record => [record.context, record.values],
    textsOf: record => record.values.map(({ value }) => displayText(value)),
    effect: "Deleting removes whatever it contains now.",
    action: "Delete anyway",
  });
  if (!current) {
    if (isOnScreen(view) && !unsavedEdits(view.item).length) await reloadRecord(view);
    return;
  }
  const exists = current.values.length > 0;
  if (exists) await sendWrite(view, "api/delete", { ...recordQuery(view), context: current.context });
  view.item.remove();
  setText($("records-status"), exists ? `Deleted ${recordName(view)}.` : `${recordName(view)} was already gone.`);
}
