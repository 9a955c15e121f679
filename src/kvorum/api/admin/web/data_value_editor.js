"use strict";
/* Edits a complete value, or merges siblings into one value.

   The functions take values in the form of api/editable: { value, content_type, expiry_us }. */

const hasJsonType = ({ content_type }) => /^[^;]*[/+]json\s*(;|$)/i.test(content_type);
const looksLikeJson = ({ value }) => structuredJsonTokens(value.text) !== null;

/* The text area, and the menu that converts its text to another encoding. */
function createValueField() {
  const textarea = element("textarea");
  const menu = element("select");
  menu.append(...Object.keys(VALUE_ENCODINGS).map(name => new Option(name)));
  let encoding;
  const read = () => VALUE_ENCODINGS[encoding].read(textarea.value);
  const show = (value, wanted = losslessEncoding(value)) => {
    menu.value = encoding = wanted;
    fillTextarea(textarea, VALUE_ENCODINGS[encoding].show(value));
  };
  onEvent(menu, "change", () => {
    const wanted = menu.value;
    menu.value = encoding;  // The menu keeps naming the text's encoding if the conversion fails.
    const value = read();
    if (!isLossless(value, wanted)) throw new Error(`The encoding "${wanted}" cannot show this value without changing it.`);
    show(value, wanted);
  });
  // The texts are compared, because the input may be incomplete, such as half a byte in hex.
  const contains = value =>
    isLossless(value, encoding) && VALUE_ENCODINGS[encoding].show(value).replace(/\r\n/g, "\n") === textarea.value;
  return { textarea, menu, read, show, contains };
}

/* Returns the lines of all texts. A line occurs as often as in the text that has it most often. */
function combineLines(texts) {
  const lines = [];
  const combinedCounts = new Map();
  for (const text of texts.filter(Boolean)) {
    const counts = new Map();
    for (const line of text.replace(/\r?\n$/, "").split(/\r?\n/)) {
      counts.set(line, (counts.get(line) ?? 0) + 1);
      if (counts.get(line) <= (combinedCounts.get(line) ?? 0)) continue;
      combinedCounts.set(line, counts.get(line));
      lines.push(line);
    }
  }
  if (texts.some(text => text.endsWith("\n"))) lines.push("");
  return lines.join(texts.some(text => text.includes("\r\n")) ? "\r\n" : "\n");
}

/* Shows a value in a warning. The value that will be written can have `ttl_seconds` instead of `expiry_us`. */
function createValuePreview({ value, content_type, expiry_us, ttl_seconds }) {
  const seconds = expiry_us ? secondsUntilUnixMs(expiry_us / 1000) : ttl_seconds;
  const unlimited = expiry_us === 0 ? "never expires" : "has the table's default time to live";
  return createValueBox(value, [content_type, seconds ? `expires in ${formatDuration(seconds)}` : unlimited]);
}

/* Throws if a value of a JSON type is not JSON. Without such a type it is unknown what the readers
   expect, so the function returns a question if the value was JSON before. */
function checkJson(before, value) {
  if (hasJsonType(before)) {
    if (!("text" in value)) throw new Error(`The value has the type ${before.content_type}, but is not UTF-8 text.`);
    jsonTokens(value.text.replace(/^\ufeff/, " "));  // Readers may accept a byte order mark.
  } else if (looksLikeJson(before) && !looksLikeJson({ value })) {
    const content = ["The value was a JSON object or array, but your text is not. Programs that expect JSON may fail to read it."];
    return { title: "Save a value that is not JSON?", content, action: "Save anyway" };
  }
}

/* The write has the context of the values that the user saw, either in the editor or in the warning
   about a change. A field that the user has not touched keeps the state that it has at that time. */
async function editValue(view) {
  const seen = await readForEditor(view);
  if (!seen) return;
  const { values } = seen;
  const field = createValueField();
  const placeholder = values.length ? "never expires" : "table default";
  const ttl = Object.assign(element("input"), { type: "number", min: 1, placeholder });
  // The value that is being edited, and the time to live that was shown for it.
  let original, shownTtl;
  const loadValue = index => {
    original = values[index] ?? { value: { text: "" }, content_type: "" };
    field.show(original.value);
    ttl.value = original.expiry_us ? secondsUntilUnixMs(original.expiry_us / 1000) : "";
    shownTtl = ttl.value;
  };
  loadValue(values.length - 1);
  const opened = original;

  const planWrite = current => {
    const latest = current.values.findLast(({ value }) => sameBytes(value, original.value)) ?? current.values.at(-1);
    const base = latest ?? original;
    const keepsValue = values.length === 1 && sameBytes(field.read(), original.value);
    if (keepsValue && current.values.length > 1) {
      throw new Error("Nothing was saved, because the record now has siblings. Open it again to merge them.");
    }
    const value = keepsValue ? base.value : field.read();
    const question = keepsValue ? undefined : checkJson(base, value);

    let lifetime = { expiry_us: base.expiry_us };
    if (ttl.value !== shownTtl) lifetime = ttl.value ? { ttl_seconds: Number(ttl.value) } : { expiry_us: 0 };
    if (!latest && lifetime.expiry_us && lifetime.expiry_us <= Date.now() * 1000) {
      throw new Error("Nothing was saved, because the value has expired in the meantime. Give it a new time to live.");
    }

    const result = { value, content_type: base.content_type, ...lifetime };
    const { encoding, ...place } = recordQuery(view);
    const encodings = { key_encoding: encoding, value_encoding: "base64" };
    const now = latest ? ["It now contains:", ...current.values.map(createValuePreview)] : [];
    return {
      path: "api/key",
      body: { ...place, ...result, ...encodings, value: toBase64(value), ...contextOf(current) },
      explanation: [...now, "After saving, it will contain only:", createValuePreview(result)],
      question,
    };
  };

  const form = openEditor(view, {
    seen,
    label: "Value",
    textarea: field.textarea,
    fields: [labelled("Encoding", field.menu), labelled("Time to live in seconds", ttl)],
    saveLabel: values.length > 1 ? `Replace ${values.length} siblings` : "Save",
    hasInput: () => !field.contains(opened.value) || ttl.value !== shownTtl,
    savesWithoutInput: values.length !== 1,
    planWrite,
  });
  if (values.length < 2) return;

  // A choice overwrites the fields, so it asks first if the user has typed since the last choice.
  let chosen = opened.value;
  const choice = (text, fill) => actionButton(text, async () => {
    if ((!field.contains(chosen) || ttl.value !== shownTtl) && !await mayDiscardEdits(view.panel)) return;
    fill();
    chosen = field.read();
  });
  const choices = element("div", "row");
  choices.append(...values.map((_, index) => choice(`Use value ${index + 1}`, () => loadValue(index))));
  // The lines of two JSON documents are not a JSON document.
  if (values.every(sibling => "text" in sibling.value && !hasJsonType(sibling) && !looksLikeJson(sibling))) {
    const combine = () => field.show({ text: combineLines(values.map(({ value }) => value.text)) });
    choices.append(choice("Combine the lines of all values", combine));
  }
  form.firstChild.after(choices);
}
