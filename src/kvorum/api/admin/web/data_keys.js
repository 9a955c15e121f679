"use strict";
/* Searches the keys of a table, and lists them in pages. */

const KEYS_PER_PAGE = 25;
// A prefix search scans the table, so it pauses after this time even if the page is not full.
const SCAN_TIME_MAX_MS = 10000;

function newSearch() {
  return {
    table: selectedTable(),
    prefix: enteredKey("prefix", "key"),
    // The keys found so far as { key, records }, by their base64 form.
    keys: new Map(),
    page: 0,
    // Where the scan continues, and whether it has reached the end of the table.
    cursor: null,
    isComplete: false,
    isSorted: false,
  };
}

/* Starts a search for the entered prefix, without loading keys yet. */
function beginSearch() {
  state.search = newSearch();
  $("add").hidden = state.search.table.readOnly;
  renderKeys();
  return state.search;
}

/* An exact match is shown first, because a lookup is much faster than the scan for a prefix. */
async function searchKeys() {
  const search = beginSearch();
  const { table, prefix } = search;
  if (isEmpty(prefix)) return loadKeyPage(0);

  const query = { table: table.name, key: toBase64(prefix), encoding: "base64", limit: 1 };
  const { records } = await request("api/records", { query });
  if (search !== state.search) return;
  if (records.length) await selectKey(table, prefix);
  if (search !== state.search) return;
  await loadKeyPage(0);
  // If nothing matches, the key is opened anyway, so that the user can add a value.
  if (search === state.search && search.isComplete && !search.keys.size && !records.length) await selectKey(table, prefix);
}

/* Continues the scan until the page is full, because a response may contain few matching keys. */
async function loadKeyPage(page) {
  const { search } = state;
  const { table, prefix, keys } = search;
  const deadline = Date.now() + SCAN_TIME_MAX_MS;
  const isFirstLoad = !keys.size;
  setText($("keys-status"), "Searching…");
  try {
    while (keys.size <= (page + 1) * KEYS_PER_PAGE && !search.isComplete && Date.now() < deadline) {
      const query = { table: table.name, prefix: toBase64(prefix), encoding: "base64", after: search.cursor ?? "" };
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
  if (isFirstLoad && search.isComplete) search.isSorted = true;
  showKeyPage(page);
}

function showKeyPage(page) {
  const { search } = state;
  if (search.isSorted) {
    const compare = new Intl.Collator("en", { numeric: true }).compare;
    const byKey = ([, one], [, other]) => compare(displayText(one.key), displayText(other.key));
    search.keys = new Map([...search.keys].sort(byKey));
  }
  search.page = Math.min(page, Math.max(0, Math.ceil(search.keys.size / KEYS_PER_PAGE) - 1));
  renderKeys();
}

/* The focus moves to the first key, because the button that turned the page may disappear. */
async function turnKeyPage(page) {
  await loadKeyPage(page);
  $("keys").querySelector("button")?.focus();
}

/* If the scan paused before the current page was full, that page is filled first. */
function nextKeyPage() {
  const { keys, page } = state.search;
  return keys.size < (page + 1) * KEYS_PER_PAGE ? page : page + 1;
}

function renderKeys() {
  const { table, keys, page, cursor, isComplete } = state.search;
  const first = page * KEYS_PER_PAGE;
  const visible = [...keys.values()].slice(first, first + KEYS_PER_PAGE);
  const selected = state.listing?.table === table && toBase64(state.listing.key);
  $("keys").replaceChildren(...visible.map(({ key, records }) => {
    const item = element("li");
    const link = item.appendChild(actionButton(displayText(key), () => goToKey(table, key), "link"));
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
  if (isComplete) return isEmpty(prefix) ? "This table is empty." : "No key starts with this prefix.";
  return cursor ? "No match so far. Press Next to continue the search." : "";
}

/* Updates the list after a key has gained or lost a record. `difference` is 1 or -1. */
function updateListedKey(listing, difference) {
  const { search } = state;
  const { table, key, views } = listing;
  if (table !== search.table) return;
  const id = toBase64(key);
  // A scan that is still under way may find a new key itself, and would then count its records twice.
  if (!search.keys.has(id) && !(search.isComplete && toBinary(key).startsWith(toBinary(search.prefix)))) return;
  const records = hasAllRecords(listing)
    ? views.filter(view => exists(view.record)).length
    : (search.keys.get(id)?.records ?? 0) + difference;
  if (records > 0) search.keys.set(id, { key, records });
  else search.keys.delete(id);
  showKeyPage(search.page);
}
