import assert from "node:assert";
import { BatchGetCommand, ScanCommand } from "@aws-sdk/lib-dynamodb";
import { documents } from "../src/client";
import * as orders from "../src/orders";

function ordersOf(customer: string, count: number) {
  return Array.from({ length: count }, (_, index) => ({ customer, id: String(index) }));
}

test("every listing has all orders", async () => {
  await orders.save(ordersOf("ann", 3));
  const { list, listAccepted, listCarelessly, listThroughHelper, listWithPaginator, latest } = orders;
  for (const one of [list, listAccepted, listCarelessly, listThroughHelper, listWithPaginator, latest]) {
    assert.equal((await one("ann")).length, 3);
  }
  assert.equal((await orders.query("ann")).Items.length, 3);
  assert.equal((await orders.listOnePage("ann")).cursor, undefined);
  assert.equal((await orders.find({ customer: "ann", id: "1" })).id, "1");
});

test("two orders are counted", async () => {
  await orders.save(ordersOf("bob", 2));
  assert.equal(await orders.countCarelessly("bob"), 2);
});

test("saved orders can be loaded", async () => {
  const all = ordersOf("cleo", 6);
  await orders.saveCarelessly(all.slice(0, 3));
  await orders.saveWithOneRetry(all.slice(3));
  assert.equal((await orders.load(all)).length, 6);
  assert.ok((await orders.loadCarelessly(all)).length > 0);
});

test("a test reads the table directly", async () => {
  const Keys = ordersOf("dana", 3);
  await orders.save(Keys);
  const batch = await documents.send(new BatchGetCommand({ RequestItems: { orders: { Keys } } }));
  assert.equal(batch.Responses.orders.length, 3);
  assert.ok((await documents.send(new ScanCommand({ TableName: "orders" }))).Items.length >= 3);
});
