const assert = require("node:assert");
const { add, lists } = require("./orders");

(async () => {
  for (const number of "123") await add(number);
  for (const list of lists) assert.ok((await list()).length);
})();
