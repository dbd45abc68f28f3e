export { Client } from "./client.js";
export { ClusterConsumer, type ClusterConsumerOptions } from "./consumer/cluster.js";
export type { Consumer, ConsumerOptions } from "./consumer/consumer.js";
export type { Logger } from "./consumer/log.js";
export type { RunOptions, Source } from "./consumer/loop.js";
export { BrokerMessage, type BrokerMessageInit, type Decision } from "./consumer/message.js";
export type { ReplayOptions, ReplayReport } from "./consumer/replay.js";
export { SqlConsumer, type SqlConsumerOptions } from "./consumer/sql.js";
export type { Data } from "./core/bytes.js";
export {
  AbortError,
  type Action,
  AuthError,
  ConflictError,
  Declined,
  GiveUp,
  HandlerError,
  InProgressError,
  InvalidArgumentError,
  KvonceError,
  LeaseLostError,
  LockHeldError,
  LockLostError,
  NotSent,
  type Outcome,
  OutcomeUnknownError,
  ResultUnavailableError,
  RetryLater,
  UnavailableError,
  UncertainError,
} from "./core/errors.js";
export type { BatchItem, BatchResult } from "./inbox/batch.js";
export { RawFingerprint } from "./inbox/fingerprint.js";
export type { Attempt } from "./inbox/once.js";
export type { Receipt, Serializer, Stored } from "./inbox/result.js";
export { attemptOf, type OutboxAttempt } from "./outbox/attempt.js";
export type { NewOutboxEvent, OutboxEvent, OutboxStatus, Publisher } from "./outbox/event.js";
export { type RelayOptions, SqlOutbox, type SqlOutboxOptions } from "./outbox/outbox.js";
export { inTransaction } from "./sql/in-transaction.js";
export { SqlInbox, type SqlInboxOptions, type SqlOnceOptions } from "./sql/inbox.js";
export type { ImportOptions, ImportReport } from "./sql/key-import.js";
export { limitReads } from "./sql/limit-reads.js";
export type {
  SqlAdapter,
  SqlBuilder,
  SqlBuilderTransaction,
  SqlClient,
  SqlDatabase,
  SqlPool,
  SqlRoot,
  SqlTransaction,
  Transact,
  TransactionOf,
} from "./sql/types.js";
export type { Entry, KeyInfo } from "./store/entry.js";
export type { Lifetime } from "./store/lifetime.js";
export type * from "./store/options.js";
export type { Fetch } from "./store/request.js";
export type { Lock, LockOptions, Session, SessionOptions } from "./store/session.js";
export type {
  Compare,
  Integer,
  MessageTxn,
  Operation,
  OperationResult,
  Relation,
  Txn,
  TxnResult,
} from "./store/txn.js";
export type { ConsistentListing, WatchBatch, WatchEvent } from "./store/watch-events.js";
export type { RangeOptions, WatchOptions } from "./store/watch-options.js";
export { VERSION } from "./version.js";
