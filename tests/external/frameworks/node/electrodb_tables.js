// ElectroDB: employees and their tasks in one table.
const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { DynamoDB, waitUntilTableExists, waitUntilTableNotExists } = require("@aws-sdk/client-dynamodb");
const { Entity, Service } = require("electrodb");
const { withinASecond } = require("./harness");

const TableName = `office-${randomUUID()}`;

/** @param {DynamoDB} client */
function office(client) {
  const assignments = { index: "gsi1", collection: "assignments", pk: { field: "gsi1pk", composite: ["name"] } };
  const employee = new Entity({
    model: { service: "office", entity: "employee", version: "1" },
    attributes: { name: { type: "string" }, finished: { type: "number", default: 0 }, skills: { type: "set", items: "string" } },
    indexes: {
      named: { pk: { field: "pk", composite: ["name"] }, sk: { field: "sk", composite: [] } },
      assigned: { ...assignments, sk: { field: "gsi1sk", composite: [] } },
    },
  });
  const task = new Entity({
    model: { service: "office", entity: "task", version: "1" },
    attributes: { project: { type: "string" }, id: { type: "string" }, name: { type: "string" }, status: { type: ["open", "done"] } },
    indexes: {
      planned: { pk: { field: "pk", composite: ["project"] }, sk: { field: "sk", composite: ["id"] } },
      assigned: { ...assignments, sk: { field: "gsi1sk", composite: ["status"] } },
    },
  });
  return new Service({ employee, task }, { client, table: TableName });
}

/** @param {string} prefix */
function keySchema(prefix) {
  return [
    { AttributeName: `${prefix}pk`, KeyType: "HASH" },
    { AttributeName: `${prefix}sk`, KeyType: "RANGE" },
  ];
}

async function main() {
  const [client, otherClient] = [process.env.ENDPOINT, process.env.OTHER_ENDPOINT].map((endpoint) => new DynamoDB({ endpoint }));
  await otherClient.createTable({
    TableName,
    BillingMode: "PAY_PER_REQUEST",
    AttributeDefinitions: ["pk", "sk", "gsi1pk", "gsi1sk"].map((AttributeName) => ({ AttributeName, AttributeType: "S" })),
    KeySchema: keySchema(""),
    GlobalSecondaryIndexes: [{ IndexName: "gsi1", KeySchema: keySchema("gsi1"), Projection: { ProjectionType: "ALL" } }],
  });
  await waitUntilTableExists({ client, maxWaitTime: 60 }, { TableName });
  const [here, there] = [client, otherClient].map(office);

  // Conditions, batches and pages.
  const ann = { name: "ann" };
  await here.entities.employee.create({ ...ann, skills: ["rust"] }).go();
  await assert.rejects(here.entities.employee.create(ann).go(), /conditional request failed/);
  const tasks = Array.from({ length: 40 }, (_, n) => ({ project: "nest", id: `${10 + n}`, name: n % 2 ? "bob" : "ann", status: "open" }));
  assert.deepEqual((await here.entities.task.put(tasks).go()).unprocessed, []);
  await withinASecond(async () => (await there.entities.task.get(tasks).go()).data.length, tasks.length);
  const range = there.entities.task.query.planned({ project: "nest" }).gte({ id: "30" });
  assert.deepEqual((await range.go({ order: "desc", limit: 6, pages: "all" })).data, tasks.slice(20).reverse());

  // A collection has both entities. Its tasks have equal keys in the index.
  const { data } = await there.collections.assignments(ann).go({ limit: 3, pages: "all" });
  assert.deepEqual(data.employee, [{ ...ann, finished: 0, skills: ["rust"] }]);
  assert.deepEqual(data.task.map(({ id }) => id).sort(), tasks.filter(({ name }) => name === "ann").map(({ id }) => id));

  // A task can be finished only once.
  const finish = () =>
    there.transaction
      .write(({ employee, task }) => [
        employee.patch(ann).add({ finished: 1, skills: ["nests"] }).commit(),
        task
          .patch({ project: "nest", id: "10" })
          .set({ status: "done" })
          .where(({ status }, { eq }) => eq(status, "open"))
          .commit({ response: "all_old" }),
      ])
      .go();
  assert.equal((await finish()).canceled, false);
  const again = await finish();
  assert.deepEqual(again.data.map(({ code }) => code), ["None", "ConditionalCheckFailed"]);
  assert.equal(again.data[1].item.status, "done");
  await withinASecond(async () => (await here.entities.task.query.assigned({ ...ann, status: "done" }).go()).data.length, 1);
  await withinASecond(async () => (await here.entities.employee.get(ann).go()).data.finished, 1);

  await client.deleteTable({ TableName });
  await waitUntilTableNotExists({ client: otherClient, maxWaitTime: 60 }, { TableName });
  console.log("waiters, conditions, batches, pages, a collection, transactions");
}

main();
