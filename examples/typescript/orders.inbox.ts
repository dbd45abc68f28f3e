// Applies a message once with NestJS and TypeORM. See docs/sql/typescript.md.
//
// Add both providers to your module. Call receive outside any transaction, and so not from a
// @Transactional() method. To use a SqlConsumer instead, pass it the function transact.
//
// Repositories, dataSource.manager, dataSource.query, dataSource.createQueryBuilder,
// repository.manager.transaction and @Transactional() join the transaction. These use another
// connection, so a write fails the attempt: dataSource.transaction, dataSource.createQueryRunner,
// an injected EntityManager except for its query and getRepository, and the propagations
// REQUIRES_NEW, NESTED and NOT_SUPPORTED.
//
// A second data source needs its own name in place of "default". Pass it as name to
// addTransactionalDataSource, and as connectionName to runInTransaction.
import { isDeepStrictEqual } from "node:util";
import { Inject, Injectable } from "@nestjs/common";
import { inTransaction, SqlInbox } from "kvonce";
import { DataSource, type EntityManager } from "typeorm";
import * as transactional from "typeorm-transactional";
import { type OrderPlaced, OrdersService } from "./orders.service";

// Call this once, before NestJS creates the repositories.
transactional.initializeTransactionalContext({ storageDriver: transactional.StorageDriver.ASYNC_LOCAL_STORAGE });

const INBOX = Symbol(); // Each consumer needs its own token and its own name.

// Use no lifecycle hook instead: a queue's workers can start before onModuleInit, and outlast a shutdown hook.
export const inboxProvider = {
  provide: INBOX,
  inject: [DataSource],
  async useFactory(dataSource: DataSource): Promise<SqlInbox> {
    // Replace an earlier test's data source, but never one with other options.
    const earlier = transactional.getDataSourceByName("default");
    if (!earlier?.isInitialized || isDeepStrictEqual(earlier.options, dataSource.options)) {
      transactional.deleteDataSourceByName("default");
    }
    transactional.addTransactionalDataSource(dataSource);
    const inbox = new SqlInbox("postgres", "orders");
    await inbox.createSchema(dataSource);
    setInterval(() => dataSource.isInitialized && inbox.cleanup(dataSource).catch(console.error), 60_000).unref();
    return inbox;
  },
};

@Injectable()
export class OrdersInbox {
  constructor(
    @Inject(INBOX) private readonly inbox: SqlInbox,
    private readonly dataSource: DataSource,
    private readonly orders: OrdersService,
  ) {}

  /** Acknowledge the message after this has returned, and never after an exception. */
  async receive(event: OrderPlaced): Promise<void> {
    const transact = (work: (manager: EntityManager) => Promise<void>) =>
      transactional.runInTransaction(() => work(this.dataSource.manager));
    await inTransaction(transact, (manager) =>
      this.inbox.once(manager, event.id, async () => {
        await this.orders.create(event); // your existing code
      }),
    );
  }
}
