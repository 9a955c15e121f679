"use strict";
/* Edits a set, map, counter or DynamoDB item as JSON text.

   Only the user's changes are written, so that concurrent changes by other clients are kept. Each
   function that applies an edit takes three texts: the one that was `opened`, the one that the user
   `entered`, and the `current` one. It returns { result, isChanged, notes, question }, where `notes`
   are sentences for a warning. The node then writes the difference between `current` and `result`. */

const quoteNames = names => names.map(name => JSON.stringify(name)).join(", ");

/* Returns a Map from the name of each field to its JSON text. An element of a set is its own name. */
function membersByName(text, kind) {
  const tokens = jsonTokens(text);
  const isSet = kind === "set";
  if (tokens[0] !== (isSet ? "[" : "{")) throw new Error(`The ${kind} must be a JSON ${isSet ? "array" : "object"}.`);
  const members = new Map();
  for (const member of jsonMembers(tokens)) {
    const name = isSet ? member.join("") : JSON.parse(member[0]);
    if (!isSet && members.has(name)) throw new Error(`The name ${member[0]} occurs twice in the ${kind}.`);
    members.set(name, member.join(""));
  }
  return members;
}

function applyMemberEdit(kind, texts) {
  const [opened, entered, current] = [texts.opened, texts.entered, texts.current].map(text => membersByName(text, kind));
  const edited = [...new Set([...opened.keys(), ...entered.keys()])].filter(name => opened.get(name) !== entered.get(name));
  const written = edited.filter(name => current.get(name) !== entered.get(name));
  const conflicts = written.filter(name => current.get(name) !== opened.get(name));
  const removed = written.filter(name => !entered.has(name));

  const members = new Map(current);
  for (const name of written) members.set(name, entered.get(name));
  const list = [...members.values()].filter(Boolean).join(",");
  const named = names => `the ${kind === "item" ? "attribute" : "field"}${names.length > 1 ? "s" : ""} ${quoteNames(names)}`;
  return {
    result: kind === "set" ? `[${list}]` : `{${list}}`,
    isChanged: written.length > 0,
    notes: conflicts.length ? [`Another client has also changed ${named(conflicts)}. Saving overwrites that change.`] : [],
    question: kind === "item" && removed.length > 0 && {
      title: `Remove ${plural(removed.length, "attribute")}?`,
      content: [`Saving removes ${named(removed)} from the item. This cannot be undone.`],
      action: "Remove and save",
    },
  };
}

/* An addition is not idempotent, so a retry could apply the edit twice. */
function applyCounterEdit(texts, isRetry) {
  if (!/^\s*-?\d+\s*$/.test(texts.entered)) throw new Error("The counter must be an integer.");
  const [opened, entered, current] = [texts.opened, texts.entered, texts.current].map(BigInt);
  if (isRetry && current === entered) {
    return { result: texts.current, isChanged: false, notes: ["Your earlier save seems to have been applied."] };
  }
  const amount = entered - opened;
  return {
    result: String(current + amount),
    isChanged: amount !== 0n,
    notes: [`You changed ${opened} to ${entered}, so saving adds ${amount}.`],
    question: isRetry && {
      title: "Add to the counter again?",
      content: [
        "Your earlier save may have been applied, or may still take effect. It would then be counted as well.",
        `Saving adds ${amount} to ${current}, which makes ${current + amount}.`,
      ],
      action: "Add again",
    },
  };
}

/* `kind` is "set", "map", "counter" or "item". `target` has the fields that identify the record in a request. */
function openJsonEditor(view, { seen, kind, label, path, target }) {
  const textarea = element("textarea");
  fillTextarea(textarea, seen.text);
  const planWrite = (current, isRetry) => {
    // The edit alone would bring the record back without its other contents and its lifetime.
    if (seen.exists && !current.exists) {
      throw new Error(`Nothing was saved, because the ${kind} has been deleted or has expired since you opened it.`);
    }
    const texts = { opened: seen.text, entered: textarea.value, current: current.text };
    const { result, isChanged, notes, question } =
      kind === "counter" ? applyCounterEdit(texts, isRetry) : applyMemberEdit(kind, texts);
    const preview = text => createValueBox({ text }, []);
    return {
      path,
      body: isChanged ? { ...target, before: current.text, after: result } : null,
      explanation: [...notes, "It now contains:", preview(current.text), "After saving, it will contain:", preview(result)],
      question,
    };
  };
  openEditor(view, { seen, label, textarea, hasInput: () => textarea.value !== seen.text, planWrite, isDifference: true });
}

async function editCrdt(view) {
  const seen = await readForEditor(view);
  if (!seen) return;
  const kind = view.table.resolution;
  const target = { ...recordQuery(view), if_unchanged: true };
  openJsonEditor(view, { seen, kind, label: `The ${kind} as JSON`, path: "api/elements", target });
}

/* The editor of an item is below the grid, and replaces that of any other item. */
async function editItem(view) {
  const seen = await readForEditor(view, $("item-editor"));
  if (!seen) return;
  if (!seen.exists) {
    view.panel.replaceChildren();
    updateRecord(view, emptyRecord(view.record.sort_key));
    return showNotice(`${recordName(view)} has been deleted or has expired.`);
  }
  for (const form of $("item-editor").querySelectorAll(".editor")) form.remove();
  $("item-editor").replaceChildren(view.panel);
  const target = { table: view.table.name };
  openJsonEditor(view, { seen, kind: "item", label: "The item as DynamoDB JSON", path: "api/item", target });
}
