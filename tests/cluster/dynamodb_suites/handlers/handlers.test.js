// PRODUCTION is the host and port of a server that no DynamoDB request may reach.
const assert = require("node:assert");
const { test } = require("node:test");
const { connect, find, handlers, key, save } = require("./orders");
const { UndiciHttpHandler } = require("@smithy/undici-http-handler");
const undici = require("undici");

const endpoint = `http://${process.env.PRODUCTION}`;
const node = connect(process.env.AWS_ENDPOINT_URL_DYNAMODB);

for (const url of [endpoint, `https://${process.env.PRODUCTION}/stage`, process.env.AWS_ENDPOINT_URL_DYNAMODB]) {
  for (const [name, handlerFor] of Object.entries(handlers)) {
    test(`concurrent calls of the handler ${name} for ${url} reach the node`, async () => {
      const client = connect(url, handlerFor(new URL(url).origin));
      const ids = [1, 2, 3].map((number) => `${name} ${url} ${number}`);
      await Promise.all(ids.map((id) => save(client, id)));
      for (const id of ids) assert.deepEqual(await find(node, id), key(id));
      assert.deepEqual(await find(client, ids[0]), key(ids[0]));
      await assert.rejects(save(client, ""), { name: "ValidationException" });
      client.destroy();
    });
  }
}

test("connection that another service has opened is not used", async () => {
  const dispatcher = new undici.Client(endpoint);
  await (await dispatcher.request({ method: "GET", path: "/before" })).body.dump();
  await save(connect(endpoint, new UndiciHttpHandler({ dispatcher })), "shared");
  assert.deepEqual(await find(node, "shared"), key("shared"));
  await (await dispatcher.request({ method: "GET", path: "/after" })).body.dump();
  await dispatcher.close();
});

test("redirected call can be aborted", async () => {
  const body = JSON.stringify({ operation: "PutItem", delay_ms: 50000 });
  await fetch(`${process.env.AWS_ENDPOINT_URL_DYNAMODB}/kvorum/faults`, { method: "POST", body });
  const saving = save(connect(endpoint, handlers.undici()), "late", { abortSignal: AbortSignal.timeout(200) });
  await assert.rejects(saving, { name: "AbortError" });
});

test("fetch without an SDK reaches the node", async () => {
  const headers = { "x-amz-target": "DynamoDB_20120810.ListTables", "content-type": "application/x-amz-json-1.0" };
  const response = await fetch(endpoint, { method: "POST", headers, body: "{}" });
  assert.deepEqual((await response.json()).TableNames, ["orders"]);
});

test("handler that is a mock responds", async () => {
  const body = Buffer.from(JSON.stringify({ Item: key("mocked") }));
  const handle = async () => ({ response: { statusCode: 200, headers: {}, body } });
  assert.deepEqual(await find(connect(endpoint, { handle }), "absent"), key("mocked"));
});

test("MockAgent of undici responds first, and passes other calls on to the node", async () => {
  const dispatcher = new undici.MockAgent();
  dispatcher.get(endpoint).intercept({ method: "POST", path: "/" }).reply(200, { Item: key("mocked") });
  const client = connect(endpoint, new UndiciHttpHandler({ dispatcher }));
  assert.deepEqual(await find(client, "shared"), key("mocked"));
  assert.deepEqual(await find(client, "shared"), key("shared"));
});
