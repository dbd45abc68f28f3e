export type { BatchItem, BatchResult } from "./batch.js";
export type { Data } from "./bytes.js";
export { Client } from "./client.js";
export { ClusterConsumer, type ClusterConsumerOptions } from "./clusterconsumer.js";
export type { Consumer, ConsumerOptions, Logger } from "./consumer.js";
export type { RunOptions, Source } from "./consumerloop.js";
export { BrokerMessage, type BrokerMessageInit, type Decision } from "./consumermessage.js";
export type { ReplayOptions, ReplayReport } from "./consumerreplay.js";
export type { Entry, KeyInfo } from "./entry.js";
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
} from "./errors.js";
export type { ConsistentListing, WatchBatch, WatchEvent } from "./events.js";
export { RawFingerprint } from "./fingerprint.js";
export type { Lifetime } from "./lifetime.js";
export type { Attempt } from "./once.js";
export type * from "./options.js";
export { type RelayOptions, SqlOutbox, type SqlOutboxOptions } from "./outbox.js";
export { attemptOf, type OutboxAttempt } from "./outboxattempt.js";
export type { NewOutboxEvent, OutboxEvent, OutboxStatus, Publisher } from "./outboxevent.js";
export type { Fetch } from "./request.js";
export type { Receipt, Serializer, Stored } from "./result.js";
export type { Lock, LockOptions, Session, SessionOptions } from "./session.js";
export { SqlInbox, type SqlInboxOptions, type SqlOnceOptions } from "./sql.js";
export type {
  SqlAdapter,
  SqlBuilder,
  SqlBuilderTransaction,
  SqlClient,
  SqlDatabase,
  SqlPool,
  SqlTransaction,
} from "./sqlclient.js";
export { SqlConsumer, type SqlConsumerOptions } from "./sqlconsumer.js";
export type { Transact } from "./sqlconsumerdatabase.js";
export type { ImportOptions, ImportReport } from "./sqlimport.js";
export type { Compare, Integer, MessageTxn, Operation, OperationResult, Relation, Txn, TxnResult } from "./txn.js";
export { VERSION } from "./version.js";
export type { RangeOptions, WatchOptions } from "./watchoptions.js";
