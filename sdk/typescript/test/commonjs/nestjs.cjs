// Tests the guide's sample for NestJS. TestCommonJS in sdk/conformance starts PostgreSQL, compiles
// the sample and orders.service.ts, and runs this file next to them.

const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");

const { NestFactory } = require("@nestjs/core");
const { TypeOrmModule } = require("@nestjs/typeorm");
const { inTransaction, SqlConsumer, SqlInbox } = require("kvonce");
const { defer, lastValueFrom } = require("rxjs");
const { DataSource, EntityManager } = require("typeorm");
const { Propagation, runInTransaction, runOnTransactionCommit } = require("typeorm-transactional");

const { OrdersInbox, inboxProvider } = require("./orders.inbox.js");
const { Order, OrdersService } = require("./orders.service.js");

const POOL_SIZE = 10;

/** Connects outside the application's pool, for the duration of a test. */
async function connect(t, database) {
  const dataSource = new DataSource({ type: "postgres", database });
  await dataSource.initialize();
  t.after(() => dataSource.destroy());
  return dataSource;
}

/** Starts an application with an empty table of orders, for the duration of a test. */
async function startApplication(t, otherProviders = []) {
  const options = { type: "postgres", entities: [Order], synchronize: true, poolSize: POOL_SIZE };
  const database = TypeOrmModule.forRoot({ ...options, connectTimeoutMS: 60_000 }); // A deadlock fails the test.
  const imports = [database, TypeOrmModule.forFeature([Order])];
  const providers = [...otherProviders, OrdersService, OrdersInbox, inboxProvider];
  const root = { module: function AppModule() {}, imports, providers };
  const application = await NestFactory.createApplicationContext(root, { logger: ["error"] });
  t.after(() => application.close());

  const service = application.get(OrdersService);
  await service.repository.clear();
  return {
    application,
    service,
    repository: service.repository,
    inbox: application.get(OrdersInbox),
    dataSource: application.get(DataSource),
    injectedManager: application.get(EntityManager),
  };
}

test("nestjs: more concurrent messages than connections are each applied once", async (t) => {
  const { inbox, repository } = await startApplication(t);
  const ids = Array.from({ length: 3 * POOL_SIZE }, () => randomUUID());
  await Promise.all([...ids, ...ids].map((id) => inbox.receive({ id })));
  const orders = await repository.find();
  assert.deepEqual(orders.map((order) => order.event).sort(), ids.sort());
});

test("nestjs: a message that outlasts the provider's shutdown hook still joins its transaction", async (t) => {
  const { inbox, repository, service } = await startApplication(t);
  t.mock.method(service, "create", async () => {
    inbox.onApplicationShutdown?.(); // NestJS can call such a hook before it closes a queue's workers.
    await repository.save({ event: "written" });
    throw new Error("out of stock");
  });
  await assert.rejects(inbox.receive({ id: randomUUID() }), /out of stock/);
  assert.equal(await repository.count(), 0);
});

test("nestjs: a service's Observable does not record the key until it is awaited", async (t) => {
  const { dataSource, repository } = await startApplication(t);
  const inbox = new SqlInbox("postgres", "observables");
  const transact = (work) => runInTransaction(() => work(dataSource.manager));
  const receive = (fn) => inTransaction(transact, (manager) => inbox.once(manager, "order-1", fn));
  const create = () => defer(() => repository.save({ event: "order-1" }));
  await assert.rejects(receive(create), /lastValueFrom/);

  const consumer = new SqlConsumer(inbox, transact, { key: (message) => message.body, handler: create });
  const decision = await consumer.attempt({ body: "order-1" });
  assert.equal(decision.status, "failed");
  assert.match(decision.error.message, /lastValueFrom/);

  await receive(() => lastValueFrom(create()));
  assert.equal(await repository.count(), 1);
});

test("nestjs: a worker can receive a message before any provider is initialized", async (t) => {
  const receiveAtOnce = (inbox) => inbox.receive({ id: randomUUID() }).then(() => "received");
  const worker = { provide: "worker", inject: [OrdersInbox], useFactory: receiveAtOnce };
  await assert.doesNotReject(startApplication(t, [worker]));
});

test("nestjs: the sample's provider does not replace another consumer's inbox", async (t) => {
  const refunds = new SqlInbox("postgres", "refunds");
  const { application } = await startApplication(t, [{ provide: SqlInbox, useValue: refunds }]);
  assert.equal(application.get(SqlInbox), refunds);
});

test("nestjs: a test can start an application while an earlier one is still open", async (t) => {
  await startApplication(t);
  const { inbox, repository } = await startApplication(t);
  await inbox.receive({ id: randomUUID() });
  assert.equal(await repository.count(), 1);
});

test("nestjs: a second database cannot take over the first one's repositories", async (t) => {
  const { dataSource } = await startApplication(t);
  await dataSource.query("CREATE DATABASE billing");
  const billing = await connect(t, "billing");
  await assert.rejects(inboxProvider.useFactory(billing), /"default" has already added/);
});

test("nestjs: a second schema cannot take over the first one's repositories", async (t) => {
  const { dataSource } = await startApplication(t);
  const billing = await new DataSource({ ...dataSource.options, entities: [], schema: "billing" }).initialize();
  t.after(() => billing.destroy());
  await assert.rejects(inboxProvider.useFactory(billing), /"default" has already added/);
});

// Each of these prevents the commit without an error, if it starts just after once's last statement.
const lateCalls = {
  "a failing query": (manager) => manager.query("SELECT 1 / 0"),
  "a nested transaction": (manager) => manager.transaction(() => sleep(500)),
};

for (const [name, lateCall] of Object.entries(lateCalls)) {
  // The queries of the listener and of once alternate, so the number of reads selects the moment.
  for (const reads of [0, 1, 2, 3]) {
    test(`nestjs: receive returns only after a commit, despite ${name} after ${reads} unawaited reads`, async (t) => {
      const { dataSource, inbox, repository, service } = await startApplication(t);
      const observer = await connect(t);
      dataSource.subscribers.push({ beforeTransactionCommit: () => sleep(50) });
      async function listener() {
        for (let i = 0; i < reads; i++) await repository.query("SELECT 1");
        await lateCall(repository.manager);
      }
      t.mock.method(service, "create", async () => {
        await repository.insert({ event: "written" });
        listener().catch(() => {});
      });
      const [outcome] = await Promise.allSettled([inbox.receive({ id: randomUUID() })]);
      const orders = await observer.query("SELECT event FROM orders");
      assert.equal(orders.length, outcome.status === "fulfilled" ? 1 : 0);
    });
  }
}

test("nestjs: a consumer undoes a failed attempt's write to an injected repository", async (t) => {
  const { dataSource, repository, service } = await startApplication(t);
  let attempts = 0;
  async function handler() {
    await service.create({ id: "consumed" });
    attempts++;
    if (attempts === 1) throw new Error("out of stock");
  }
  const transact = (work) => runInTransaction(() => work(dataSource.manager));
  const options = { key: () => "consumed", handler, logger: { warn() {}, error() {} } };
  const consumer = new SqlConsumer(new SqlInbox("postgres", "orders"), transact, options);
  for (const status of ["failed", "applied", "duplicate"]) {
    assert.equal((await consumer.attempt({ body: "" })).status, status);
  }
  assert.equal(await repository.count(), 1);
});

test("nestjs: without the recipe, an injected repository's write fails with an error that names it", async (t) => {
  const { dataSource, repository, service } = await startApplication(t);
  const inbox = new SqlInbox("postgres", "orders");
  const create = () => service.create({ id: "stray" });
  const delivery = inTransaction(dataSource, (manager) => inbox.once(manager, "stray", create));
  await assert.rejects(delivery, /typeorm-transactional.*docs\/sql\/typescript\.md#nestjs-with-typeorm/);
  assert.equal(await repository.count(), 0);
});

test("nestjs: receive does not report a commit inside another transaction", async (t) => {
  const { inbox, repository } = await startApplication(t);
  await assert.rejects(runInTransaction(() => inbox.receive({ id: randomUUID() })), /still open/);
  assert.equal(await repository.count(), 0);
});

const INSERT = "INSERT INTO orders (event) VALUES ('written')";
const save = (manager) => manager.save(Order, { event: "written" });
const saveWith = (propagation) => (app) => runInTransaction(() => save(app.dataSource.manager), { propagation });

// These are the two rows of the guide's table.
const joiningWrites = {
  "a repository": ({ repository }) => repository.save({ event: "written" }),
  "dataSource.manager": ({ dataSource }) => save(dataSource.manager),
  "dataSource.manager.transaction": ({ dataSource }) => dataSource.manager.transaction(save),
  "dataSource.query": ({ dataSource }) => dataSource.query(INSERT),
  "dataSource.createQueryBuilder": ({ dataSource }) =>
    dataSource.createQueryBuilder().insert().into(Order).values({ event: "written" }).execute(),
  "repository.manager.transaction": ({ repository }) => repository.manager.transaction(save),
  "the default propagation": saveWith(undefined),
};
const separateWrites = {
  "dataSource.transaction": ({ dataSource }) => dataSource.transaction(save),
  "dataSource.createQueryRunner": ({ dataSource }) => {
    const runner = dataSource.createQueryRunner();
    return runner.query(INSERT).finally(() => runner.release());
  },
  "an injected manager's save": ({ injectedManager }) => save(injectedManager),
  "an injected manager's insert": ({ injectedManager }) => injectedManager.insert(Order, { event: "written" }),
  "an injected manager's transaction": ({ injectedManager }) => injectedManager.transaction(save),
  "the propagation REQUIRES_NEW": saveWith(Propagation.REQUIRES_NEW),
  "the propagation NESTED": saveWith(Propagation.NESTED),
  "the propagation NOT_SUPPORTED": saveWith(Propagation.NOT_SUPPORTED),
};

for (const [name, write] of Object.entries(joiningWrites)) {
  test(`nestjs: a write through ${name} joins the transaction`, async (t) => {
    const app = await startApplication(t);
    t.mock.method(app.service, "create", async () => {
      await write(app);
      throw new Error("out of stock");
    });
    await assert.rejects(app.inbox.receive({ id: randomUUID() }), /out of stock/);
    assert.equal(await app.repository.count(), 0);
  });
}

for (const [name, write] of Object.entries(separateWrites)) {
  test(`nestjs: a write through ${name} fails the attempt, even if it is caught`, async (t) => {
    const app = await startApplication(t);
    t.mock.method(app.service, "create", async () => {
      await app.repository.save({ event: "joined" });
      await write(app).catch(String);
    });
    await assert.rejects(app.inbox.receive({ id: randomUUID() }), /writes outside its transaction/);
    assert.equal(await app.repository.count(), 0);
  });
}

test("nestjs: a handler can read on another connection, and write in a hook after the commit", async (t) => {
  const { inbox, injectedManager, repository, service } = await startApplication(t);
  const written = new Promise((resolve) => {
    t.mock.method(service, "create", async () => {
      await injectedManager.count(Order);
      runOnTransactionCommit(() => resolve(save(injectedManager)));
    });
  });
  await Promise.all([inbox.receive({ id: randomUUID() }), written]);
  assert.equal(await repository.count(), 1);
});
