"use strict";
/* Conversions of keys and values for the data page.

   The API returns bytes as { text } if they are valid UTF-8, and otherwise as { base64 }. The page
   always sends keys in base64, because one encoding applies to all keys of a request. */

const bytesToBase64 = bytes => btoa(String.fromCharCode(...bytes));
const toBase64 = bytes => "text" in bytes ? bytesToBase64(new TextEncoder().encode(bytes.text)) : bytes.base64;
const displayText = bytes => "text" in bytes ? bytes.text : `base64: ${bytes.base64}`;

/* Returns the bytes that the user typed in the encoding "text", "hex" or "base64". */
function parseBytes(input, encoding) {
  if (encoding !== "hex") return { [encoding]: input };
  const pairs = input.match(/[0-9a-f]{2}/gi) ?? [];
  return { base64: bytesToBase64(pairs.map(pair => parseInt(pair, 16))) };
}

/* Returns the smallest sort key that is greater than the given one, in base64. */
const nextSortKey = sortKey => btoa(`${atob(toBase64(sortKey))}\0`);

/* Indents JSON objects and arrays, whatever their content type is. Other values stay unchanged. */
function formatValue(value) {
  const text = displayText(value);
  if (!/^\s*[{[]/.test(text)) return text;
  // Where the browser supports it, numbers keep their digits instead of being rounded to doubles.
  const keepDigits = (_, parsed, context) =>
    typeof parsed === "number" && context ? JSON.rawJSON(context.source) : parsed;
  try {
    return JSON.stringify(JSON.parse(text, keepDigits), null, 2);
  } catch {
    return text;
  }
}

/* Returns the seconds from now until a time from the API, and at least 1. */
const secondsUntil = time => Math.max(1, Math.round((Date.parse(time.replace(" ", "T")) - Date.now()) / 1000));
