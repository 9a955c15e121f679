// A comment marks each line that the check must report. All other lines are correct or accepted.
import {
  BatchGetCommand,
  BatchWriteCommand,
  QueryCommand,
  paginateQuery,
} from "@aws-sdk/lib-dynamodb";
import { documents } from "./client";

// The compiler removes these lines, so line numbers are right only with source maps.
export interface Order {
  customer: string;
  id: string;
}

function byCustomer(customer: string) {
  return {
    TableName: "orders",
    KeyConditionExpression: "customer = :customer",
    ExpressionAttributeValues: { ":customer": customer },
  };
}

export async function query(customer: string, options: object = {}) {
  return await documents.send(new QueryCommand({ ...byCustomer(customer), ...options }));
}

function puts(orders: Order[]) {
  return { orders: orders.map((order) => ({ PutRequest: { Item: order } })) };
}

export async function listCarelessly(customer: string) {
  const page = await documents.send(new QueryCommand(byCustomer(customer))); // unproved: short-pages
  return page.Items;
}

export async function listThroughHelper(customer: string) {
  const { Items } = await query(customer); // unproved: short-pages
  return Items;
}

export async function countCarelessly(customer: string) {
  return (await query(customer, { Select: "COUNT" })).Count; // unproved: short-pages
}

export async function list(customer: string) {
  const orders = [];
  let start;
  do {
    const page = await query(customer, { ExclusiveStartKey: start });
    orders.push(...page.Items);
    start = page.LastEvaluatedKey;
  } while (start);
  return orders;
}

export async function listWithPaginator(customer: string) {
  const orders = [];
  for await (const page of paginateQuery({ client: documents }, byCustomer(customer))) {
    orders.push(...page.Items);
  }
  return orders;
}

export async function listOnePage(customer: string) {
  const page = await query(customer);
  return { orders: page.Items, cursor: page.LastEvaluatedKey };
}

export async function listAccepted(customer: string) {
  // kvorum: accept short-pages, because a customer has few orders
  const page = await documents
    .send(new QueryCommand(byCustomer(customer)));
  return page.Items;
}

export async function latest(customer: string) {
  return (await query(customer, { Limit: 3, ScanIndexForward: false })).Items;
}

export async function find({ customer, id }: Order) {
  const key = {
    KeyConditionExpression: "customer = :customer AND id = :id",
    ExpressionAttributeValues: { ":customer": customer, ":id": id },
  };
  return (await query(customer, key)).Items[0];
}

export async function saveCarelessly(orders: Order[]) {
  await documents.send(new BatchWriteCommand({ RequestItems: puts(orders) })); // bug: unprocessed-items
}

export async function saveWithOneRetry(orders: Order[]) {
  const first = await documents.send(new BatchWriteCommand({ RequestItems: puts(orders) }));
  if (first.UnprocessedItems.orders) {
    const retry = new BatchWriteCommand({ RequestItems: first.UnprocessedItems });
    await documents.send(retry); // unproved: unprocessed-items
  }
}

export async function save(orders: Order[]) {
  for (let rest = puts(orders); rest.orders; ) {
    rest = (await documents.send(new BatchWriteCommand({ RequestItems: rest }))).UnprocessedItems;
  }
}

export async function loadCarelessly(keys: Order[]) {
  const command = new BatchGetCommand({ RequestItems: { orders: { Keys: keys } } });
  return (await documents.send(command)).Responses.orders; // bug: unprocessed-items
}

export async function load(keys: Order[]) {
  const orders = [];
  for (let rest = { orders: { Keys: keys } }; rest.orders; ) {
    const response = await documents.send(new BatchGetCommand({ RequestItems: rest }));
    orders.push(...response.Responses.orders);
    rest = response.UnprocessedKeys;
  }
  return orders;
}
