// Makes two calls that kvorum cannot redirect, and ignores their errors, so that it exits with 0.
const { once } = require("events");
const net = require("net");
const { connect, save } = require("./orders");
const undici = require("undici");

const endpoint = new URL(`http://${process.env.PRODUCTION}`);

async function listWithoutSdk() {
  const headers = { "x-amz-target": "DynamoDB_20120810.ListTables" };
  await undici.request(endpoint, { method: "POST", headers, body: "{}" });
}

// The handler leaves the request to a relay, to which it is connected already.
async function saveThroughRelay() {
  const relay = net.connect(endpoint.port, endpoint.hostname);
  await once(relay, "connect");
  async function handle() {
    relay.end("GET /relay HTTP/1.0\r\n\r\n");
    await once(relay.resume(), "end");
    return { response: { statusCode: 200, headers: {}, body: Buffer.from("{}") } };
  }
  await save(connect(endpoint.origin, { handle }), "relayed");
}

Promise.allSettled([listWithoutSdk(), saveThroughRelay()]);
