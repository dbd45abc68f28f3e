// Types that the console's JSDoc comments share. The responses follow ../httpapi/openapi.json.

/** A byte string, with one character per byte. Keys and consumer names need not be UTF-8. */
type Bytes = string;
type Query = Partial<Record<string, Bytes>>;
type Child = Node | string | false | undefined;
type Level = "ok" | "warning" | "critical";

interface View {
  /** The navigation entry that it belongs to. */
  section: "overview" | "inbox" | "keys" | "clients";
  title(query: Query): string;
  /** Links to the views above this one. */
  trail?(query: Query): Child[];
  /** Rendered once, so that refreshes leave the input alone and a denied user can still search. */
  search?(query: Query): Child;
  load(query: Query): Promise<Child[]>;
  refreshMs?: number;
}

interface Action {
  label: string;
  /** What the action applies to, as labelled values. */
  subject: [string, Child][];
  consequence: string;
  destructive?: boolean;
  input?: { label: string; value: string; hint: string; warn?(value: string): string | false };
  /** Runs first, and throws if the action no longer applies. It changes nothing. */
  check?(): Promise<void>;
  run(input: string): Promise<unknown>;
  /** Reported after success. */
  done: string;
}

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
  version: string;
  leaderless: string;
  digest_alarm: boolean;
  clock_alarm: boolean;
  conflicting_cluster: string;
  warnings: { name: string; message: string }[];
  storage: { disk_free_bytes: number; disk_total_bytes: number; archive_disk_bytes: number };
  certificate_expiry_unix_ms: number;
  last_backup_unix_ms: number;
  backup_every_ms: number;
}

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
  duplicates: number;
  clients: number;
  keys: number;
  messages: { uncertain: number; dead_letters: number; in_progress: number; completed: number };
  waiting: { reason: string }[];
  quotas: Quota[];
}

interface Counts { records: number; bytes: number; in_progress: number; released: number; uncertain: number; dead_letters: number }
interface Consumer { paused: boolean; retention_ms: number; counts: Counts }

interface Message {
  state: string;
  age_ms: number;
  known_ms: number;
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
}

interface DeadLetter {
  fingerprint: string;
  reason: "key_conflict" | "rejected" | "resolved";
  text: string;
  count: number;
  last_ms: number;
  payload_bytes: number;
  retried: boolean;
}

interface LetterPage extends Page { dead_letters: DeadLetter[] }
interface KeyValue { create_revision: number; mod_revision: number; version: number; ttl_ms?: number }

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
