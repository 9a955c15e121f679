// The functions of PROGRAM in test_check_of_passing_tests.py, whose names begin with their verdicts.
const { setTimeout } = require("node:timers/promises");
const { paginateScan } = require("@aws-sdk/lib-dynamodb");

const TableName = "orders";
const keysOf = (ids) => [...ids].map((id) => ({ customer: "a", id }));

function query(db, more) {
  const key = { KeyConditionExpression: "customer = :a", ExpressionAttributeValues: { ":a": "a" } };
  return db.query({ TableName, ...key, ...more });
}

function remove(db, ids = "12") {
  const requests = keysOf(ids).map((Key) => ({ DeleteRequest: { Key } }));
  return db.batchWrite({ RequestItems: { orders: requests } });
}

const nextKey = (page) => page.LastEvaluatedKey;

module.exports = {
  async unproved_scan(db) {
    // TODO: continue at LastEvaluatedKey
    return (await db.scan({ TableName })).Items;
  },

  async unproved_caller_of_shared_query(db) {
    return (await query(db)).Items;
  },

  async unproved_limit_before_filter(db) {
    return (await query(db, { Limit: 1, FilterExpression: "attribute_exists(x)" })).Items;
  },

  async *unproved_generator(db) {
    yield* (await db.scan({ TableName })).Items;
  },

  async unproved_coroutine(db) {
    const page = await db.scan({ TableName });
    await setTimeout(1);
    return page.Items;
  },

  async unproved_logged_page(db) {
    const page = await db.scan({ TableName });
    console.log(JSON.stringify(page), page);
    return page.Items;
  },

  async unproved_copied_page(db) {
    const page = { ...(await db.scan({ TableName })) };
    return page.Items;
  },

  async unproved_cloned_page(db) {
    return structuredClone(await db.scan({ TableName })).Items;
  },

  async unproved_batch_of_one(db) {
    await remove(db, "1");
  },

  async unproved_batch_with_warning(db) {
    if (Object.keys((await remove(db)).UnprocessedItems).length) {
      console.warn("some items are left");
    }
  },

  async bug_in_deletes(db) {
    await remove(db);
  },

  async bug_in_coroutine(db) {
    const response = await remove(db);
    await setTimeout(1);
    return response.$metadata.httpStatusCode;
  },

  async bug_in_gets(db) {
    return (await db.batchGet({ RequestItems: { orders: { Keys: keysOf("12") } } })).Responses;
  },

  async bug_in_status(db) {
    return (await remove(db)).$metadata.httpStatusCode === 200;
  },

  async bug_in_logged_batch(db) {
    const response = await remove(db);
    console.log(JSON.stringify(response), response);
  },

  async bug_in_copied_batch(db) {
    const response = { ...(await remove(db)) };
    return response.$metadata.httpStatusCode;
  },

  async correct_limit(db) {
    return (await query(db, { Limit: 10 })).Items;
  },

  async correct_whole_key(db) {
    const KeyConditionExpression = "customer = :a AND id = :id";
    const ExpressionAttributeValues = { ":a": "a", ":id": "1" };
    return (await query(db, { KeyConditionExpression, ExpressionAttributeValues })).Items;
  },

  async correct_accepted(db) {
    await remove(db); // kvorum: accept unprocessed-items
    return (await query(db)).Items; // kvorum: accept short-pages
  },

  correct_response(db) {
    return query(db);
  },

  async correct_response_of_batch(db) {
    return await remove(db);
  },

  async correct_response_of_coroutine(db) {
    const page = await query(db);
    await setTimeout(1);
    return page;
  },

  async correct_logged_response(db) {
    const page = await query(db);
    console.log(page.Count, JSON.stringify(page));
    return page;
  },

  async correct_copy(db) {
    return { ...(await db.scan({ TableName })), more: 1 };
  },

  async correct_json(db) {
    return JSON.stringify(await db.scan({ TableName }));
  },

  async correct_loop_over_copies(db) {
    const items = [];
    let page;
    do {
      page = { ...(await query(db, { ExclusiveStartKey: page?.["LastEvaluatedKey"] })) };
      items.push(...page.Items);
    } while (page.LastEvaluatedKey);
    return items;
  },

  async correct_early_exit(db) {
    let ExclusiveStartKey;
    do {
      const page = await db.scan({ TableName, ExclusiveStartKey });
      if (page.Items.length) {
        return page.Items[0];
      }
      ExclusiveStartKey = page.LastEvaluatedKey;
    } while (ExclusiveStartKey);
  },

  async correct_in_another_test(db, wanted = "1") {
    const page = await query(db);
    return page.Items.some((item) => item.id === wanted) || nextKey(page);
  },

  async correct_paginator(db) {
    for await (const page of paginateScan({ client: db }, { TableName })) {
      for (const item of page.Items) return item;
    }
  },

  async correct_retries(db) {
    let response = await remove(db);
    while (Object.keys(response.UnprocessedItems).length) {
      response = await db.batchWrite({ RequestItems: response.UnprocessedItems });
    }
  },

  async correct_report_of_failures(db) {
    return (await remove(db)).UnprocessedItems.orders?.length ?? 0;
  },

  async correct_until_empty(db) {
    for (let items; (items = (await query(db, { Limit: 25, ConsistentRead: true })).Items).length; ) {
      await remove(db, items.map((item) => item.id));
    }
  },
};
