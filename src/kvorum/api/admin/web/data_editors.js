"use strict";
/* The form and the steps of saving that all editors share, and the deletion of records.
   See data_listing.js for the `view` argument. */

const EDITOR_ROWS_MIN = 8;
// Long lines wrap. This is about the number of characters that fit into a row on a phone.
const EDITOR_ROW_CHARACTERS = 40;

function labelled(text, field) {
  const label = element("label", "", text);
  label.append(field);
  return label;
}

/* Shows a text from its beginning, in a text area that is high enough. The style sheet limits the height. */
function fillTextarea(textarea, text) {
  textarea.value = text;
  textarea.rows = Math.max(EDITOR_ROWS_MIN, text.split("\n").length + 1, Math.ceil(text.length / EDITOR_ROW_CHARACTERS));
  textarea.setSelectionRange(0, 0);
  textarea.scrollTop = 0;
}

/* Lets the node refuse a write if the record changes after the page's last check. That needs a read too. */
const contextOf = current => ({ context: current.context, if_unchanged: !current.isUnchecked });

const readEditable = view => request("api/editable", { query: recordQuery(view) });

/* Reads the record for a new editor. Returns null if the user keeps an unsaved edit in `area`, or
   has left the record during the read. */
async function readForEditor(view, area = view.panel) {
  const editable = await readEditable(view);
  return isOnScreen(view) && await mayDiscardEdits(area) ? editable : null;
}

/* Opens an editor in the record's panel. `seen` is the record as it was read for the editor.
   Without input from the user, nothing is written unless `savesWithoutInput` is set.

   `planWrite(current, isRetry)` applies the user's input to a state of the record, and throws if the
   input cannot be saved. `isRetry` says that an earlier save may have been applied. It returns:
   - `path` and `body`: the request. The body is null if there is nothing to write.
   - `explanation`: the content of a warning, which shows that state and the result of the request.
   - `question`: an optional argument for confirmAction, which the user must confirm. */
function openEditor(view, options) {
  const { seen, label, textarea, fields = [], saveLabel = "Save", hasInput, savesWithoutInput, planWrite } = options;
  const form = element("form", "editor");
  editors.set(form, { view, hasInput });
  let isRetry = false;

  const close = () => {
    form.remove();
    recoverFocus(focusTarget(view));
  };
  const cancel = async () => await mayDiscardEdits(view.panel) && close();
  const save = async () => {
    planWrite(seen, isRetry);  // Invalid input is refused before any question.
    const current = await confirmChanges(view, {
      seen,
      read: () => readEditable(view),
      identify: editable => [editable.exists, editable.values, editable.text],
      explain: editable => planWrite(editable, isRetry).explanation,
      action: "Save anyway",
      isDifference: options.isDifference,
    });
    if (!current || !form.isConnected) return;
    const { path, body, question } = planWrite(current, isRetry);
    if (body && question && !await confirmAction(question)) return;
    const response = body && await sendWrite(view, path, body);
    close();
    try {
      updateRecord(view, await readRecord(view));
    } finally {
      showNotice(describeSave(view, response));
    }
  };

  const cancelButton = actionButton("Cancel", cancel);
  form.append(element("h3", "", `Editing ${recordName(view)}`), labelled(label, textarea));
  form.appendChild(element("div", "row")).append(...fields, element("button", "main", saveLabel), cancelButton);
  form.addEventListener("keydown", event => {
    if (event.key !== "Escape") return;
    event.preventDefault();  // The same key press would otherwise cancel the question.
    cancelButton.click();
  });
  onEvent(form, "submit", async () => {
    if (!hasInput() && !savesWithoutInput) {
      showNotice("Nothing was changed, so nothing was written.");
      return close();
    }
    form.inert = true;  // Text that is typed during the write would be lost.
    try {
      await save();
    } catch (error) {
      isRetry ||= error instanceof UnknownOutcome;
      if (error instanceof JsonError && error.text === textarea.value) textarea.setSelectionRange(error.offset, error.offset);
      throw error;
    } finally {
      form.inert = false;
      textarea.focus();
    }
  });
  textarea.spellcheck = false;
  view.panel.replaceChildren(form);
  textarea.focus({ preventScroll: true });
  form.scrollIntoView({ block: "nearest" });
  return form;
}

function describeSave(view, response) {
  if (!response) return `Nothing was written, because ${recordName(view)} already contains what you entered.`;
  const nodes = response.acks?.map(ack => `${ack.node} (${ack.level})`).join(", ");
  return `Saved ${recordName(view)}.${nodes ? ` Acknowledged by ${nodes}.` : ""}`;
}

/* The error of a write that may or may not have been applied. */
class UnknownOutcome extends Error {}

/* Sends a write. If it fails, the error says whether the write may have been applied anyway. */
async function sendWrite(view, path, body) {
  try {
    return await request(path, { body });
  } catch (error) {
    const change = `The change of ${recordName(view)}`;
    // Without a code, the connection failed, or the error is from a proxy that may have passed the request on.
    if (!error.code || ["timeout", "outcome_unknown", "failed"].includes(error.code)) {
      throw new UnknownOutcome(`${change} may or may not have been applied. Reload the record to check. Cause: ${error.message}`);
    }
    throw new Error(`${change} was not applied: ${error.message}`);
  }
}

async function deleteRecord(view) {
  const { table } = view;
  const content = [`${recordName(view)} will be deleted. This cannot be undone.`];
  if (unsavedEdits(view.panel).length) content.push("Your unsaved edit of it will be discarded.");
  if (!await confirmAction({ title: `Delete this ${recordNoun(table)}?`, content, action: "Delete" })) return;

  const current = await confirmChanges(view, {
    seen: view.record,
    read: () => readRecord(view),
    // The context reveals a change beyond the beginning of a long value.
    identify: record => [record.context, record.values],
    explain: record => exists(record)
      ? ["Deleting removes what it contains now:", ...record.values.map(value => createValue(table, value))]
      : [],
    action: "Delete anyway",
  });
  if (!current) return updateRecord(view, await readRecord(view));
  const path = table.isDynamoDb ? "api/item/delete" : "api/delete";
  if (exists(current)) await sendWrite(view, path, { ...recordQuery(view), ...contextOf(current) });
  view.panel.replaceChildren();
  updateRecord(view, emptyRecord(view.record.sort_key));
  const caveat = current.isUnchecked ? " A value that was written after this page read it can remain." : "";
  showNotice(exists(current) ? `Deleted ${recordName(view)}.${caveat}` : `${recordName(view)} was already gone.`);
}
