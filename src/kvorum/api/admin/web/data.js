"use strict";
/* The data page: searches the keys of a table, and lists the records of the selected key.

   The admin port serves the files data_*.js in front of this one, as a single script (see
   SCRIPT_PARTS in routes.py). */

const KEYS_PER_PAGE = 25;
// A prefix search scans the table, so it pauses after this time even if the page is not full.
const SCAN_TIME_MAX_MS = 10000;

const state = {
  // The tables of the menu, by name.
  tables: new Map(),
  // The current search (see newSearch). Responses that arrive for an earlier search are ignored.
  search: null,
  // The selected key, with its table and the records that have been loaded so far.
  selection: null,
};

/* Runs an action of the user, and shows its error above the records. */
async function reportErrors(action) {
  setText($("error"), "");
  try {
    await action();
  } catch (error) {
    setText($("error"), error.message);
  }
}

const selectedTable = () => state.tables.get($("table").value);

function newSearch() {
  return {
    table: selectedTable(),
    prefix: $("prefix").value,
    encoding: $("encoding").value,
    // The keys found so far as { key, records }, by their base64 form.
    keys: new Map(),
    page: 0,
    // Where the scan continues, and whether it has reached the end of the table.
    cursor: null,
    isComplete: false,
    isSorted: false,
  };
}

/* The menu changes only together with the records, so it never names another table than theirs. */
async function changeTable() {
  const chosen = $("table").value;
  $("table").value = state.search?.table.name;
  if (!await mayDiscardEdits()) return;
  $("table").value = chosen;
  showSelection(null);
  await searchKeys();
}

/* An exact match is shown first, because a lookup is much faster than the scan for a prefix. */
async function searchKeys() {
  const search = state.search = newSearch();
  const { table, prefix, encoding } = search;
  $("add").hidden = table.readOnly;
  renderKeys();
  if (!prefix) return loadKeyPage(0);

  const { records } = await request("api/records", { query: { table: table.name, key: prefix, encoding, limit: 1 } });
  if (search !== state.search) return;
  const key = parseBytes(prefix, encoding);
  if (records.length) await selectKey(table, key);
  if (search !== state.search) return;
  await loadKeyPage(0);
  // If nothing matches, the key is opened anyway, so that the user can add a value.
  if (search === state.search && search.isComplete && !search.keys.size && !records.length) await selectKey(table, key);
}

/* Continues the scan until the page is full, because a response may contain few matching keys. */
async function loadKeyPage(page) {
  const { search } = state;
  const { table, prefix, encoding, keys } = search;
  const deadline = Date.now() + SCAN_TIME_MAX_MS;
  const isFirstLoad = !keys.size;
  setText($("keys-status"), "Searching…");
  try {
    while (keys.size <= (page + 1) * KEYS_PER_PAGE && !search.isComplete && Date.now() < deadline) {
      const query = { table: table.name, prefix, encoding, ...(search.cursor && { after: search.cursor }) };
      const response = await request("api/keys", { query });
      if (search !== state.search) return;
      for (const { key, records } of response.keys) {
        const id = toBase64(key);
        keys.set(id, { key, records: records + (keys.get(id)?.records ?? 0) });
      }
      search.cursor = response.after;
      search.isComplete = !response.after;
    }
  } catch (error) {
    if (search === state.search) setText($("keys-status"), "The keys could not be listed.");
    throw error;
  }
  // Keys arrive in the order of their hashes. They can be sorted only if all of them are known
  // before the first page is shown.
  if (isFirstLoad && search.isComplete) {
    const compare = new Intl.Collator("en", { numeric: true }).compare;
    const byKey = ([, one], [, other]) => compare(displayText(one.key), displayText(other.key));
    search.keys = new Map([...keys].sort(byKey));
    search.isSorted = true;
  }
  search.page = Math.min(page, Math.max(0, Math.ceil(keys.size / KEYS_PER_PAGE) - 1));
  renderKeys();
}

/* If the scan paused before the current page was full, that page is filled first. */
function loadNextKeyPage() {
  const { keys, page } = state.search;
  return loadKeyPage(keys.size < (page + 1) * KEYS_PER_PAGE ? page : page + 1);
}

function renderKeys() {
  const { table, keys, page, cursor, isComplete } = state.search;
  const first = page * KEYS_PER_PAGE;
  const visible = [...keys.values()].slice(first, first + KEYS_PER_PAGE);
  const selected = state.selection?.table === table && toBase64(state.selection.key);
  $("keys").replaceChildren(...visible.map(({ key, records }) => {
    const item = element("li");
    const link = item.appendChild(button(displayText(key), () => reportErrors(() => selectKey(table, key)), "link"));
    if (records > 1) link.append(element("span", "soft small", plural(records, recordNoun(table))));
    if (toBase64(key) === selected) link.setAttribute("aria-current", "true");
    return item;
  }));
  setText($("keys-status"), describeKeyPage(first, visible.length));
  $("previous").hidden = !page;
  $("next").hidden = keys.size <= first + KEYS_PER_PAGE && (isComplete || !cursor);
}

function describeKeyPage(first, visibleCount) {
  const { keys, prefix, cursor, isComplete, isSorted } = state.search;
  if (visibleCount) {
    const total = isComplete ? ` of ${formatCount(keys.size)}` : "";
    return `${formatCount(first + 1)} to ${formatCount(first + visibleCount)}${total}${isSorted ? "" : ", unsorted"}`;
  }
  if (isComplete) return prefix ? "No key starts with this prefix." : "This table is empty.";
  return cursor ? "No match so far. Press Next to continue the search." : "";
}

const recordNoun = table => table.isDynamoDb ? "item" : "record";

/* Sets the selection, or clears it for null. The previous records disappear at once, because the
   user could take them for the new ones while those are loading, or if they fail to load. */
function showSelection(selection) {
  state.selection = selection;
  const table = selectedTable().name;
  const key = selection?.key;
  // The URL names the key, so that it can be bookmarked and shared.
  const keyParameters = key && ("text" in key ? { key: key.text } : { key: key.base64, encoding: "base64" });
  history.replaceState(null, "", `?${new URLSearchParams({ table, ...keyParameters })}`);
  $("start").value = $("end").value = "";
  for (const id of ["new-key", "records", "item-grid", "item-editor"]) $(id).replaceChildren();
  for (const id of ["range", "items", "more"]) $(id).hidden = true;
  setText($("records-title"), key ? displayText(key) : "Records");
  setText($("records-table"), key ? `in table "${table}"` : "");
  setText($("records-status"), key ? "" : "Select a key.");
}

/* Returns false if the user keeps an unsaved edit instead, or has selected something else meanwhile. */
async function selectKey(table, key) {
  if (!await mayDiscardEdits() || table !== selectedTable()) return false;
  const selection = { table, key, records: [] };
  showSelection(selection);
  renderKeys();
  await loadRecords({ append: false });
  if (selection !== state.selection) return false;
  $("range").hidden = selection.records.length < 2;
  return true;
}

async function loadRecords({ append }) {
  const { selection } = state;
  const { table, key } = selection;
  const query = { table: table.name, key: toBase64(key), encoding: "base64", reverse: $("order").value };
  for (const bound of ["start", "end"]) {
    if ($(bound).value) query[bound] = toBase64({ text: $(bound).value });
  }
  if (append) {
    const lastSortKey = selection.records.at(-1).sort_key;
    if (query.reverse === "1") query.end = toBase64(lastSortKey);
    else query.start = nextSortKey(lastSortKey);
  }
  const { records, more } = await request("api/records", { query });
  if (selection !== state.selection) return;
  selection.records = append ? [...selection.records, ...records] : records;

  const count = selection.records.length;
  if (!append) for (const id of ["records", "item-editor"]) $(id).replaceChildren();
  $("items").hidden = !table.isDynamoDb || !count;
  if (table.isDynamoDb) {
    renderItems(selection);
  } else {
    // A key without records gets an empty one, which has the button that adds a value.
    const added = count ? records : [{ sort_key: { text: "" }, values: [] }];
    $("records").append(...added.map(record => createRecordItem(table, key, record)));
  }
  const noun = recordNoun(table);
  setText($("records-status"), count ? `${more ? "First " : ""}${plural(count, noun)}` : `No ${noun}s found.`);
  $("more").hidden = !more;
}

/* Asks for a key and opens its editor. If the record exists already, the editor shows its values. */
function showNewKeyForm() {
  const form = element("form", "row");
  const keyInput = Object.assign(element("input"), { required: true });
  const sortKeyInput = element("input");
  const table = selectedTable();
  form.append(
    labelled(`New key in table "${table.name}"`, keyInput),
    labelled("Sort key (optional)", sortKeyInput),
    element("button", "main", "Continue"),
    button("Cancel", () => form.remove()),
  );
  form.addEventListener("submit", event => {
    event.preventDefault();
    reportErrors(async () => {
      const key = { text: keyInput.value };
      if (!await selectKey(table, key)) return;
      const placeholder = element("li");
      $("records").replaceChildren(placeholder);
      const record = { sort_key: { text: sortKeyInput.value } };
      const item = await reloadRecord({ table, key, record, item: placeholder });
      item.querySelector(".row button").click();
    });
  });
  $("new-key").replaceChildren(form);
  keyInput.focus();
}

async function start() {
  const parameters = new URLSearchParams(location.search);
  const wantedTable = parameters.get("table") || "default";
  const tables = await request("api/tables");
  // A storage table of the DynamoDB API is offered only if the URL names it.
  const storageTables = tables.filter(table => isStorageTable(table) && table.name === wantedTable);
  for (const table of [...publicTables(tables), ...storageTables]) {
    state.tables.set(table.name, { ...table, readOnly: table.isDynamoDb || isStorageTable(table) });
  }
  $("table").append(...[...state.tables.keys()].sort().map(name => new Option(name, name)));
  $("prefix").value = parameters.get("key") || "";
  $("encoding").value = parameters.get("encoding") || "text";
  if (!state.tables.has(wantedTable)) throw new Error(`There is no table named "${wantedTable}".`);
  $("table").value = wantedTable;
  await searchKeys();
}

function onEvent(id, type, action) {
  $(id).addEventListener(type, event => {
    event.preventDefault();
    reportErrors(action);
  });
}

onEvent("search", "submit", searchKeys);
onEvent("table", "change", changeTable);
onEvent("range", "submit", async () => await mayDiscardEdits() && loadRecords({ append: false }));
onEvent("previous", "click", () => loadKeyPage(state.search.page - 1));
onEvent("next", "click", loadNextKeyPage);
onEvent("more", "click", () => loadRecords({ append: true }));
onEvent("add", "click", showNewKeyForm);
reportErrors(start);
