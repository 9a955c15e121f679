import assert from "node:assert";
import { existsSync, writeFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { GetCommand, PutCommand, ScanCommand } from "@aws-sdk/lib-dynamodb";
import { documents } from "../src/client";

async function visitors() {
  const { Items } = await documents.send(new ScanCommand({ TableName: "visitors" }));
  return Items.map((item) => item.name).sort().join(" ");
}

// Two test files can only meet if they run at the same time, and thus in different workers.
async function meet(step: string, own: string, other: string) {
  writeFileSync(`${step}-${own}`, "");
  while (!existsSync(`${step}-${other}`)) await setTimeout(20);
}

export async function visit(own: string, other: string, resets: boolean) {
  await documents.send(new PutCommand({ TableName: "visitors", Item: { name: own } }));
  await meet("written", own, other);
  assert.equal(await visitors(), `${own} setup`);
  if (resets) {
    const url = `${process.env.AWS_ENDPOINT_URL_DYNAMODB}/kvorum/reset`;
    assert.equal(await (await fetch(url, { method: "POST" })).text(), "{}");
  }
  await meet("reset", own, other);
  assert.equal(await visitors(), resets ? "setup" : `${own} setup`);
  const Key = { customer: "loaded", id: "1" };
  assert.ok((await documents.send(new GetCommand({ TableName: "orders", Key }))).Item);
}
