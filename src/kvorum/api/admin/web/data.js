"use strict";
/* The data page: selects a table and a key, and keeps the URL in step with them.

   The admin port serves the files data_*.js in front of this one, as a single script (see
   SCRIPT_PARTS in routes.py). */

const state = {
  // The tables of the menu, by name.
  tables: new Map(),
  // The current search (see newSearch). Responses that arrive for an earlier search are ignored.
  search: null,
  // The records of the selected key (see newListing), or null if no key is selected.
  listing: null,
};

const selectedTable = () => state.tables.get($("table").value);

/* Returns the bytes in an input field. The menu "Key encoding" applies to all keys and sort keys. */
const enteredKey = (id, name) => parseBytes($(id).value, $("encoding").value, name);

function showKeyEncoding() {
  const encoding = $("encoding").value;
  for (const note of document.querySelectorAll(".key-encoding")) setText(note, encoding === "text" ? "" : ` in ${encoding}`);
}

/* The menu changes only together with the records, so it never names another table than theirs. */
async function changeTable() {
  const chosen = $("table").value;
  $("table").value = state.search?.table.name;
  if (!await mayDiscardEdits()) return;
  enteredKey("prefix", "key");  // An invalid prefix is refused before the menu changes.
  $("table").value = chosen;
  beginSearch();
  await showKey(selectedTable(), null);
  await searchKeys();
}

/* Lists the records of a key, or none if the key is null. Returns the listing. */
async function showKey(table, key) {
  const listing = key && newListing(table, key);
  $("start").value = $("end").value = "";
  $("new-key").hidden = $("range").hidden = true;
  showListing(listing);
  updateUrl();
  renderKeys();
  if (listing) await loadRecords(listing);
  return listing;
}

/* Returns false if the user keeps an unsaved edit instead, or has selected something else meanwhile. */
async function selectKey(table, key) {
  if (!await mayDiscardEdits() || table !== selectedTable()) return false;
  return await showKey(table, key) === state.listing;
}

async function goToKey(table, key) {
  if (await selectKey(table, key)) focusRecordsTitle();
}

async function applyRange() {
  const [start, end] = ["start", "end"].map(id => $(id).value ? enteredKey(id, "sort key") : undefined);
  if (!await mayDiscardEdits()) return;
  showListing(newListing(state.listing.table, state.listing.key, { start, end }));
  await loadRecords(state.listing);
}

async function loadMoreRecords() {
  const [first] = await loadRecords(state.listing);
  if (first) focusTarget(first).focus();
}

function showNewKeyForm() {
  $("new-key").reset();
  $("new-key").hidden = false;
  setText($("new-key-table"), selectedTable().name);
  $("new-key-name").focus();
}

function hideNewKeyForm() {
  $("new-key").hidden = true;
  $("add").focus();
}

/* Opens the editor for the entered key. If the record exists already, the editor shows its values. */
async function addRecord() {
  const [key, sortKey] = [enteredKey("new-key-name", "key"), enteredKey("new-sort-key", "sort key")];
  if (!await selectKey(selectedTable(), key)) return;
  const { listing } = state;
  const record = await readRecord({ table: listing.table, key, record: emptyRecord(sortKey) });
  if (listing !== state.listing) return;
  for (const view of listing.views.filter(view => !exists(view.record))) removeView(view);
  const view = findView(listing, sortKey) ?? addView(listing, record);
  renderListing(listing);
  await editRecord(view);
}

/* Returns the name of the table in the URL, and the key in it or null. */
function placeInUrl() {
  const parameters = new URLSearchParams(location.search);
  const key = parameters.get("key");
  return {
    tableName: parameters.get("table") || "default",
    key: key ? parseBytes(key, parameters.get("encoding") || "text", "key in the URL") : null,
  };
}

function urlQuery({ tableName, key }) {
  const keyParameters = key && ("text" in key ? { key: key.text } : { key: key.base64, encoding: "base64" });
  return `?${new URLSearchParams({ table: tableName, ...keyParameters })}`;
}

/* The URL names the selected key, so that it can be bookmarked, and so that Back returns to it. */
function updateUrl() {
  const query = urlQuery({ tableName: selectedTable().name, key: state.listing?.key });
  if (query !== location.search) history.pushState(null, "", query);
}

/* Shows the table and key of the URL after the browser's Back or Forward. */
async function followUrl() {
  if (!await mayDiscardEdits()) return updateUrl();
  const { tableName, key } = placeInUrl();
  const table = state.tables.get(tableName);
  if (!table) return location.reload();
  const isOtherTable = table !== state.search?.table;
  // Without a key, the user returns to the place in the list at which they left it.
  const leftAt = [...$("keys").children].findIndex(item => item.querySelector("[aria-current]"));
  if (isOtherTable) {
    $("table").value = tableName;
    $("prefix").value = "";
    beginSearch();
  }
  await Promise.all([showKey(table, key), isOtherTable && loadKeyPage(0)]);
  if (key) focusRecordsTitle();
  else ($("keys").querySelectorAll("button")[leftAt] ?? $("prefix")).focus();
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
  showKeyEncoding();
  if (!state.tables.has(wantedTable)) throw new Error(`There is no table named "${wantedTable}".`);
  $("table").value = wantedTable;
  // Another spelling of the same place would otherwise become a step of its own for Back.
  history.replaceState(null, "", urlQuery(placeInUrl()));
  await searchKeys();
}

// The page scrolls by itself after Back, once the records have been loaded.
history.scrollRestoration = "manual";
addEventListener("popstate", () => runAction(null, followUrl));
onEvent($("search"), "submit", searchKeys);
onEvent($("table"), "change", changeTable);
onEvent($("encoding"), "change", showKeyEncoding);
onEvent($("previous"), "click", () => turnKeyPage(state.search.page - 1));
onEvent($("next"), "click", () => turnKeyPage(nextKeyPage()));
onEvent($("range"), "submit", applyRange);
onEvent($("more"), "click", loadMoreRecords);
onEvent($("add"), "click", showNewKeyForm);
onEvent($("new-key"), "submit", addRecord);
onEvent($("new-key-cancel"), "click", hideNewKeyForm);
runAction($("search"), start);
