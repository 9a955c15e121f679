// LIBRARY names the package that mocks the server at PRODUCTION.
const assert = require("node:assert");
const { test } = require("node:test");
const { connect, connectVersion2, find, handlers, key, save } = require("./orders");

const { LIBRARY, PRODUCTION } = process.env;
const REFUSAL = { __type: "com.amazon.coral.service#AccessDeniedException", message: "no" };
// The handlers whose requests each library can intercept.
const INTERCEPTED = {
  nock13: ["default", "wrapper"],
  nock14: ["default", "wrapper", "fetch"],
  nock15: ["default", "wrapper", "fetch", "undici"],
  msw: ["default", "wrapper", "fetch"],
};

// nock 15 needs this function of Node.js 22.
Promise.withResolvers ??= () => {
  const members = {};
  members.promise = new Promise((resolve, reject) => Object.assign(members, { resolve, reject }));
  return members;
};

// Starts the library, and returns a function that makes it refuse the next call to an endpoint.
async function start() {
  if (LIBRARY === "msw") {
    const { http, HttpResponse } = require("msw");
    const server = require("msw/node").setupServer();
    server.listen({ onUnhandledRequest: "bypass" });
    return (url) => server.use(http.post(url, () => HttpResponse.json(REFUSAL, { status: 400 }), { once: true }));
  }
  const { default: nock } = await import(LIBRARY);
  nock.enableNetConnect(PRODUCTION); // It refuses all other addresses, also that of kvorum.
  return (url) => nock(url, { allowUnmocked: true }).post("/").reply(400, REFUSAL);
}

const starting = start();

for (const url of [`http://${PRODUCTION}`, `https://${PRODUCTION}`]) {
  for (const name of INTERCEPTED[LIBRARY]) {
    test(`mock of ${url} comes first for the handler ${name}`, async () => {
      const refuseOnce = await starting;
      const [client, id] = [connect(url, handlers[name](url)), `${name} ${url}`];
      await save(client, id);
      refuseOnce(url);
      await assert.rejects(find(client, id), { name: "AccessDeniedException" });
      assert.deepEqual(await find(client, id), key(id));
    });
  }

  test(`handler for ${url} that the library does not mock reaches the node`, async () => {
    await starting;
    const client = connect(url, handlers.undici());
    await save(client, url);
    assert.deepEqual(await find(client, url), key(url));
  });

  test(`mock of ${url} comes first for version 2 of the SDK`, async () => {
    const refuseOnce = await starting;
    const read = () => connectVersion2(url).getItem({ TableName: "orders", Key: key(url) }).promise();
    // As the manual says, nock 15 sees such a request as HTTP, because its port is not 443.
    refuseOnce(LIBRARY === "nock15" ? `http://${PRODUCTION}` : url);
    await assert.rejects(read(), { code: "AccessDeniedException" });
    assert.deepEqual((await read()).Item, key(url));
  });
}
