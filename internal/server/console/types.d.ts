// Types that the console's JSDoc comments share. The responses follow ../httpapi/openapi.json.

/** A byte string, with one character per byte. Keys and consumer names need not be UTF-8. */
type Bytes = string;
type Query = Partial<Record<string, Bytes>>;
type Child = Node | string | false | undefined;
type Level = "ok" | "warning" | "critical";

interface View {
  /** The navigation entry that it belongs to. */
  section: "overview" | "inbox" | "keys" | "clients" | "locks";
  title(query: Query): string;
  /** Links to the views above this one. */
  trail?(query: Query): Child[];
  /** Rendered once, so that refreshes leave the input alone and a denied user can still search. */
  search?(query: Query): Child;
  /**
   * Returns the view's content. If that is incomplete, it calls `loadMore`, so that the next load
   * follows at once.
   */
  load(query: Query, loadMore: () => void): Promise<Child[]>;
  refreshMs?: number;
}

interface Action {
  label: string;
  /** What the action applies to, as labelled values. */
  subject: [string, Child][];
  consequence: string;
  destructive?: boolean;
  input?: { label: string; value: string; hint: string; warn?(value: string): string | false };
  run(input: string, job: Job): Promise<unknown>;
  /** Reported after success. Without it, `run` returns an Outcome. */
  done?: string;
  /** The number of requests, for an action that shows its progress and can be cancelled. */
  total?: number;
}

interface Job { cancelled(): boolean; progress(finished: number): void }
interface Outcome { level: Level; content: Child[] }

type ListID = "uncertain" | "released" | "in_progress" | "stopped" | "dead_letters";

/** A message or a dead letter in a listing. */
interface Row {
  consumer: Bytes;
  key: Bytes;
  list: ListID;
  error: string;
  pattern: string;
  /** Unix milliseconds, if known. */
  at: number | undefined;
  ageMs: number;
  message?: Message;
  letter?: DeadLetter;
}

/** What the overview has observed since it was opened. */
interface Trends { leaderChanges: number; indexMinuteAgo: number; starting: boolean }

/** A key or consumer that the user may read, or a prefix of them. */
interface Readable { space: "keys" | "messages"; prefix: boolean }

interface Problem { code?: string; outcome?: string; detail?: string }
interface Page { next?: string }
interface Histogram { count: number; at_most: { seconds: number; count: number }[] }

interface Member {
  id: string;
  http?: string;
  voter?: boolean;
  answers: boolean;
  role: string;
  ready: boolean;
  behind: number;
  applied_index: number;
  version: string;
  leaderless: string;
  digest_alarm: boolean;
  clock_alarm: boolean;
  plain_text_exposed: boolean;
  open_to_all: boolean;
  conflicting_cluster: string;
  warnings: { name: string; message: string }[];
  storage: { disk_free_bytes: number; disk_total_bytes: number; archive_disk_bytes: number };
  certificate_expiry_unix_ms: number;
  last_backup_unix_ms: number;
  backup_every_ms: number;
  continuous_backup?: ContinuousBackup;
}

interface ContinuousBackup { state: string; lag_ms: number; base_unix_ms: number; error: string }

interface Quota { name: string; used: number; limit: number }

interface Cluster {
  cluster_name: string;
  node: string;
  loaded: boolean;
  leader: string;
  term: number;
  leader_changes: number;
  nodes: Member[];
  writes: Histogram;
  write_count: number;
  duplicates: number;
  clients: number;
  keys: number;
  messages: { uncertain: number; dead_letters: number; dead_letters_waiting: number; in_progress: number; completed: number };
  waiting: { reason: string }[];
  backlogs: { longest_pending_ms: number }[];
  quotas: Quota[];
}

interface Counts extends Record<ListID, number> { records: number; bytes: number }
interface Consumer { paused: boolean; retention_ms: number; counts: Counts }

interface Message {
  state: string;
  age_ms: number;
  known_ms: number;
  since?: string;
  created_at?: string;
  version?: string;
  lost_grants?: number;
  crashes?: number;
  stopped?: boolean;
  stop_reason?: string;
  stopped_at?: string;
  external: boolean;
  lease_ms: number;
  attempts: number;
  failures: number;
  fence: number;
  last_error: string;
  maybe_sent: boolean;
  downstream_key: string;
  correlation_id: string;
  fingerprint: string;
  /** A string if it is too large for a number. */
  sequence: number | string;
  result_gone: boolean;
  compare_failed?: boolean;
}

interface DeadLetter {
  fingerprint: string;
  reason: "key_conflict" | "rejected" | "resolved";
  text: string;
  count: number;
  first_ms: number;
  last_ms: number;
  first_at?: string;
  last_at?: string;
  version?: string;
  replaced_by?: string;
  never_sent?: boolean;
  payload_bytes: number;
  retried: boolean;
}

interface MessagePage extends Page { messages: Message[] }
interface LetterPage extends Page { dead_letters: DeadLetter[] }
interface KeyValue { create_revision: number; mod_revision: number; version: number; ttl_ms?: number; ephemeral?: boolean }

interface RegisteredClient {
  id: string;
  name: string;
  user: string;
  ttl_ms: number;
  idle_ms: number;
  first_outstanding: number;
  answers: number;
  answer_bytes: number;
}

/** A holder or waiter. A queue key without an owner has no client. */
interface LockEntry { token: number; held: boolean; client_id?: string; client_name?: string }

/** The outcome of a range of sequence numbers. Without `to`, the range has no end. */
interface Verdict { from: string; to?: string; outcome: string }

interface ClientDetails extends Page, Partial<Pick<RegisteredClient, "name" | "user" | "ttl_ms" | "idle_ms">> {
  state: string;
  first_outstanding?: string;
  responses: { sequence: string; outcome: string; bytes: number; term: number }[];
  verdicts: Verdict[];
  locks: LockEntry[];
  ephemeral_keys: object[];
}
