"use strict";
/* Checks, indents and splits JSON text.

   The functions work on the text's tokens, because JSON.parse rounds large numbers, reorders
   fields, and does not report the place of an error in every browser. */

const JSON_STRING = /"(?:[^"\\\0-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*"/;
const JSON_NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/;
// Matches whitespace, and captures the token after it if there is a valid one.
const JSON_TOKEN = new RegExp(`[ \\t\\r\\n]*([[\\]{}:,]|${JSON_STRING.source}|${JSON_NUMBER.source}|true|false|null|)`, "y");
const CLOSING_BRACKETS = new Map([["[", "]"], ["{", "}"]]);
const INDENT_LEVELS_MAX = 40;

const opensJson = token => token === "[" || token === "{";
const closesJson = token => token === "]" || token === "}";

/* A syntax error at the index `offset` of `text`. */
class JsonError extends Error {
  constructor(text, offset, expected) {
    const lines = text.slice(0, offset).split("\n");
    super(`The text is not valid JSON: expected ${expected} at line ${lines.length}, column ${lines.at(-1).length + 1}.`);
    Object.assign(this, { text, offset });
  }
}

/* Returns the tokens of a JSON document, without whitespace. Throws a JsonError if it is invalid. */
function jsonTokens(text) {
  const [VALUE, NAME, COLON, COMMA] = ["a value", "a name in double quotes", "a colon", "a comma or a closing bracket"];
  const tokens = [];
  const unclosed = [];
  let expected = VALUE;
  JSON_TOKEN.lastIndex = 0;
  for (;;) {
    const [, token] = JSON_TOKEN.exec(text);
    const offset = JSON_TOKEN.lastIndex - token.length;
    if (tokens.length && !unclosed.length) {
      if (offset < text.length) throw new JsonError(text, offset, "the end of the text");
      return tokens;
    }
    if (token === unclosed.at(-1) && (expected === COMMA || opensJson(tokens.at(-1)))) {
      unclosed.pop();
      expected = COMMA;
    } else if (expected === VALUE && opensJson(token)) {
      unclosed.push(CLOSING_BRACKETS.get(token));
      expected = token === "{" ? NAME : VALUE;
    } else if (expected === VALUE && /^[^\]}:,]/.test(token)) expected = COMMA;
    else if (expected === NAME && token.startsWith('"')) expected = COLON;
    else if (expected === COLON && token === ":") expected = VALUE;
    else if (expected === COMMA && token === ",") expected = unclosed.at(-1) === "}" ? NAME : VALUE;
    else throw new JsonError(text, offset, expected);
    tokens.push(token);
  }
}

/* Returns the tokens of a JSON object or array, or null if the text is anything else. */
function structuredJsonTokens(text = "") {
  try {
    const tokens = jsonTokens(text);
    return opensJson(tokens[0]) ? tokens : null;
  } catch (error) {
    if (error instanceof JsonError) return null;
    throw error;
  }
}

function indentJson(tokens) {
  let depth = 0;
  return tokens.map((token, index) => {
    const previous = tokens[index - 1];
    if (opensJson(previous)) depth++;
    if (closesJson(token)) depth--;
    // An empty object or array stays on one line.
    const startsLine = previous === "," || opensJson(previous) !== closesJson(token);
    if (startsLine) return `\n${"  ".repeat(Math.min(depth, INDENT_LEVELS_MAX))}${token}`;
    return previous === ":" ? ` ${token}` : token;
  }).join("");
}

/* Returns the fields of an object, or the elements of an array, each as a list of tokens. */
function jsonMembers(tokens) {
  const members = [[]];
  let depth = 0;
  for (const token of tokens.slice(1, -1)) {
    if (opensJson(token)) depth++;
    if (closesJson(token)) depth--;
    if (token === "," && !depth) members.push([]);
    else members.at(-1).push(token);
  }
  return members.filter(member => member.length);
}
